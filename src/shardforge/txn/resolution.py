"""The intents of a decided transaction in one shard become versions, or go: a few at a time.

Nobody waits for that, so other commands of the shard wait for one step of it, however large the transaction was. Only
who writes the same keys has to come behind it there, as a key has one intent: `first` orders these keys at once.
Large transactions wait for the end instead (`unresolved_gone`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial

from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.command import Outcome, Resolve
from shardforge.shard.pending import PendingCommit
from shardforge.txn.participant import Participant
from shardforge.txn.reads import wait_for

KEYS_A_STEP = 125
"""Applying so many takes some milliseconds: each is read, removed and written."""
BYTES_A_STEP = 2 << 20
"""A step has fewer keys where their values are large."""
KEYS_A_LOOK = 5_000
"""This many keys are looked up among the pending commits between two yields."""


class Resolution:
    """One transaction's way out of one shard, from `begin` on."""

    __slots__ = (
        "_at",
        "_early",
        "_end",
        "_failed",
        "_keys",
        "_ordered",
        "_participant",
        "_step_keys",
        "_timestamp",
        "_txn",
        "_under_way",
    )

    def __init__(
        self,
        participant: Participant,
        txn: TxnId,
        timestamp: Timestamp,
        keys: Sequence[bytes],
        end: Callable[[bool], None],
        value_bytes: int = 0,
    ) -> None:
        """`timestamp` 0: the intents go. `end` is told whether all is done; else the shard's next leader finds it.

        `value_bytes`: the average size of the intents' values, where it is known.
        """
        self._step_keys = max(1, min(KEYS_A_STEP, BYTES_A_STEP // max(1, value_bytes)))
        self._participant = participant
        self._txn = txn
        self._timestamp = timestamp
        self._keys = keys
        self._end: Callable[[bool], None] | None = end
        self._at = 0
        self._ordered: frozenset[bytes] = frozenset()
        """The keys of the step that is under way."""
        self._early: set[bytes] = set()
        """The keys that were ordered early: others may have intents on them by now."""
        self._under_way = 0
        self._failed = False

    def begin(self, *, deferred: bool = True) -> None:
        """Order the first step, with the next command if it may wait for one. For few keys that is all."""
        commit = self._commit()
        if commit is not None and len(self._keys) > self._step_keys:
            commit.resolve_first = self.first
        self._step(self._participant.defer if deferred else self._participant.propose)
        self._end_if_done()

    def first(self, keys: Collection[bytes]) -> None:
        """Order these keys of the transaction, if they are not yet, before anything that is proposed from now on."""
        missing = [key for key in keys if key not in self._early and key not in self._ordered]
        self._early.update(missing)
        for start in range(0, len(missing), KEYS_A_STEP):
            self._order(missing[start : start + KEYS_A_STEP], self._participant.propose, step=False)

    def _commit(self) -> PendingCommit | None:
        return self._participant.pending.commits.get(self._txn)

    def _step(self, order: Callable[[Resolve, Callable[[Outcome], None]], None]) -> None:
        while self._at < len(self._keys):
            keys = self._keys[self._at : self._at + self._step_keys]
            self._at += self._step_keys
            if self._early:
                keys = [key for key in keys if key not in self._early]
            if keys:
                self._ordered = frozenset(keys)
                self._order(keys, order, step=True)
                return

    def _order(
        self, keys: Sequence[bytes], order: Callable[[Resolve, Callable[[Outcome], None]], None], *, step: bool
    ) -> None:
        self._under_way += 1
        order(Resolve(self._txn, self._timestamp, keys), partial(self._applied, keys, step))

    def _applied(self, keys: Sequence[bytes], step: bool, outcome: Outcome) -> None:
        self._under_way -= 1
        if outcome is Outcome.APPLIED:
            commit = self._commit()
            if commit is not None:
                self._participant.pending.release(commit, keys)
            if step and not self._failed:
                self._step(self._participant.propose)
        else:
            self._failed = True
        self._end_if_done()

    def _end_if_done(self) -> None:
        end = self._end
        if end is None or self._under_way or (self._at < len(self._keys) and not self._failed):
            return
        self._end = None
        commit = self._commit()
        if commit is not None and not self._failed:
            pending = self._participant.pending
            pending.close(commit) if commit.intents is commit.keys else pending.remove(commit)
        end(not self._failed)


async def resolved(participant: Participant, txn: TxnId, timestamp: Timestamp, keys: Sequence[bytes]) -> bool:
    """Resolve a transaction's intents in a shard; whether all of them are."""
    ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def end(done: bool) -> None:
        if not ended.done():
            ended.set_result(done)

    Resolution(participant, txn, timestamp, keys, end).begin(deferred=False)
    return await ended


async def unresolved_gone(participant: Participant, keys: Sequence[bytes]) -> None:
    """Return when nothing committed is left to resolve on any of the keys, which the caller has locked."""
    by_key = participant.pending.by_key
    for start in range(0, len(keys), KEYS_A_LOOK):
        if not by_key:
            return
        if start:
            await yield_now()
        some = keys[start : start + KEYS_A_LOOK]
        while by_key.has_any(some):
            await wait_for(next(by_key[key] for key in some if key in by_key))
