"""A release of the chart as its operator sees it, and writers that reach it through its Service."""

from __future__ import annotations

import base64
import json
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any

import psycopg

from shardforge.cli.cluster import fetch_status
from shardforge.cli.remote import Remote
from shardforge.config import SecurityConfig
from shardforge.errors import DatabaseError
from tests.e2e.client import Client, Writer
from tests.e2e.commands import command
from tests.e2e.kubernetes.control_plane import ControlPlane, Object, RefusedError
from tests.e2e.kubernetes.kubelet import Kubelet
from tests.paths import ROOT

CHART = ROOT / "deploy" / "helm" / "shardforge"
NAME = "db"
STEP_SECONDS_MAX = 600.0
WRITERS = 2
PACE_SECONDS = 0.1
"""Between two inserts of a writer. Five nodes and a control plane share the machine with them."""


class Release:
    """It begins with Secrets and a claim. The certificate's files have cert-manager's names, or ours."""

    def __init__(self, plane: ControlPlane, kubelet: Kubelet, folder: Path, *, cert_manager: bool) -> None:
        self.plane, self.kubelet, self._folder, self._cert_manager = plane, kubelet, folder, cert_manager
        self._service = f"{NAME}.{kubelet.namespace}.svc"
        self._password = secrets.token_hex(8)
        self._authority = folder / "certs"
        self.backup_key = folder / "backup.key"
        for words in (["cert", "ca", "--dir", self._authority], ["backup", "key", self.backup_key]):
            command(*words).check_returncode()
        made = {
            NAME: {"password": self._password.encode(), "cluster-key": secrets.token_hex(32).encode()},
            "tls": self._issue(),
            "backup-key": {"key": self.backup_key.read_bytes()},
            "store": {"AWS_ACCESS_KEY_ID": b"unused", "AWS_SECRET_ACCESS_KEY": b"unused"},
        }
        for name, files in made.items():
            plane.ask("POST", f"{self.kubelet.path}/secrets", {"metadata": {"name": name}, "data": _encoded(files)})
        claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        plane.ask(
            "POST", f"{self.kubelet.path}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": claim}
        )
        self.replicas = 3
        self.statefulset = f"/apis/apps/v1/namespaces/{kubelet.namespace}/statefulsets/{NAME}"
        self.dsn = (
            f"host={self._service} user=shardforge dbname=shardforge password={self._password} connect_timeout=2"
            f" sslmode=verify-full sslrootcert={self._authority / 'ca.crt'}"
        )

    def _issue(self) -> dict[str, bytes]:
        names = [f"*.{NAME}-nodes.{self.kubelet.namespace}.svc", "--name", self._service]
        command("cert", "node", *names, "--dir", self._authority).check_returncode()
        (certificate,) = self._authority.glob("*/node.crt")
        key, authority = certificate.with_name("node.key"), self._authority / "ca.crt"
        self._security = SecurityConfig(tls_certificate=str(certificate), tls_key=str(key), tls_ca=str(authority))
        files = {file.name: file for file in certificate.parent.iterdir()}
        if self._cert_manager:
            files = {"tls.crt": certificate, "tls.key": key, "ca.crt": authority}
        return {name: file.read_bytes() for name, file in files.items()}

    def renew_certificate(self) -> str:
        """Put a new certificate into the Secret, as cert-manager would, and return it."""
        files = self._issue()
        self.plane.ask("PATCH", f"{self.kubelet.path}/secrets/tls", {"data": _encoded(files)})
        return files["tls.crt"].decode()

    def apply(self, chart: Path = CHART, **changes: Any) -> None:
        """Install the release, or upgrade it with these values changed."""
        self.replicas = changes.get("replicas", self.replicas)
        file = self._folder / "values.json"
        file.write_text(json.dumps(changes))
        self.helm("upgrade", "--install", "--reuse-values", NAME, chart, "--values", file)

    def helm(self, *arguments: object) -> None:
        """Run Helm in the release's namespace."""
        self.plane.helm(*arguments, "--namespace", self.kubelet.namespace)

    def delete(self, pod: str) -> None:
        """Do as `kubectl delete pod --wait=false` does."""
        self.plane.ask("DELETE", f"{self.kubelet.path}/pods/{pod}")

    def commit_at(self, pod: str) -> None:
        """Commit a row that no writer counts, at one pod."""
        host = f"{pod}.{NAME}-nodes.{self.kubelet.namespace}.svc"
        with psycopg.connect(self.dsn, host=host, autocommit=True, connect_timeout=30) as connection:
            connection.execute("INSERT INTO kept VALUES (-1, %s)", [int(time.monotonic())])

    def evict(self, pod: str) -> bool:
        """Ask as `kubectl drain` does. False if the disruption budget refuses."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        try:
            self.plane.ask("POST", f"{self.kubelet.path}/pods/{pod}/eviction", eviction)
        except RefusedError as error:
            if error.status != HTTPStatus.TOO_MANY_REQUESTS:
                raise
            return False
        return True

    def status(self) -> Object:
        """The cluster's status. It is empty while no node tells it."""
        try:
            return fetch_status(Remote(f"{self._service}:5432", node=self._security))
        except DatabaseError:
            return {}

    def wait(self, what: str, holds: Callable[[], object], seconds: float = STEP_SECONDS_MAX) -> None:
        """Return once something holds."""
        deadline = time.monotonic() + seconds
        while not holds():
            assert self.kubelet.failure is None, self.kubelet.failure
            assert time.monotonic() < deadline, f"this does not come about: {what}"
            time.sleep(0.5)

    def settle(self) -> None:
        """Wait until the wanted pods are new and ready, and their nodes and no others make a whole cluster."""
        wanted = self.replicas

        def is_rolled_out() -> bool:
            found = self.plane.ask("GET", self.statefulset)
            status, pods = found["status"], self.plane.items(f"{self.kubelet.path}/pods")
            counts = {len(pods), status.get("updatedReplicas"), status.get("readyReplicas")}
            seen = status.get("observedGeneration") == found["metadata"]["generation"]
            return seen and counts == {wanted} and not any("deletionTimestamp" in pod["metadata"] for pod in pods)

        def is_whole() -> bool:
            status = self.status()
            nodes = status.get("nodes", [])
            machines = {node.get("machine", node["id"]) for node in nodes}
            return (
                len(machines) == wanted
                and all(node["alive"] for node in nodes)
                and not status["under_replicated_shards"]
            )

        self.wait(f"{wanted} pods are new and ready", is_rolled_out)
        self.wait(f"the cluster has {wanted} nodes and all replicas", is_whole)


def _encoded(files: dict[str, bytes]) -> dict[str, str]:
    return {name: base64.b64encode(content).decode() for name, content in files.items()}


@contextmanager
def writing(release: Release) -> Iterator[list[Client]]:
    """Writers into one table. At the end, it must hold what they were told."""
    with psycopg.connect(release.dsn, autocommit=True, connect_timeout=30) as connection:
        connection.execute(Writer.TABLE)
    writers, dsn = [Writer(number) for number in range(WRITERS)], release.dsn
    clients = [Client(writer, lambda: dsn, lambda: PACE_SECONDS) for writer in writers]
    try:
        release.wait("all writers write", lambda: all(client.successes for client in clients))
        yield clients
    finally:
        for client in clients:
            client.end()
        for client in clients:
            client.check()
    with psycopg.connect(release.dsn, connect_timeout=30) as connection:
        for writer in writers:
            writer.judge(connection)
