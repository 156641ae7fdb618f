"""The calls with which backups, index builds and estimates read what a shard stores, past all transactions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.ids import INFINITY, Bounds
from shardforge.scheduler.yielding import run_preemptible, yield_point
from shardforge.shard.leader.messages import Answer, Call
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.estimation import Amount, Owns, amount_of

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader


class ReadPortion(Call, frozen=True, tag=50):
    """Asks for the first pairs of a span of the engine's own keys: `count_max`, or about a megabyte."""

    start: bytes
    end: bytes
    count_max: int


class Portion(Answer, frozen=True, tag=150):
    pairs: Sequence[Pair]
    more: bool


class Measure(Call, frozen=True, tag=51):
    """Asks about how much some spans of the shard hold."""

    spans: Sequence[Bounds]
    remote_filter: bytes
    """It tells by the key which rows count; empty: all do."""
    spans_in_all: int
    """The caller adds up so many spans. Their errors cancel out, so each needs a smaller sample."""
    enough: int = 0
    """Unless 0, the smallest sample will do, and the count may stop at so many rows."""

    def of(self, engine: Engine, owns: Owns) -> Amount:
        """The amount in an engine. It yields."""
        found = Amount(0, 0, 0)
        for start, end in self.spans:
            yield_point()
            if found.rows < (self.enough or INFINITY):
                part = engine, start, end, owns
                found = found.plus(amount_of([part], rough=self.enough > 0, parts_in_all=self.spans_in_all))
        return found


class Measured(Answer, frozen=True, tag=151):
    amount: Amount


async def read_portion(leader: Leader, call: ReadPortion) -> Answer:
    """See `ReadPortion`."""
    pairs, more = await run_preemptible(mvcc.portion, leader.engine.scan(call.start, call.end), call.count_max)
    leader.check()
    return Portion(pairs, more)


async def measure(leader: Leader, call: Measure) -> Answer:
    """See `Measure`."""
    passes = leader.leaders.remote_filters(call.remote_filter) if call.remote_filter else None
    amount = await run_preemptible(call.of, leader.engine, None if passes is None else lambda key: passes(key, b""))
    leader.check()
    return Measured(amount)
