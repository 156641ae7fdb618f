"""Makes unordered scans return a transaction's own rows last, in the order in which it wrote them.

PostgreSQL returns them in this order. Application tests rely on it, and most of them run inside one transaction
(docs/internals/storage-and-repair.md).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from shardforge import limits
from shardforge.ids import Bounds
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.cursors import Cursor, Staged, chunks, one_batch
from shardforge.txn.writes import WriteBuffer

WRITES_MAX: Final = limits.declare(__name__, "WRITES_MAX", 10_000, small=2)
"""Above this many written keys, scans return rows in key order, because each scan would have to visit all keys."""


def has_own(writes: WriteBuffer, spans: Sequence[Bounds]) -> bool:
    """Whether the transaction has written to these spans, and few enough keys for `OwnLast` to apply."""
    return len(writes.values) <= WRITES_MAX and any(writes.touches(start, end) for start, end in spans)


class OwnLast(Staged):
    """Reorders a cursor's pairs so that those the transaction wrote before the scan began come last."""

    def __init__(self, source: Cursor, writes: WriteBuffer) -> None:
        super().__init__()
        self._source = self.hold(source)
        self._places = {key: place for place, key in enumerate(writes.values)}
        self._own: Pairs = []

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        chunk, write_order = await self._source.next(goal), self._places
        if chunk is None:
            self.ended = True
            return chunks(sorted(self._own, key=lambda pair: write_order[pair[0]]))
        self._own += [pair for pair in chunk if pair[0] in write_order]
        return one_batch([pair for pair in chunk if pair[0] not in write_order])
