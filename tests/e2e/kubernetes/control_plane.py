"""etcd, the API server and the controllers of Kubernetes, as processes in a network that has only loopback."""

from __future__ import annotations

import http.client
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.waiting import until

Object = dict[str, Any]
"""An object of Kubernetes, as its JSON has it."""

PACKAGE_OF = {
    "etcd": "etcd",
    "kube-apiserver": "kubernetes-server",
    "kube-controller-manager": "kubernetes-server",
    "helm": "kubernetes-helm",
}
"""The programs, and their packages on conda-forge."""
SYSTEM_PROGRAMS = ("unshare", "mount", "ip", "openssl", "git")
CONTROLLERS = "statefulset,disruption,serviceaccount,garbagecollector,pvc-protection,root-ca-cert-publisher"
"""Those that act on the chart's objects. The controllers of endpoints refuse addresses on loopback."""
PORT = 6443
ISOLATED = "KUBERNETES_TEST_IS_ISOLATED"


def require_programs() -> None:
    """End with advice if a program is missing."""
    if missing := [program for program in (*PACKAGE_OF, *SYSTEM_PROGRAMS) if not shutil.which(program)]:
        packages = " ".join(sorted(set(PACKAGE_OF.values())))
        sys.exit(
            f"These programs are not on the PATH: {', '.join(missing)}.\n"
            f"Your Linux distribution has {', '.join(SYSTEM_PROGRAMS)}. conda-forge has the others:\n"
            f"  micromamba create --prefix build/kubernetes --channel conda-forge {packages}\n"
            "`make kubernetes-test` looks there, or in the folder that KUBERNETES_PROGRAMS names."
        )


def isolate() -> None:
    """Start this program again with a network, mounts and process ids of its own, unless it has them.

    Nothing outside can be reached from there, and the kernel ends every process of the test when the test ends.
    """
    if ISOLATED not in os.environ:
        user = [] if os.geteuid() == 0 else ["--map-root-user"]
        words = ["unshare", *user, "--net", "--mount", "--pid", "--mount-proc", "--kill-child", *sys.orig_argv]
        os.execvpe(words[0], words, {**os.environ, ISOLATED: "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


class RefusedError(Exception):
    """The API server has answered with an error."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class ControlPlane:
    """A client with every right. Made by `control_plane`."""

    def __init__(self, folder: Path, token: str) -> None:
        self._folder = folder
        self._token = token
        certificate = folder / "api.crt"
        self._tls = ssl.create_default_context(cafile=certificate)
        server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(certificate)}
        configuration = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig = folder / "kubeconfig"
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(configuration))

    def ask(self, method: str, path: str, body: Object | None = None) -> Object:
        """One request. A PATCH merges its body into the object."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self._tls, timeout=60)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise RefusedError(response.status, text)
        return dict(json.loads(text)) if text.startswith("{") else {}

    def items(self, path: str) -> list[Object]:
        """The objects of a list."""
        return list(self.ask("GET", path)["items"])

    def is_ready(self) -> bool:
        """Whether the API server serves."""
        try:
            self.ask("GET", "/readyz")
        except OSError, RefusedError:
            return False
        return True

    def add_namespace(self, name: str, standard: str) -> None:
        """Make a namespace that admits only pods of this Pod Security Standard."""
        labels = {"pod-security.kubernetes.io/enforce": standard}
        self.ask("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def helm(self, *arguments: object) -> str:
        """What a command of Helm prints. It must succeed."""
        variables = {"PATH": os.environ["PATH"], "HOME": str(self._folder), "KUBECONFIG": str(self.kubeconfig)}
        words = ["helm", *map(str, arguments)]
        done = subprocess.run(words, env=variables, capture_output=True, text=True, timeout=600, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def control_plane(folder: Path) -> Iterator[ControlPlane]:
    """A running control plane with its files and logs in a new folder."""
    folder.mkdir()
    token = secrets.token_hex(16)
    (folder / "users.csv").write_text(f"{token},test,test,system:masters\n")
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
    files = "-keyout api.key -out api.crt"
    subprocess.run(["openssl", *request.split(), *files.split()], cwd=folder, check=True, capture_output=True)
    plane = ControlPlane(folder, token)
    with ExitStack() as running:

        def start(program: str, **options: object) -> None:
            words = [program, *(f"--{name.replace('_', '-')}={value}" for name, value in options.items())]
            log = running.enter_context((folder / f"{program}.log").open("w"))
            process = running.enter_context(subprocess.Popen(words, cwd=folder, stdout=log, stderr=log))
            running.callback(process.kill)

        start("etcd", data_dir="etcd", unsafe_no_fsync="true")
        until(lambda: _listens(2379))
        start(
            "kube-apiserver",
            etcd_servers="http://127.0.0.1:2379",
            bind_address="127.0.0.1",
            advertise_address="127.0.0.1",
            secure_port=PORT,
            endpoint_reconciler_type="none",
            tls_cert_file="api.crt",
            tls_private_key_file="api.key",
            authorization_mode="RBAC",
            token_auth_file="users.csv",
            service_account_issuer="test",
            service_account_key_file="api.key",
            service_account_signing_key_file="api.key",
            service_cluster_ip_range="10.96.0.0/24",
        )
        until(lambda: _listens(PORT))
        until(plane.is_ready)
        start(
            "kube-controller-manager",
            kubeconfig=plane.kubeconfig,
            controllers=CONTROLLERS,
            root_ca_file="api.crt",
            leader_elect="false",
            secure_port=0,
        )
        yield plane
