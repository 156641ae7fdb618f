"""Where nobody asks for an order, a transaction's own rows come last, in the order in which it wrote them.

PostgreSQL gives them so. Tests of applications rely on it, and most run inside one transaction
(docs/design/storage-and-repair.md).
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.keyspace import Span
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.txn.writes import WriteBuffer

WRITES_MAX: Final = 10_000
"""The limit on written rows and index entries. Beyond it scans keep key order: each would have to look at them all."""


def has_own(writes: WriteBuffer, spans: Sequence[Span]) -> bool:
    """Whether `own_last` has something to do in a scan of these spans."""
    return len(writes.values) <= WRITES_MAX and any(writes.touches(start, end) for start, end in spans)


async def own_last(source: AsyncGenerator[Pairs, None], writes: WriteBuffer) -> AsyncGenerator[Pairs, None]:
    """The same pairs, those that the transaction had written when the scan began behind all others."""
    places = {key: place for place, key in enumerate(writes.values)}
    own: Pairs = []
    async with aclosing(source) as chunks:
        async for chunk in chunks:
            others = [pair for pair in chunk if pair[0] not in places]
            own += [pair for pair in chunk if pair[0] in places]
            if others:
                yield others
    own.sort(key=lambda pair: places[pair[0]])
    for start in range(0, len(own), BATCH_ROWS):
        yield own[start : start + BATCH_ROWS]
        yield_point()
