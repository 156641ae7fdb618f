"""Rows of a scan's later spans, fetched before their turn so that several shards cost one round trip.

Nobody waits for a shard before the scan has reached it. A call that fails is forgotten, and the scan asks again.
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
"""This many shards are asked ahead, each for one page."""

type _Ended = asyncio.Future[Scanned | DatabaseError]


class LaterSpans:
    """The next spans of a scan by shard, and the rows that were fetched of them before their turn."""

    def __init__(self, spans: list[Bounds], router: Router[Shard], copies: Copies, timestamp: Timestamp) -> None:
        self.fetched: dict[int, tuple[Chunk, bytes]] = {}
        self.filtered = 0
        """The rows that these calls have left out, until the scan has counted them."""
        self._spans = spans
        self._router = router
        self._copies = copies
        self._numbers: dict[Shard, list[int]] = {}
        self._sorted = 0
        self._timestamp = timestamp
        self._sent: dict[Shard, _Ended] = {}
        """The shards that were asked ahead and have not been reached. Each future tells that the call has ended."""

    def of(self, shard: Shard, current: int) -> list[int]:
        """The places of later spans that lie within a shard, and are not fetched."""
        if current >= self._sorted:
            self._sorted = min(current + CHUNK_MAX, len(self._spans))
            for number in range(current + 1, self._sorted):
                start, end = self._spans[number]
                holder, _, high = self._router.part(start, end)
                if start < end == high:
                    self._numbers.setdefault(holder, []).append(number)
        left = [number for number in self._numbers.get(shard, ()) if number > current and number not in self.fetched]
        self._numbers[shard] = left
        return left

    def ask_others(self, shard: Shard, current: int, call: ScanSpans) -> None:
        """Send such a call to the other remote shards with later spans, or prepare their copies. `of` comes first."""
        for other in list(self._numbers):
            if other is shard or other in self._sent or len(self._sent) >= SHARDS_MAX:
                continue
            if other.retired or not other.tenure or other.local is not None or other.reader(self._timestamp):
                continue
            numbers = self.of(other, current)
            if numbers and self._copies.prepare(other, self._timestamp) is None:
                ended = self._sent[other] = asyncio.get_running_loop().create_future()
                spans = [self._spans[number] for number in numbers]
                other.call(replace(call, spans=spans), partial(self._answered, other, numbers, ended))

    def _answered(self, shard: Shard, numbers: list[int], ended: _Ended, page: Scanned | DatabaseError) -> None:
        if isinstance(page, Scanned):
            self.fetched.update(zip(numbers, page.parts, strict=False))
            self.filtered += page.filtered
        settle(ended, page)

    async def arrive(self, shard: Shard) -> bool:
        """Wait for the call that was sent ahead to a shard. False: there is none. Raises 57P03."""
        ended = self._sent.pop(shard, None)
        if ended is not None and not ended.done() and type(page := await ended) is ConsensusError:
            raise page  # a second call would look for the leader as long again
        return ended is not None
