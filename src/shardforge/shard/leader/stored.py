"""Handles the calls that read raw engine contents, bypassing transactions, for backups, index builds and estimates."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.ids import INFINITY
from shardforge.scheduler.yielding import on_thread, run_preemptible, yield_point
from shardforge.shard.calls.stored import AskTally, Measure, Measured, Portion, ReadPortion, Tallied
from shardforge.shard.leader.leader import Leader
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine
from shardforge.storage.estimation import Amount, Owns, amount_of
from shardforge.storage.tally import Tally


def stored_amount(engine: Engine, call: Measure, owns: Owns) -> Amount:
    """Estimate the amount of data that a `Measure` call asks about. May yield."""
    found = Amount(0, 0, 0)
    for start, end in call.spans:
        yield_point()
        if found.rows < (call.enough or INFINITY) and engine.first_stub(*mvcc.versions_of(start, end)) is not None:
            part = engine, start, end, owns
            found = found.plus(amount_of([part], rough=call.enough > 0, parts_in_all=call.spans_in_all))
    return found


async def stored_tally(engine: Engine, shard: ShardDescriptor, accounts: Sequence[bytes]) -> Tally:
    """Return the size in bytes of some accounts (`encoding.accounts`) in a replica's engine."""
    span = shard.span
    return await run_preemptible(on_thread, lambda: engine.tally(accounts, span.start, span.end))


async def tally(leader: Leader, call: AskTally) -> Tallied:
    """Return the sizes of some accounts from file metadata, without waiting for pending commits."""
    found = await stored_tally(leader.engine, leader.replica.descriptor, call.accounts)
    leader.check()
    return Tallied(found)


async def read_portion(leader: Leader, call: ReadPortion) -> Portion:
    """Read raw engine contents. Leadership is checked afterwards, because a split may have moved keys away."""
    pairs, more = await run_preemptible(mvcc.portion, leader.engine.scan(call.start, call.end), call.count_max)
    leader.check()
    return Portion(pairs, more)


async def measure(leader: Leader, call: Measure) -> Measured:
    """Estimate the rows and bytes in some spans by sampling, without waiting for pending commits."""
    passes = leader.sql.remote_filters(call.remote_filter) if call.remote_filter else None
    amount = await run_preemptible(
        stored_amount, leader.engine, call, None if passes is None else lambda key: passes(key, b"")
    )
    leader.check()
    return Measured(amount)


HANDLERS: Final = [
    ReadPortion.answered_by(read_portion),
    Measure.answered_by(measure),
    AskTally.answered_by(tally),
]
