"""What the applications share: an environment with pinned versions, a server on loopback, and one HTTP client."""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from http.cookiejar import CookieJar
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from bench.applications.answers import Answer
from bench.servers import READY_SECONDS_MAX, free_port

WORDS = (
    "amber Birch cedar Dune élan Fjord grove Heath inlet Jetty knoll Lagoon marsh north oasis Prairie quarry ridge"
    " Shore tundra"
).split()
COMMAND_SECONDS_MAX = 900
REQUEST_SECONDS_MAX = 120


def call(*command: str | Path, **options: Any) -> None:
    """Run a program that must succeed."""
    done = subprocess.run(command, text=True, capture_output=True, timeout=COMMAND_SECONDS_MAX, check=False, **options)
    if done.returncode:
        raise RuntimeError(f"{command[:3]} failed: {(done.stdout + done.stderr)[-1500:]}")


def installed(pins: tuple[str, ...]) -> Path:
    """The programs of a virtual environment with these packages. It is kept for later runs."""
    venv = Path(tempfile.gettempdir(), "shardforge-applications", pins[0].replace("==", "-"))
    if not (venv / "ready").exists():
        call(sys.executable, "-m", "venv", "--clear", venv)
        pip = ("uv", "pip", "install", "--python", venv) if shutil.which("uv") else (venv / "bin/pip", "install")
        call(*pip, "-q", *pins)
        (venv / "ready").touch()
    return venv / "bin"


class Application(ABC):
    """An application in the folder `home`, over the empty database `app`. Its client's choices are seeded."""

    pins: tuple[str, ...]
    rounds: int
    """How many rounds follow the first one."""
    ctype = "C.UTF-8"
    prefix = ""
    environment: dict[str, str] = {}

    def __init__(self, home: Path, database_port: int) -> None:
        self.home = home
        self.port = free_port()
        self.random = random.Random(1)
        self.cookies = CookieJar()
        self.answers: list[Answer] = []
        self._programs = installed(self.pins)
        self._log = home / "out.log"
        self._opener = build_opener(ProxyHandler({}), HTTPCookieProcessor(self.cookies))
        self.configure(database_port)

    @abstractmethod
    def configure(self, database_port: int) -> None:
        """Write the settings, with telemetry off. A later call points the application at another server."""

    @abstractmethod
    def migrate(self) -> None:
        """Run the application's own migrations."""

    @abstractmethod
    def serve(self) -> AbstractContextManager[None]:
        """Run the application's server for the length of the block."""

    @abstractmethod
    def fill(self) -> None:
        """Make the data that the rounds work on."""

    @abstractmethod
    def round(self, n: int) -> None:
        """Send the requests of one round."""

    @abstractmethod
    def lists(self) -> None:
        """Read sorted lists, which change only when a round writes."""

    @staticmethod
    @abstractmethod
    def comparable(answer: Answer) -> Answer:
        """The answer without what this application leaves to chance or to the clock."""

    def run(self, program: str, *arguments: str) -> None:
        """Run one of the application's programs to its end."""
        call(self._programs / program, *arguments, **self._options())

    @contextmanager
    def serving(self, probe: str, program: str, *arguments: str) -> Iterator[None]:
        """Run a server, which is ready once it answers at the path `probe`."""
        command = [self._programs / program, *arguments]
        with self._log.open("wb") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **self._options())
        try:
            self._await_answer(probe, process)
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def ask(self, path: str, body: object = None, method: str | None = None, token: str | None = None) -> Any:
        """Send `body` as JSON, and return the answer's JSON or text."""
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        data = None if body is None else json.dumps(body).encode()
        return self._send(Request(self._url(path), data, headers, method=method)).body

    def submit(self, path: str, form: dict[str, object]) -> None:
        """Post a form, which must lead to another page."""
        if self._send(Request(self._url(path), urlencode(form).encode())).url.endswith(path):
            raise RuntimeError(f"{path}: the form came back")

    def words(self, count: int) -> str:
        """Some random words."""
        return " ".join(self.random.choices(WORDS, k=count))

    def key(self) -> str:
        """A UUID that is the same in every run."""
        return str(uuid.UUID(int=self.random.getrandbits(128), version=4))

    def _url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}{self.prefix}{path}"

    def _options(self) -> dict[str, Any]:
        common = {
            "PATH": f"{self._programs}:{os.defpath}",
            "HOME": str(self.home),
            "DO_NOT_TRACK": "1",
            "PYTHONHASHSEED": "0",  # so that sets have the same order on both sides
        }
        return {"cwd": self.home, "env": common | self.environment}

    def _await_answer(self, path: str, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + READY_SECONDS_MAX
        while process.poll() is None and time.monotonic() < deadline:
            with suppress(RuntimeError, OSError):
                self.ask(path)
                return
            time.sleep(0.3)
        raise RuntimeError(f"{type(self).__name__} is not ready: {self._log.read_text()[-1500:]}")

    def _send(self, request: Request) -> Answer:
        """Keep the answer for the comparison. A status of 400 or more ends the run."""
        try:
            with self._opener.open(request, timeout=REQUEST_SECONDS_MAX) as response:
                text = response.read().decode()
        except HTTPError as error:
            log = self._log.read_text()[-1500:]
            raise RuntimeError(f"{request.selector}: {error.code} {error.read()[:300]!r} {log}") from None
        is_json = text and "json" in response.headers.get("Content-Type", "")
        self.answers.append(Answer(response.url, response.status, json.loads(text) if is_json else text))
        return self.answers[-1]
