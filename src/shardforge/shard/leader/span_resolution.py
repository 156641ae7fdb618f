"""Resolves a decided transaction's intents when their keys are too many to keep in memory.

To *resolve* an intent (a provisional write) is to turn it into a row version, or to remove it after an abort. Unlike
`resolution`, this module knows only spans that cover the intents. Each step scans the engine for the next intents in
those spans, and proposes a command for their keys.

A step's keys are added to the pending commit until their entry is applied, as for a small commit. So no reader depends
on exactly when an intent is removed from the engine. Commit listeners are notified of each key in the step that
resolves it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from shardforge.errors import DatabaseError
from shardforge.ids import TxnId
from shardforge.scheduler.waiting import settle
from shardforge.scheduler.yielding import run_preemptible, yield_now
from shardforge.shard.calls.verdicts import Verdict, timestamp_of
from shardforge.shard.leader import resolution
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.read_priority import STEP_DIVISOR
from shardforge.shard.leader.recovery import readable_intents
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.state.command import Outcome, Resolve
from shardforge.storage.damage import DamageError


class SpanResolution:
    """The resolution of one transaction's intents in one shard. Its spans shrink as it progresses."""

    def __init__(self, leader: Leader, txn: TxnId, verdict: Verdict, spans: KeySpans) -> None:
        self._leader = leader
        self._txn = txn
        self._timestamp = timestamp_of(verdict)
        self._spans = spans
        self._commit = leader.pending.commits.get(txn)
        self._under_way: dict[asyncio.Future[None], list[bytes]] = {}
        self._ordered: set[bytes] = set()
        """Keys that are already proposed, but whose intents the current step's scan may still have seen."""
        self._step_keys = resolution.KEYS_A_STEP
        self._keys_since_pause = 0
        """The number of keys resolved since a pause was last considered."""

    def begin(self) -> None:
        """Start the resolution in a background task of the leader."""
        if self._commit is not None:
            self._commit.resolve_first = self._order
        _ = self._leader.tasks.spawn(self._run())

    async def _run(self) -> None:
        leader = self._leader
        try:
            while self._spans.bounds:
                await self._step()
        except DatabaseError:
            leader.renew()  # the next tenure recovers the remaining intents
            raise
        if self._commit is not None:
            leader.pending.close(self._commit)
        leader.note_unqueued(self._timestamp)

    async def _step(self) -> None:
        self._ordered = {key for keys in self._under_way.values() for key in keys}
        start, end = self._spans.bounds[0]
        keys, reached = await run_preemptible(self._first_keys, start, end)
        self._order(keys)
        await (asyncio.wait(list(self._under_way)) if self._under_way else yield_now())
        self._leader.check()
        self._spans.drop_below(reached)
        await self._pause_for_reads(self._step_keys if reached < end else len(keys))

    async def _pause_for_reads(self, count: int) -> None:
        """Pause for reads if needed. Small spans give short steps, so several of those share one pause."""
        priority = self._leader.priority
        self._keys_since_pause += count
        if 2 * self._keys_since_pause >= self._step_keys and self._spans.bounds:
            self._step_keys, self._keys_since_pause = resolution.KEYS_A_STEP, 0
            if priority.is_due(self._commit):
                self._step_keys = max(1, resolution.KEYS_A_STEP // STEP_DIVISOR)
                await priority.pause(self._txn, self._commit)

    def _first_keys(self, start: bytes, end: bytes) -> tuple[list[bytes], bytes]:
        """Return the keys of the transaction's first intents in a span, and the bound scanned up to. May yield."""
        span = self._leader.descriptor.span
        if span.start <= start and end <= span.end:
            with suppress(DamageError):  # the slow path below skips unreadable intents
                batch, reached = self._leader.try_intents(start, end, self._step_keys, resolution.BYTES_A_STEP)
                if reached > start:
                    return [key for key, intent in batch if intent.txn == self._txn], reached
        keys: list[bytes] = []
        size = 0
        for seen, (key, intent) in enumerate(readable_intents(self._leader, start, end), 1):
            if intent.txn == self._txn:
                keys.append(key)
            size += len(intent.value or b"")
            if seen >= self._step_keys or size >= resolution.BYTES_A_STEP:
                return keys, key + b"\x00"
        return keys, end

    def _order(self, requested: Collection[bytes]) -> None:
        """Propose the resolution of these keys now, unless already proposed, so that it precedes any later command."""
        leader, missing = self._leader, [key for key in requested if key not in self._ordered]
        self._ordered.update(missing)
        if missing and self._commit is not None and self._commit.committed:
            leader.pending.by_key.set_all(missing, self._commit)
            for listener in leader.listeners:
                listener.note(missing, self._timestamp)
        for start in range(0, len(missing), resolution.KEYS_A_STEP):
            applied: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            keys = self._under_way[applied] = missing[start : start + resolution.KEYS_A_STEP]
            leader.propose(Resolve(self._txn, self._timestamp, keys), partial(self._on_outcome, applied))

    def _on_outcome(self, applied: asyncio.Future[None], outcome: Outcome) -> None:
        keys = self._under_way.pop(applied)
        if outcome is not Outcome.APPLIED:
            self._leader.renew()
        elif self._commit is not None:
            self._leader.pending.release(self._commit, keys)
        settle(applied, None)
