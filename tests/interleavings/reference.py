"""PostgreSQL's outcomes. Each is played once, and kept in a file under a digest of its tables and statements."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path

from bench.servers import start_postgres
from tests.interleavings.playing import KEEPER, Answer, Outcome
from tests.interleavings.scenes import Step
from tests.interleavings.schemas import FEED_OPTIONS, Schema
from tests.interleavings.servers import Servers

SETTINGS = (
    *(f"{name}=off" for name in ("fsync", "jit", "autovacuum", "enable_seqscan", "enable_bitmapscan")),
    "deadlock_timeout=5ms",
    "log_min_messages=fatal",
)
PLAYS_PER_VACUUM = 500


class NotRecordedError(Exception):
    """The file lacks an outcome."""


class Recorded:
    """The outcomes that a file has."""

    def __init__(self, file: Path) -> None:
        self._lines = {line.split('"', 2)[1]: line for line in file.read_text().splitlines()}

    def outcome(self, schema: Schema, level: str, steps: Sequence[Step]) -> Outcome:
        if (line := self._lines.get(_digest(schema, level, steps))) is None:
            raise NotRecordedError(f"run `python -m tests.interleavings.sample`: {level} {steps}")
        _, answers, *rest = json.loads(line)
        return Outcome([Answer(*answer) for answer in answers], *rest)


class Recording(Recorded):
    """Adds the missing outcomes to the file. A PostgreSQL of its own starts for the first one."""

    def __init__(self, file: Path) -> None:
        file.parent.mkdir(parents=True, exist_ok=True)
        self._stack = ExitStack()
        self._file = self._stack.enter_context(file.open("a", buffering=1))
        self._runner = self._stack.enter_context(asyncio.Runner())
        super().__init__(file)

    def close(self) -> None:
        self._stack.close()

    @cached_property
    def _stage(self) -> Servers:
        server = start_postgres(*SETTINGS)
        self._stack.callback(server.stop)
        return self._stack.enter_context(closing(_Postgres([server.dsn])))

    def outcome(self, schema: Schema, level: str, steps: Sequence[Step]) -> Outcome:
        if (digest := _digest(schema, level, steps)) not in self._lines:
            found = self._runner.run(self._stage.play(schema, level, steps))
            self._lines[digest] = json.dumps([digest, *found], separators=(",", ":"))
            self._file.write(self._lines[digest] + "\n")
            if not len(self._lines) % PLAYS_PER_VACUUM:
                self._runner.run(self._stage.run(KEEPER, "VACUUM"))
        return super().outcome(schema, level, steps)


class _Postgres(Servers):
    async def send(self, client: str, sql: str) -> None:
        await super().send(client, sql.removesuffix(FEED_OPTIONS))

    async def check_indexes(self, schema: Schema, tables: list[str]) -> None:
        """PostgreSQL's indexes are trusted."""


def _digest(schema: Schema, level: str, steps: Sequence[Step]) -> str:
    return hashlib.sha256(json.dumps([schema.creation(), level, steps]).encode()).hexdigest()[:16]
