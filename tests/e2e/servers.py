"""Starting real ShardForge processes for tests, on free loopback ports and in temporary folders."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg

from bench.servers import free_port
from shardforge import limits
from shardforge.cli.processes import NodeProcess
from shardforge.scheduler import fast_paths
from tests.e2e.forks import Fork

READ_AT_LOAD = {"PYTHONPATH", "LD_PRELOAD", limits.VARIABLE}
"""The variables that come too late for a fork."""

_watched: dict[ServerProcess, int] = {}
"""The servers whose output is still to be looked through, and how many bytes of it were."""


def logged_fast_path_failures() -> list[str]:
    """What servers have written of failed fast paths since the last call."""
    found = []
    for server, seen in list(_watched.items()):
        output = server.folder / "stderr"
        news = output.read_bytes()[seen:] if output.exists() else b""
        _watched[server] = seen + len(news)
        if server.process is None:
            del _watched[server]
        _, message, traceback = news.decode(errors="replace").partition(fast_paths.MESSAGE)
        if message:
            found.append(f"{output}: {message}{traceback[:4000]}")
    return found


class ServerProcess(NodeProcess):
    """A node with its data and its log in one folder."""

    def __init__(
        self, folder: Path, *, settings: dict[str, str] | None = None, arguments: tuple[str, ...] = ()
    ) -> None:
        super().__init__(folder / "data", folder / "stderr", free_port())
        self.folder, self.settings, self.arguments = folder, settings or {}, arguments
        self.forks = True
        """Whether it may be a `Fork`. One with a prefix is always a new interpreter."""
        self.prepare: Callable[[], None] | None = None
        """What a fork runs before the program."""

    def __str__(self) -> str:
        return f"{self.folder.name} at {self.address}"

    def _launch(self, words: list[str]) -> Any:
        with self.log.open("ab") as log:
            _watched.setdefault(self, log.tell())
        if self.forks and not self.prefix and READ_AT_LOAD.isdisjoint(self.settings):
            return Fork(words, self.settings, self.log, prepare=self.prepare)
        return super()._launch(words)

    def url(self, driver: str) -> str:
        """A SQLAlchemy URL."""
        return f"postgresql+{driver}://shardforge@127.0.0.1:{self.port}/shardforge"

    def connect(self, *, autocommit: bool = True) -> psycopg.Connection[tuple[object, ...]]:
        """A new client connection."""
        return psycopg.connect(self.dsn, autocommit=autocommit)
