"""A stand-in for the kubelet, and for the scheduler, the provisioner of volumes and the name server around it.

It serves one namespace. Each pod gets a zone and a new address on loopback, each claim a folder, and each
Service its names in the file of hosts.
"""

from __future__ import annotations

import base64
import ipaddress
import itertools
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

from tests.e2e.kubernetes.container import Container
from tests.e2e.kubernetes.control_plane import PORT, ControlPlane, Object, RefusedError
from tests.paths import ROOT
from tests.secret_volumes import swap_files

ROUND_SECONDS = 0.3
PROJECTION_SECONDS = 5.0
"""How often the files of Secrets are renewed. A real kubelet takes about a minute."""
FIRST_ADDRESS = ipaddress.ip_address("127.1.0.1")
HOSTS_BYTES = 8192
ZONES = 3
ZONE_LABEL = "topology.kubernetes.io/zone"


@dataclass
class Pod:
    """A pod that was started here."""

    manifest: Object
    container: Container
    thread: threading.Thread
    reported: Object = field(default_factory=dict)
    projected: float = field(default_factory=time.monotonic)


class Kubelet:
    """Made by `kubelet`."""

    def __init__(self, plane: ControlPlane, namespace: str, folder: Path) -> None:
        self._plane = plane
        self.namespace = namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        """Where the API server has the namespace's objects."""
        self._folder = folder
        self._addresses = (str(FIRST_ADDRESS + number) for number in itertools.count())
        self.pods: dict[str, Pod] = {}
        """By name. The dictionary is replaced and never changed, so other threads may read it."""
        self.complaints: list[str] = []
        """Those of the containers that have gone."""
        self.checkouts: dict[str, Path] = {}
        """The checkout of the project that stands for an image. This one stands for all others."""
        self.failure: Exception | None = None
        self._hosts = folder / "hosts"
        self._hosts.write_text("127.0.0.1 localhost\n")
        (folder / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (folder / "host.conf").write_text("multi on\n")
        for name in ("hosts", "nsswitch.conf", "host.conf"):  # only this test's processes see these mounts
            if Path("/etc", name).exists():
                subprocess.run(["mount", "--bind", folder / name, Path("/etc", name)], check=True)

    def serve(self, stop: threading.Event) -> None:
        """Follow the API server until told to stop."""
        try:
            while not stop.wait(ROUND_SECONDS):
                for manifest in self._plane.items(f"{self.path}/pods"):
                    try:
                        self._follow(manifest)
                    except RefusedError as error:  # an object is not there yet, or has changed: the next round sees it
                        if error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
                            raise
                self._publish_names()
        except Exception as error:
            self.failure = error
            raise

    def _follow(self, manifest: Object) -> None:
        metadata = manifest["metadata"]
        name, pod = metadata["name"], self.pods.get(metadata["name"])
        if pod is not None:
            pod.manifest = manifest
        if "deletionTimestamp" in metadata:
            self._remove(manifest, pod)
        elif not manifest["spec"].get("nodeName"):
            self._schedule(manifest)
        elif pod is None:
            self._start(manifest)
        else:
            self._report(name, pod)
            if time.monotonic() > pod.projected + PROJECTION_SECONDS:
                pod.projected = time.monotonic()
                self._mounts(manifest)

    def _schedule(self, manifest: Object) -> None:
        name = manifest["metadata"]["name"]
        for volume in manifest["spec"].get("volumes", []):
            if "persistentVolumeClaim" in volume:
                path = f"{self.path}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
                if "deletionTimestamp" in self._plane.ask("GET", path)["metadata"]:
                    return
                self._plane.ask("PATCH", f"{path}/status", {"status": {"phase": "Bound"}})
        zone = f"zone-{int(name.rpartition('-')[2]) % ZONES}"
        self._plane.ask("PATCH", f"{self.path}/pods/{name}", {"metadata": {"labels": {ZONE_LABEL: zone}}})
        binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": f"machine-of-{name}"}}
        self._plane.ask("POST", f"{self.path}/pods/{name}/binding", binding)

    def _start(self, manifest: Object) -> None:
        name, address = manifest["metadata"]["name"], next(self._addresses)
        given = self._given(manifest)
        container = Container(manifest, address, self._mounts(manifest), given, self._folder / f"{name}.log")
        pod = Pod(manifest, container, threading.Thread(target=container.run, daemon=True))
        self.pods = self.pods | {name: pod}
        pod.thread.start()

    def _remove(self, manifest: Object, pod: Pod | None) -> None:
        name, uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        if pod is not None:
            pod.container.grace_seconds = manifest["metadata"]["deletionGracePeriodSeconds"]
            pod.container.deleted.set()
            if pod.thread.is_alive():
                self._report(name, pod)
                return
            self.complaints += [f"{name}: {complaint}" for complaint in pod.container.complaints]
            self.pods = {other: kept for other, kept in self.pods.items() if other != name}
            shutil.rmtree(self._folder / uid)
        self._plane.ask("DELETE", f"{self.path}/pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})

    def _report(self, name: str, pod: Pod) -> None:
        container = pod.container
        ended = "Succeeded" if container.exit_code == 0 else "Failed"
        state = {"phase": "Running" if pod.thread.is_alive() else ended, "ready": container.ready}
        if state != pod.reported:
            since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            condition = {"type": "Ready", "status": str(state["ready"]), "lastTransitionTime": since}
            status = {"phase": state["phase"], "podIP": container.address, "conditions": [condition]}
            self._plane.ask("PATCH", f"{self.path}/pods/{name}/status", {"status": status})
            pod.reported = state

    def _secret(self, name: str) -> dict[str, bytes]:
        data = self._plane.ask("GET", f"{self.path}/secrets/{name}")["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def _given(self, manifest: Object) -> dict[str, str]:
        """The variables that come from the image, from Secrets and from fields of the pod."""
        (container,) = manifest["spec"]["containers"]
        fields = {
            "metadata.name": manifest["metadata"]["name"],
            "metadata.uid": manifest["metadata"]["uid"],
            f"metadata.labels['{ZONE_LABEL}']": manifest["metadata"]["labels"][ZONE_LABEL],
        }
        checkout = self.checkouts.get(container["image"], ROOT)
        given = dict(re.findall(r"(SHARDFORGE_\w+)=(\S+)", (checkout / "deploy" / "Dockerfile").read_text()))
        if checkout != ROOT:
            given["PYTHONPATH"] = str(checkout / "src")
        given |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(PORT)}
        for source in container.get("envFrom", []):
            given |= {key: value.decode() for key, value in self._secret(source["secretRef"]["name"]).items()}
        for variable in container.get("env", []):
            if "valueFrom" in variable:
                given[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        return given

    def _account(self, manifest: Object) -> dict[str, bytes]:
        """The files with which a pod asks the API server. The token has only the rights of the pod's account."""
        bound = {"apiVersion": "v1", "kind": "Pod", **{key: manifest["metadata"][key] for key in ("name", "uid")}}
        path = f"{self.path}/serviceaccounts/{manifest['spec']['serviceAccountName']}/token"
        token = self._plane.ask("POST", path, {"spec": {"boundObjectRef": bound}})["status"]["token"]
        authority = self._plane.ask("GET", f"{self.path}/configmaps/kube-root-ca.crt")["data"]["ca.crt"]
        return {"token": token.encode(), "ca.crt": authority.encode()}

    def volume(self, claim: str) -> Path:
        """The folder of a claim. One that is made again under its name gets another."""
        found = self._plane.ask("GET", f"{self.path}/persistentvolumeclaims/{claim}")
        return self._folder / str(found["metadata"]["uid"])

    def _mounts(self, manifest: Object) -> dict[str, Path]:
        """The folder for each path of a mount, with the files that it has by now."""
        folders = {}
        for volume in manifest["spec"]["volumes"]:
            folder = self._folder / manifest["metadata"]["uid"] / volume["name"]
            folder.mkdir(parents=True, exist_ok=True)
            if "persistentVolumeClaim" in volume:
                folder = self.volume(volume["persistentVolumeClaim"]["claimName"])
                folder.mkdir(exist_ok=True)
            elif "secret" in volume:
                _project(folder, self._secret(volume["secret"]["secretName"]))
            elif not any(folder.iterdir()):
                assert volume["name"].startswith("kube-api-access"), f"this kind of volume is not known: {volume}"
                _project(folder, self._account(manifest))
            folders[volume["name"]] = folder
        (container,) = manifest["spec"]["containers"]
        return {mount["mountPath"]: folders[mount["name"]] for mount in container["volumeMounts"]}

    def _publish_names(self) -> None:
        """A Service's name stands for its ready pods, which is what its virtual address would lead to."""
        lines = ["127.0.0.1 localhost"]
        for service in self._plane.items(f"{self.path}/services"):
            name, spec = service["metadata"]["name"], service["spec"]
            domain = f"{name}.{self.namespace}.svc"
            for pod in self.pods.values():
                metadata, own = pod.manifest["metadata"], pod.manifest["spec"]
                serves = pod.container.ready and "deletionTimestamp" not in metadata
                selected = spec["selector"].items() <= metadata["labels"].items()
                if selected and (serves or spec.get("publishNotReadyAddresses")):
                    lines.append(f"{pod.container.address} {domain}")
                    if own.get("subdomain") == name:
                        lines.append(f"{pod.container.address} {own['hostname']}.{domain}")
        with self._hosts.open("r+b", buffering=0) as file:  # in one write, so that no reader finds it empty
            file.write("\n".join(lines).ljust(HOSTS_BYTES, "\n").encode())


def _project(folder: Path, files: dict[str, bytes]) -> None:
    if {file.name: file.read_bytes() for file in folder.glob("..data/*")} != files:
        swap_files(folder, files)


@contextmanager
def kubelet(plane: ControlPlane, namespace: str, folder: Path) -> Iterator[Kubelet]:
    """A running stand-in, with volumes and the pods' output in a new folder."""
    folder.mkdir()
    stand_in, stop = Kubelet(plane, namespace, folder), threading.Event()
    thread = threading.Thread(target=stand_in.serve, args=(stop,), daemon=True)
    thread.start()
    try:
        yield stand_in
    finally:
        stop.set()
        thread.join()
        for pod in stand_in.pods.values():
            pod.container.deleted.set()
            pod.container.kill()
