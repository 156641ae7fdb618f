"""The sink of loads, index builds and rewrites. Its model is CockroachDB's `BulkAdder`.

A worker gathers keys in any order. Each full run is sorted, written as files, and ingested.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from shardforge.ids import Bounds
from shardforge.sql.bulk.messages import Progress, Seen, Sorted, Twice
from shardforge.sql.bulk.workers import Work

type Ingest = Callable[[Work, Sequence[Bounds]], Awaitable[None]]
"""Has a worker write its sorted run, whose keys lie in some spans, and gives the files to the shards."""


class DuplicateKeyError(Exception):
    """Two rows have the same unique key."""

    def __init__(self, rows: Sequence[int] = (), key: bytes = b"", row_key: bytes = b"") -> None:
        """As far as they are known: the numbers of both rows, the entry's key, and the key of one of the rows."""
        super().__init__()
        self.rows = rows
        self.key = key
        self.row_key = row_key


class Adder:
    """Takes the runs of one worker. Both methods raise DuplicateKeyError."""

    def __init__(self, work: Work, ingest: Ingest | None) -> None:
        """Without `ingest`, the keys are only compared."""
        self.work = work
        self._ingest = ingest

    async def add(self, found: Progress) -> None:
        """Follow a step of the worker: flush its run if that is full or the last one."""
        if found.rows and (found.full or found.done):
            run: Sorted = await self.work.call("sort", kind=Sorted)
            await self._refuse(run.twice)
            if run.spans and self._ingest is not None:  # a partial index may have no entries for the rows
                await self._ingest(self.work, run.spans)
            await self.work.call("clear")

    async def finish(self, *others: Adder) -> None:
        """Compare the unique keys of all runs, and those of other workers that have read the same table."""
        seen = [await other.work.call("seen", kind=list[Seen]) for other in others]
        await self._refuse(await self.work.call("twice", *seen, kind=Twice | None), *seen)

    async def _refuse(self, twice: Twice | None, *seen: list[Seen]) -> None:
        if twice is not None:
            raise DuplicateKeyError(twice, *await self.work.call("entry_of", twice, *seen, kind=tuple[bytes, bytes]))
