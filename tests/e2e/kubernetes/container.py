"""The one container of a pod, as a process: its variables, probes, preStop hook and grace period.

No image is there. A path in a volume is replaced by the folder that stands for the volume, and the pod listens at its
own address where the image would listen at all of them.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from tests.e2e.kubernetes.control_plane import Object

TICK_SECONDS = 0.1
RESTART_SECONDS = 2.0
"""The pause before a process that has ended is started again."""
GIVEN_UP = "a probe has given the process up"
ENTRY_POINT = [sys.executable, "-m", "shardforge"]


class Probe:
    """A probe by HTTP, with the defaults that the API server has filled in."""

    def __init__(self, spec: Object, address: str, ports: dict[str, int]) -> None:
        self._spec = spec
        self._address = address
        self._port = ports.get(spec["httpGet"]["port"], spec["httpGet"]["port"])
        self._due = time.monotonic() + spec.get("initialDelaySeconds", 0)
        self._successes = self._failures = 0
        self.grace_seconds: int | None = spec.get("terminationGracePeriodSeconds")
        self.verdict: bool | None = None
        """None until one of the two thresholds is reached."""

    def tick(self) -> None:
        """Ask the process, if that is due."""
        if time.monotonic() < self._due:
            return
        self._due = time.monotonic() + self._spec["periodSeconds"]
        self._successes, self._failures = (self._successes + 1, 0) if self._passes() else (0, self._failures + 1)
        if self._successes >= self._spec["successThreshold"]:
            self.verdict = True
        elif self._failures >= self._spec["failureThreshold"]:
            self.verdict = False

    def _passes(self) -> bool:
        connection = http.client.HTTPConnection(self._address, self._port, timeout=self._spec["timeoutSeconds"])
        try:
            connection.request("GET", self._spec["httpGet"]["path"])
            return connection.getresponse().status < http.HTTPStatus.BAD_REQUEST
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()


class Container:
    """`run` keeps the process running until `deleted` is set, and then stops it as a kubelet would."""

    def __init__(self, pod: Object, address: str, mounts: dict[str, Path], given: dict[str, str], log: Path) -> None:
        """`given` has the values of the variables that come from the image, from fields and from Secrets."""
        (self._spec,) = pod["spec"]["containers"]
        self._mounts = mounts
        self._log = log
        self.address = address
        self.grace_seconds: int = pod["spec"]["terminationGracePeriodSeconds"]
        self.deleted = threading.Event()
        self.broken = False
        """While this is set, the process is not started."""
        self.ready = False
        self.starts = 0
        self.exit_code: int | None = None
        self.complaints: list[str] = []
        """What a kubelet would report as a warning: a hook that has failed, or a process that had to be killed."""
        self._process: subprocess.Popen[bytes] | None = None
        self._declared = dict(given)
        for variable in self._spec.get("env", []):
            if "valueFrom" not in variable:
                self._declared[variable["name"]] = self._expand(variable.get("value", ""))

    @property
    def runs(self) -> bool:
        """Whether the process is there."""
        return self._process is not None and self._process.poll() is None

    def kill(self) -> None:
        """End the process and its children at once."""
        if self._process is not None:
            _kill(self._process)

    def freeze(self) -> None:
        """Make the process and its children hang."""
        assert self._process is not None
        os.killpg(self._process.pid, signal.SIGSTOP)

    def run(self) -> None:
        """The life of the pod."""
        while not self.deleted.is_set():
            if not self.broken:
                words = [*self._spec.get("command", ENTRY_POINT), *self._spec.get("args", [])]
                self._process = process = self._spawn([self._expand(word) for word in words])
                self.starts += 1
                grace_seconds = self._watch()
                self.ready = False
                self._stop(process, grace_seconds)
                self.exit_code = process.returncode
            self.deleted.wait(RESTART_SECONDS)

    def _expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self._declared.get(found[1], found[0]), text)

    def _localize(self, text: str) -> str:
        paths = "|".join(map(re.escape, sorted(self._mounts, key=len, reverse=True)))
        text = re.sub(rf"(?<![\w/])(?:{paths})\b", lambda found: str(self._mounts[found[0]]), text)
        return text.replace("0.0.0.0", self.address)

    def _spawn(self, words: list[str]) -> subprocess.Popen[bytes]:
        variables = {name: self._localize(value) for name, value in self._declared.items()}
        variables["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.defpath])
        with self._log.open("ab") as log:
            return subprocess.Popen(
                list(map(self._localize, words)),
                env=variables,
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _watch(self) -> int:
        """Probe until the process ends, a probe gives it up, or the pod is deleted; the grace period then."""
        ports = {port["name"]: port["containerPort"] for port in self._spec.get("ports", [])}
        startup, readiness, liveness = (
            Probe(self._spec[kind], self.address, ports) if kind in self._spec else None
            for kind in ("startupProbe", "readinessProbe", "livenessProbe")
        )
        while self.runs and not self.deleted.wait(TICK_SECONDS):
            starting = startup is not None and startup.verdict is not True
            for probe in filter(None, [startup] if starting else [readiness, liveness]):
                probe.tick()
                if probe is not readiness and probe.verdict is False:
                    self.complaints.append(GIVEN_UP)
                    return probe.grace_seconds or self.grace_seconds
            self.ready = not starting and (readiness is None or readiness.verdict is True)
        return self.grace_seconds

    def _stop(self, process: subprocess.Popen[bytes], grace_seconds: int) -> None:
        """The hook and the process share the grace period. A later and shorter one does not end the hook."""
        deadline, running = time.monotonic() + grace_seconds, None
        if self.runs and (hook := self._spec.get("lifecycle", {}).get("preStop")):
            running = self._spawn(hook["exec"]["command"])  # Kubernetes expands no variables in a hook
            while running.poll() is None and self.runs and time.monotonic() < deadline:
                time.sleep(TICK_SECONDS)
            if self.runs and running.poll() != 0:
                self.complaints.append(f"the preStop hook has ended with {running.poll()}")
        process.terminate()
        try:
            process.wait(max(deadline - time.monotonic(), 2))
        except subprocess.TimeoutExpired:
            self.complaints.append("the grace period has run out")
        for started in filter(None, (running, process)):  # what the hook has left behind ends with the container
            _kill(started)


def _kill(process: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
