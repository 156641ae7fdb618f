"""The preStop hook: it holds a pod back until its node may stop, or has left a cluster that shrinks.

Kubernetes does not tell a pod why it is deleted, so the hook reads its StatefulSet.
The arguments are the namespace, the name of the StatefulSet, and the most seconds to wait.
"""

import json
import os
import socket
import ssl
import subprocess
import sys
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
LOOK_SECONDS = 5


def is_published(namespace: str, name: str) -> bool:
    """Whether the Service of the nodes still has a name."""
    try:
        socket.getaddrinfo(f"{name}-nodes.{namespace}.svc", None)
    except socket.gaierror:
        return False
    return True


def wanted_pods(namespace: str, name: str) -> int | None:
    """How many pods are to stay. None if that cannot be found out."""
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
        found = json.loads(body)
        return 0 if "deletionTimestamp" in found["metadata"] else int(found["spec"]["replicas"])
    # An uninstall takes the account away too. A refusal alone proves nothing, since the token may have expired.
    refused = response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    gone = response.status == HTTPStatus.NOT_FOUND or (refused and not is_published(namespace, name))
    return 0 if gone else None


def main(namespace: str, name: str, seconds: str) -> int:
    """Run `prepare-stop`, and keep looking, because the release may shrink or go meanwhile."""
    ordinal = int(os.environ["POD_NAME"].rpartition("-")[2])
    command = ["shardforge", "cluster", "prepare-stop", "--wait", seconds]
    running, leaves = None, False
    while (wanted := wanted_pods(namespace, name)) != 0:  # if all pods go, none waits for another
        if not leaves and wanted is not None and wanted <= ordinal:
            if running is not None:
                running.kill()
            running, leaves = subprocess.Popen([*command, "--leave"]), True
        running = running or subprocess.Popen(command)
        try:
            return running.wait(LOOK_SECONDS)
        except subprocess.TimeoutExpired:
            continue
    if running is not None:
        running.kill()
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
