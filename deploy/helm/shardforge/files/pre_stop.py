"""The preStop hook: it holds a pod back until its node may stop, or has left a cluster that shrinks.

Kubernetes does not tell a pod why it is deleted, so the hook reads its StatefulSet.
The arguments are the namespace, the name of the StatefulSet, the most seconds to wait, and the seconds which the node
then gets to end.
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
"""After so long without an answer of the API server, the pod is taken to come back."""
STOP_NOW = "shardforge/stop-now"
"""An annotation of the StatefulSet. It names pods by their uids, so it does not hold for their successors."""


class Fate(Enum):
    """What the StatefulSet says about this pod."""

    RETURNS = auto()
    LEAVES = auto()
    STOPS_NOW = auto()


def is_published(namespace: str, name: str) -> bool:
    """Whether the Service of the nodes still has a name."""
    try:
        socket.getaddrinfo(f"{name}-nodes.{namespace}.svc", None)
    except socket.gaierror:
        return False
    return True


def fate_in(statefulset: bytes) -> Fate:
    """Decide by the StatefulSet's JSON. If all pods go, none waits for another."""
    found = json.loads(statefulset)
    metadata, wanted = found["metadata"], found["spec"]["replicas"]
    released = os.environ["POD_UID"] in metadata.get("annotations", {}).get(STOP_NOW, "")
    if released or wanted == 0 or "deletionTimestamp" in metadata:
        return Fate.STOPS_NOW
    return Fate.LEAVES if wanted <= int(os.environ["POD_NAME"].rpartition("-")[2]) else Fate.RETURNS


def ask_fate(namespace: str, name: str) -> Fate | None:
    """Read the StatefulSet. None if that fails."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    try:
        tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
        api = HTTPSConnection(host, port, context=tls, timeout=LOOK_SECONDS)
        headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
        api.request("GET", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}", headers=headers)
        response = api.getresponse()
        body = response.read()
    except OSError, HTTPException:
        return None
    if response.status == HTTPStatus.OK:
        return fate_in(body)
    # An uninstall takes the account away too. A refusal alone proves nothing, since the token may have expired.
    refused = response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    gone = response.status == HTTPStatus.NOT_FOUND or (refused and not is_published(namespace, name))
    return Fate.STOPS_NOW if gone else None


def hold(namespace: str, name: str, seconds: float) -> bool:
    """Run `prepare-stop` until it succeeds or need not; False if the time runs out first.

    The hook keeps looking, because the release may shrink or go meanwhile.
    """
    began = time.monotonic()
    running, leaves = None, False
    try:
        while time.monotonic() < began + seconds:
            fate = ask_fate(namespace, name)
            if fate is Fate.STOPS_NOW:
                return True
            if fate is None and running is None and time.monotonic() < began + PATIENCE_SECONDS:
                time.sleep(LOOK_SECONDS / 5)  # a node that should have left would be lost if it merely stopped
                continue
            if fate is Fate.LEAVES and not leaves:
                end(running)
                running, leaves = None, True
            if running is None or running.returncode is not None:
                running = subprocess.Popen([*COMMAND, "--leave"] if leaves else COMMAND)
            with suppress(subprocess.TimeoutExpired):
                if running.wait(LOOK_SECONDS) == 0:
                    return True
                time.sleep(LOOK_SECONDS)  # an error, such as a bad Secret, does not show that the node can be spared
        return False
    finally:
        end(running)


def end(command: subprocess.Popen[bytes] | None) -> None:
    """Kill the command, if it runs."""
    if command is not None:
        command.kill()
        command.wait()


def own_processes() -> list[int]:
    """The other processes of this container. No other container has its address in its variables."""
    variable = "SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS"
    mark, found = f"{variable}={os.environ[variable]}".encode(), []
    for file in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):  # it has ended, or is of another user
            if mark in file.read_bytes().split(b"\0"):
                found.append(int(file.parent.name))
    return [process for process in found if process != os.getpid()]


def kill_later(seconds: float) -> None:
    """Leave a process behind that kills the node if SIGTERM does not end it. That process ends with the container.

    The kubelet would wait for all that is left of the grace period, and it probes a deleted pod no more.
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
    """Hold the pod back, and then see to it that it ends."""
    spared = hold(namespace, name, float(wait_seconds))
    kill_later(float(stop_seconds))
    return 0 if spared else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
