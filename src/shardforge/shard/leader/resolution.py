"""Resolves a decided transaction's intents (provisional writes) in one shard, in small steps.

The intents become row versions if the transaction committed, and are removed if it aborted. Each step is one replicated
command. Resolution runs in the background, so other commands wait for at most one step, however large the transaction
was.

A key can have only one intent, so a later write to the same key must follow that key's resolution in the log. For a
small writer, `Resolution.first` proposes the resolution of just those keys immediately. Large transactions instead wait
for the whole resolution (`bulk_loads.way_cleared`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial

from shardforge import limits
from shardforge.ids import TxnId
from shardforge.shard.calls.verdicts import Verdict, timestamp_of
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.read_priority import STEP_DIVISOR
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.state.command import Outcome, Resolve

KEYS_A_STEP = limits.declare(__name__, "KEYS_A_STEP", 500, small=2)
"""The keys in one step. Applying it takes a few milliseconds, as each key is read, removed and written.

Each step also costs a sync.
"""
BYTES_A_STEP = limits.declare(__name__, "BYTES_A_STEP", 2 << 20, small=300)
"""Limits the keys in a step when their values are large."""


class Resolution:
    """The resolution of one transaction's intents in one shard. `begin` starts it."""

    def __init__(self, leader: Leader, txn: TxnId, verdict: Verdict, keys: Sequence[bytes], size: int) -> None:
        """`size` is the total size of the intents in bytes, if known."""
        self._step_keys = max(1, min(KEYS_A_STEP, BYTES_A_STEP * len(keys) // max(1, size)))
        self._leader = leader
        self._txn = txn
        self._timestamp = timestamp_of(verdict)
        self._keys = keys
        self._at = 0
        self._ordered: frozenset[bytes] = frozenset()
        """The keys of the step in flight."""
        self._early: set[bytes] = set()
        """The keys that `first` proposed out of order. Other transactions may have intents on them by now."""
        self._under_way = 0

    def begin(self, *, deferred: bool = True) -> None:
        """Propose the first step, which may be the only one. If `deferred`, it waits to share the next entry."""
        commit = self._commit()
        if commit is not None and len(self._keys) > self._step_keys:
            commit.resolve_first = self.first
        self._step(self._leader.defer if deferred else self._leader.propose, self._step_keys)
        self._end_if_done()

    def first(self, keys: Collection[bytes]) -> None:
        """Propose the resolution of these keys now, unless already proposed, so that it precedes any later command."""
        missing = [key for key in keys if key not in self._early and key not in self._ordered]
        self._early.update(missing)
        for start in range(0, len(missing), KEYS_A_STEP):
            self._order(missing[start : start + KEYS_A_STEP], self._leader.propose, step=False)

    def _commit(self) -> PendingCommit | None:
        return self._leader.pending.commits.get(self._txn)

    def _step(self, propose: Callable[[Resolve, Callable[[Outcome], None]], None], count: int) -> None:
        while self._at < len(self._keys):
            keys = self._keys[self._at : self._at + count]
            self._at += count
            if self._early:
                keys = [key for key in keys if key not in self._early]
            if keys:
                self._ordered = frozenset(keys)
                self._order(keys, propose, step=True)
                return

    def _order(
        self, keys: Sequence[bytes], propose: Callable[[Resolve, Callable[[Outcome], None]], None], *, step: bool
    ) -> None:
        self._under_way += 1
        propose(Resolve(self._txn, self._timestamp, keys), partial(self._on_outcome, keys, step))

    def _on_outcome(self, keys: Sequence[bytes], step: bool, outcome: Outcome) -> None:
        self._under_way -= 1
        if outcome is Outcome.APPLIED:
            commit = self._commit()
            if commit is not None:
                self._leader.pending.release(commit, keys)
            if step and commit is not None:
                commit.note_resolved(self._keys, self._at)
            if step:
                self._go_on(commit)
        else:
            self._leader.renew()  # the next tenure recovers the remaining intents
        self._end_if_done()

    def _go_on(self, commit: PendingCommit | None) -> None:
        leader = self._leader
        if self._at < len(self._keys) and leader.priority.is_due(commit):
            _ = leader.tasks.spawn(self._step_after_pause(commit))
        else:
            self._step(leader.propose, self._step_keys)

    async def _step_after_pause(self, commit: PendingCommit | None) -> None:
        await self._leader.priority.pause(self._txn, commit)
        self._step(self._leader.propose, max(1, self._step_keys // STEP_DIVISOR))
        self._end_if_done()

    def _end_if_done(self) -> None:
        commit = self._commit()
        if commit is not None and not self._under_way and self._at >= len(self._keys):
            self._leader.pending.close(commit)
