"""Prefetches the later spans of a scan, so that reading several shards costs one round trip.

When a `SpanScan` has to wait for one shard, it also requests a first page from the other shards that its later spans
lie in. It does not wait for those responses until it reaches their shards. A failed prefetch is discarded, and the scan
requests the rows again.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from msgspec.structs import replace

from shardforge import limits
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.waiting import settle
from shardforge.shard.calls.reads import Scanned, ScanSpans
from shardforge.shard.client.client import Shard
from shardforge.shard.client.router import Router
from shardforge.shard.sharing.copies import Copies
from shardforge.txn.scan import CHUNK_MAX, Chunk

SHARDS_MAX: Final = limits.declare(__name__, "SHARDS_MAX", 16, small=2)
"""Maximum number of shards to prefetch from, one page each."""

type _Ended = asyncio.Future[Scanned | DatabaseError]


class LaterSpans:
    """The upcoming spans of a scan, grouped by shard, and the rows that have been prefetched for them."""

    def __init__(self, spans: list[Bounds], router: Router[Shard], copies: Copies, timestamp: Timestamp) -> None:
        self.fetched: dict[int, tuple[Chunk, bytes]] = {}
        self.filtered = 0
        """The number of rows that the prefetch calls filtered out, and that the scan has not counted yet."""
        self._spans = spans
        self._router = router
        self._copies = copies
        self._numbers: dict[Shard, list[int]] = {}
        self._grouped_until = 0
        self._timestamp = timestamp
        self._sent: dict[Shard, _Ended] = {}
        """The prefetched shards that the scan has not reached yet. Each future completes when its call ends."""

    def of(self, shard: Shard, current: int) -> list[int]:
        """Return the indexes of the later spans that lie entirely within `shard` and have not been fetched."""
        if current >= self._grouped_until:
            self._grouped_until = min(current + CHUNK_MAX, len(self._spans))
            for number in range(current + 1, self._grouped_until):
                start, end = self._spans[number]
                span_shard, _, high = self._router.part(start, end)
                if start < end == high:
                    self._numbers.setdefault(span_shard, []).append(number)
        left = [number for number in self._numbers.get(shard, ()) if number > current and number not in self.fetched]
        self._numbers[shard] = left
        return left

    def ask_others(self, shard: Shard, current: int, call: ScanSpans) -> None:
        """Send `call` to the other remote shards that have later spans.

        A shard whose data can be read on this machine is prepared for that instead. `of` must have been called first.
        """
        for other in list(self._numbers):
            if other is shard or other in self._sent or len(self._sent) >= SHARDS_MAX:
                continue
            if other.retired or not other.tenure or other.local is not None or other.reader(self._timestamp):
                continue
            numbers = self.of(other, current)
            if numbers and self._copies.prepare(other, self._timestamp) is None:
                done_future = self._sent[other] = asyncio.get_running_loop().create_future()
                spans = [self._spans[number] for number in numbers]
                other.call(replace(call, spans=spans), partial(self._answered, other, numbers, done_future))

    def _answered(self, shard: Shard, numbers: list[int], done_future: _Ended, page: Scanned | DatabaseError) -> None:
        if isinstance(page, Scanned):
            self.fetched.update(zip(numbers, page.parts, strict=False))
            self.filtered += page.filtered
        settle(done_future, page)

    async def arrive(self, shard: Shard) -> bool:
        """Wait for the shard's prefetch call. Return False if there is none. Raises 57P03."""
        done_future = self._sent.pop(shard, None)
        if done_future is not None and not done_future.done() and type(page := await done_future) is ConsensusError:
            raise page  # a second call would wait just as long for a leader
        return done_future is not None
