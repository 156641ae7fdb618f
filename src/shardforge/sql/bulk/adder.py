"""Moves a worker's output into the shards during a bulk load, an index build or a table rewrite.

The worker process buffers keys in any order. Each full buffer is called a *run*. The node passes each of the worker's
progress reports to `Adder.add`. When a run is full, `add` has the worker sort it, check it for duplicate keys and write
it as files, which the shards then ingest. At the end, `Adder.finish` checks for duplicates across all runs.

The design follows CockroachDB's `BulkAdder`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from shardforge.ids import Bounds
from shardforge.sql.bulk.messages import Progress, Seen, Sorted, Twice
from shardforge.sql.bulk.workers import Work

type Ingest = Callable[[Work, Sequence[Bounds]], Awaitable[None]]
"""Makes a worker write its sorted run, whose keys are in the given spans, and ingests the files into the shards."""


class DuplicateKeyError(Exception):
    """Two rows have the same unique key."""

    def __init__(self, rows: Sequence[int] = (), key: bytes = b"", row_key: bytes = b"") -> None:
        """The arguments, where known, are the numbers of both rows, the index entry's key, and the key of one row."""
        super().__init__()
        self.rows = rows
        self.key = key
        self.row_key = row_key


class Adder:
    """Ingests the runs of one worker. Both methods may raise DuplicateKeyError."""

    def __init__(self, work: Work, ingest: Ingest | None) -> None:
        """Without `ingest`, the keys are only checked for duplicates."""
        self.work = work
        self._ingest = ingest

    async def add(self, found: Progress) -> None:
        """Handle a worker's progress report: flush its run if that is full or is the last one."""
        if found.rows and (found.full or found.done):
            run: Sorted = await self.work.call("sort", kind=Sorted)
            await self._refuse(run.twice)
            if run.spans and self._ingest is not None:  # a partial index may have no entries for the rows
                await self._ingest(self.work, run.spans)
            await self.work.call("clear")

    async def finish(self, *others: Adder) -> None:
        """Check for duplicate unique keys across all runs, including those of other workers on the same table."""
        seen = [await other.work.call("seen", kind=list[Seen]) for other in others]
        await self._refuse(await self.work.call("twice", *seen, kind=Twice | None), *seen)

    async def _refuse(self, twice: Twice | None, *seen: list[Seen]) -> None:
        if twice is not None:
            raise DuplicateKeyError(twice, *await self.work.call("entry_of", twice, *seen, kind=tuple[bytes, bytes]))
