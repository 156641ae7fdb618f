"""Removes from a shard's replicated state what was deleted up to a timestamp, and then proposes `Erase`.

Invariant: no entry after the `Erase` contains a value that was deleted by then, so the replicas can drop their logs up
to that entry and be done. Every command that might list such a key is therefore awaited first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.leader.garbage import (
    KEYS_PER_COMMAND,
    PAUSE_SECONDS,
    SWEEP_PAIRS,
    GarbageCollector,
    backed_up_until,
    expiry_of,
)
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.sweep import Sweep
from shardforge.shard.replica.erasure import POLL_SECONDS, mark_for
from shardforge.shard.state.command import WINDOW_RECORD, Collect, Erase, Outcome
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Pair, Sparse

BACKUP: Final = "the next full backup"
_SWEEPING: Final = "garbage collection"


class ShardErasure:
    """One attempt of one tenure. It runs as a task of the tenure, so a leader change cancels it."""

    def __init__(self, leader: Leader, garbage: GarbageCollector, until: Timestamp, spans: Sequence[Bounds]) -> None:
        self.leader = leader
        self.until = until
        self.awaited = _SWEEPING
        """What the attempt is waiting for, in words for the operator."""
        self._garbage = garbage
        start, end = leader.descriptor.span.bounds
        self._spans = [(max(low, start), min(high, end)) for low, high in spans if low < end and start < high]

    async def run(self, turn: asyncio.Lock) -> None:
        """Collect the garbage in the spans, and write the mark. `turn` serializes scans. Raises DatabaseError."""
        leader, until = self.leader, self.until
        mark = mark_for(leader.machine, until)
        await self._wait("a commit", lambda: leader.open and leader.closed_below(until) == until)
        leftovers = await run_preemptible(_leftovers_of_commits, leader.engine, leader.descriptor.span.bounds)
        seed = 0
        while not await self._sweep(turn, seed):
            seed += 1
        await self._wait(_SWEEPING, lambda: self._garbage.hurry(leader, until))
        await self._log(Collect(()))  # this follows the deferred commands, which may write deletion records
        await self._wait("commit records", lambda: _are_gone(leader.engine, leftovers))
        while needed := await self._forget_deletions():
            await self._log(replace(mark, keeps_keys=True))  # the values need not wait
            await self._wait(BACKUP, lambda: backed_up_until(leader) >= needed)
        await self._log(mark)

    async def _wait(self, what: str, holds: Callable[[], bool]) -> None:
        while not holds():
            self.awaited = what
            await self.leader.clock.sleep(POLL_SECONDS)
        self.awaited = _SWEEPING

    async def _sweep(self, turn: asyncio.Lock, seed: int) -> bool:
        """Scan the spans once, whether or not they are dirty. Return whether no garbage is left."""
        leader, until = self.leader, self.until
        compactions = leader.replica.compactions
        sweep = Sweep(leader, Timestamp(0), seed, SWEEP_PAIRS, self._spans)
        async with turn:
            while not sweep.done:
                await self._wait("an old snapshot", lambda: self._garbage.horizon() >= until)
                await self._garbage.step(leader, sweep, until)
                await leader.clock.sleep(PAUSE_SECONDS)
        if sweep.left_stones:  # scans need the stepping stones until the tombstones between them are gone
            compactions.want([mvcc.versions_of(start, end) for start, end in self._spans])
            await self._wait("a compaction", lambda: not compactions.busy)
        return not sweep.left_stones

    async def _forget_deletions(self) -> int:
        """Remove the keys of deleted rows that no backup needs. Return the last deletion that one still needs, or 0."""
        leader, until, needed = self.leader, self.until, 0
        for span in self._spans:
            start, end = mvcc.deletions_span(*span)
            while found := list(islice(leader.engine.scan(start, end), KEYS_PER_COMMAND)):
                limit = min(until, backed_up_until(leader))
                times = [mvcc.time_of(key, value) for key, value in found]
                needed = max([needed, *(time for time in times if limit < time <= until)])
                if (command := expiry_of(leader, found, limit)) is not None:
                    await self._log(command)
                start = found[-1][0] + b"\x00"
                await leader.clock.sleep(PAUSE_SECONDS)
        return needed

    async def _log(self, command: Collect | Erase) -> None:
        if await self.leader.ordered(command) is not Outcome.APPLIED:
            raise MovedError


def _leftovers_of_commits(engine: Engine, span: Bounds) -> list[Pair]:
    """Return the commit records, whose keys contain a row's key, and the receipts, which contain returned rows."""
    records = [one for one in mvcc.records(Sparse(engine), *span) if one.txn_id != WINDOW_RECORD]
    return [(mvcc.put_record(one.anchor, one.txn_id, None)[0], one.data) for one in records] + mvcc.receipts(engine)


def _are_gone(engine: Engine, pairs: list[Pair]) -> bool:
    """Whether all pairs have been removed or overwritten. Those that have are dropped from the list."""
    while pairs and engine.get(pairs[-1][0]) != pairs[-1][1]:
        pairs.pop()
    return not pairs
