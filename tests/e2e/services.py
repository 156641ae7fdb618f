"""Real programs beside a cluster: SeaweedFS as a store with S3's protocol, and Prometheus. Both stay on loopback."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from bench.servers import free_port
from tests.e2e.commands import fetch
from tests.e2e.waiting import until
from tests.paths import ROOT

LOOPBACK = "127.0.0.1"
CONDA_PACKAGE_OF = {"weed": "seaweedfs", "prometheus": "prometheus"}
BUCKET = "backups"
ACCESS_KEY, SECRET_KEY = "test-access-key", "test-secret-key"


def require(*programs: str) -> None:
    """Exit unless these programs are installed, and say how to get them."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        packages = " ".join(CONDA_PACKAGE_OF[program] for program in missing)
        sys.exit(
            f"This needs {' and '.join(missing)} on the PATH. To install from conda-forge:\n"
            f"  micromamba create --yes --prefix build/programs -c conda-forge {packages}\n"
            '  export PATH="$PATH:$PWD/build/programs/bin"'
        )


class Service:
    """A program over a folder that outlives it."""

    def __init__(self, folder: Path, program: str, arguments: Sequence[str]) -> None:
        self.folder = folder
        self._words = [str(Path(shutil.which(program) or program).absolute()), *arguments]
        self._process: subprocess.Popen[bytes] | None = None
        folder.mkdir(parents=True)

    def __str__(self) -> str:
        return self.folder.name

    def start(self) -> None:
        """Start it, and wait until it serves. It gets none of the user's variables, and so no credentials or proxy."""
        log = self.folder / "log"
        with log.open("ab") as output:
            process = self._process = subprocess.Popen(
                self._words, cwd=self.folder, env={"HOME": str(self.folder)}, stdout=output, stderr=output
            )
        until(lambda: process.poll() is not None or self.serves())
        assert process.poll() is None, f"{self._words[0]} has ended: {log.read_text()[-4000:]}"

    def serves(self) -> bool:
        """Whether it answers requests."""
        raise NotImplementedError

    def kill(self) -> None:
        """kill -9."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


class Store(Service):
    """SeaweedFS with one bucket, which takes only requests that are signed with the test's key."""

    place = f"s3://{BUCKET}/shop"

    def __init__(self, folder: Path) -> None:
        parts = ("master", "volume", "filer", "s3")
        self._ports = {f"{part}.port{kind}": free_port() for part in parts for kind in ("", ".grpc")}
        options = {
            **self._ports,
            "ip": LOOPBACK,
            "ip.bind": LOOPBACK,
            "dir": ".",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 64,
            "volume.minFreeSpace": "100MiB",
            "filer.localSocket": "filer.sock",
            "s3": "true",
            "s3.config": "identities.json",
            "s3.localSocket": "s3.sock",
            "s3.port.iceberg": 0,
        }
        super().__init__(folder, "weed", ["server", *(f"-{name}={value}" for name, value in options.items())])
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (folder / "identities.json").write_text(json.dumps({"identities": [identity]}))
        self._has_bucket = False

    @property
    def variables(self) -> dict[str, str]:
        """The environment of a client. A client without a key would ask the machine's metadata service for one."""
        return {
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": f"http://{LOOPBACK}:{self._ports['s3.port']}",
            "AWS_ALLOW_HTTP": "true",
        }

    def start(self) -> None:
        """Start it, and make the bucket the first time."""
        super().start()
        if not self._has_bucket:
            master = f"{LOOPBACK}:{self._ports['master.port']}.{self._ports['master.port.grpc']}"
            subprocess.run(
                [self._words[0], "shell", f"-master={master}"],
                input=f"s3.bucket.create -name {BUCKET}\n".encode(),
                cwd=self.folder,
                env={"HOME": str(self.folder)},
                capture_output=True,
                timeout=60,
                check=True,
            )
            self._has_bucket = True

    def kill(self) -> None:
        """kill -9, and remove the sockets that no option keeps out of /tmp."""
        super().kill()
        for port in self._ports.values():
            for socket in Path("/tmp").glob(f"seaweedfs-*-grpc-{port}.sock"):
                socket.unlink()

    def serves(self) -> bool:
        """Whether the gateway answers, and the master has room for a file. That takes it some 15 s after a start."""
        return (
            fetch(self._ports["s3.port"], "/healthz")[0] == 200
            and fetch(self._ports["master.port"], "/dir/assign")[0] == 200
        )


class Prometheus(Service):
    """Prometheus with the shipped rules."""

    def __init__(self, folder: Path, jobs: Mapping[str, Sequence[int]]) -> None:
        """`jobs`: the ports of the nodes' metrics, by the name of their cluster's job."""
        self._port = free_port()
        options = ["--config.file=prometheus.yml", f"--web.listen-address={LOOPBACK}:{self._port}"]
        super().__init__(folder, "prometheus", options)
        configuration = {
            "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
            "rule_files": [str(ROOT / "deploy" / "alerts.yml")],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": [f"{LOOPBACK}:{port}" for port in ports]}]}
                for job, ports in jobs.items()
            ],
        }
        (folder / "prometheus.yml").write_text(json.dumps(configuration))

    def serves(self) -> bool:
        """Whether it has scraped all nodes."""
        status, text = fetch(self._port, "/api/v1/targets")
        targets = json.loads(text)["data"]["activeTargets"] if status == 200 else []
        return bool(targets) and all(target["health"] == "up" for target in targets)

    def alerts(self) -> dict[str, str]:
        """The alerts whose conditions hold, by name: each is `pending` or `firing`."""
        status, text = fetch(self._port, "/api/v1/alerts")
        assert status == 200, (status, text)
        return {alert["labels"]["alertname"]: alert["state"] for alert in json.loads(text)["data"]["alerts"]}
