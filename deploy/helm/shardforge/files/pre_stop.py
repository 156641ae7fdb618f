"""The preStop hook. It delays a pod's termination until its node can stop safely or, on scale-down, has left.

Kubernetes does not tell a pod why it is being deleted, so the hook reads its StatefulSet to find out. The arguments are
the namespace, the StatefulSet's name, the maximum seconds to wait, and the seconds that the node then has to exit.
"""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from contextlib import suppress
from enum import Enum, auto
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
COMMAND = ["shardforge", "cluster", "prepare-stop"]
LOOK_SECONDS = 5.0
PATIENCE_SECONDS = 60.0
"""If the API server does not respond for this long, assume that the pod will be recreated."""
STOP_NOW = "shardforge/stop-now"
"""A StatefulSet annotation that lists pods to stop without waiting.

It uses uids, so replacement pods are unaffected.
"""


class Fate(Enum):
    """What will happen to this pod, according to the StatefulSet."""

    RETURNS = auto()
    LEAVES = auto()
    STOPS_NOW = auto()


def is_published(namespace: str, name: str) -> bool:
    """Whether the DNS name of the nodes' Service still resolves."""
    try:
        socket.getaddrinfo(f"{name}-nodes.{namespace}.svc", None)
    except socket.gaierror:
        return False
    return True


def fate_in(statefulset: bytes) -> Fate:
    """Determine the pod's fate from the StatefulSet's JSON. If all pods are being removed, none waits."""
    found = json.loads(statefulset)
    metadata, wanted = found["metadata"], found["spec"]["replicas"]
    released = os.environ["POD_UID"] in metadata.get("annotations", {}).get(STOP_NOW, "")
    if released or wanted == 0 or "deletionTimestamp" in metadata:
        return Fate.STOPS_NOW
    return Fate.LEAVES if wanted <= int(os.environ["POD_NAME"].rpartition("-")[2]) else Fate.RETURNS


def ask_fate(namespace: str, name: str) -> Fate | None:
    """Read the StatefulSet and return the pod's fate, or None if that fails."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    try:
        tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
        api = HTTPSConnection(host, port, context=tls, timeout=LOOK_SECONDS)
        headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
        api.request("GET", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}", headers=headers)
        response = api.getresponse()
        body = response.read()
    except (OSError, HTTPException):
        return None
    if response.status == HTTPStatus.OK:
        return fate_in(body)
    # An uninstall also deletes the service account. A refusal alone proves nothing, since the token may have expired.
    refused = response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    gone = response.status == HTTPStatus.NOT_FOUND or (refused and not is_published(namespace, name))
    return Fate.STOPS_NOW if gone else None


def hold(namespace: str, name: str, seconds: float) -> bool:
    """Run `prepare-stop` until it succeeds or is no longer needed. Returns False on timeout.

    The hook keeps polling the StatefulSet, because the release can be scaled down or uninstalled in the meantime.
    """
    began = time.monotonic()
    running, leaves = None, False
    try:
        while time.monotonic() < began + seconds:
            fate = ask_fate(namespace, name)
            if fate is Fate.STOPS_NOW:
                return True
            if fate is None and running is None and time.monotonic() < began + PATIENCE_SECONDS:
                time.sleep(LOOK_SECONDS / 5)  # a node that must leave would be lost if it only stopped
                continue
            if fate is Fate.LEAVES and not leaves:
                end(running)
                running, leaves = None, True
            if running is None or running.returncode is not None:
                running = subprocess.Popen([*COMMAND, "--leave"] if leaves else COMMAND)
            with suppress(subprocess.TimeoutExpired):
                if running.wait(LOOK_SECONDS) == 0:
                    return True
                time.sleep(LOOK_SECONDS)  # an error, such as a bad Secret, does not mean that stopping is safe
        return False
    finally:
        end(running)


def end(command: subprocess.Popen[bytes] | None) -> None:
    """Kill the command, if it is running."""
    if command is not None:
        command.kill()
        command.wait()


def own_processes() -> list[int]:
    """Return this container's other processes, identified by the advertise address in their environment."""
    variable = "SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS"
    mark, found = f"{variable}={os.environ[variable]}".encode(), []
    for file in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):  # it has exited, or belongs to another user
            if mark in file.read_bytes().split(b"\0"):
                found.append(int(file.parent.name))
    return [process for process in found if process != os.getpid()]


def kill_later(seconds: float) -> None:
    """Fork a watchdog that kills the node if SIGTERM does not stop it. The watchdog ends with the container.

    Without it, the kubelet would wait for the rest of the grace period, since it no longer probes a deleted pod.
    """
    processes = own_processes()
    if os.fork() == 0:
        os.closerange(0, 3)  # the hook counts as running while its output is open
        time.sleep(seconds)
        for process in processes:
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        os._exit(0)


def main(namespace: str, name: str, wait_seconds: str, stop_seconds: str) -> int:
    """Delay the pod's termination, and then make sure that it terminates."""
    spared = hold(namespace, name, float(wait_seconds))
    kill_later(float(stop_seconds))
    return 0 if spared else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
