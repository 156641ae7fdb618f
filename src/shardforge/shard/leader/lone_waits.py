"""Makes a lone change wait for a row that another transaction holds or is committing.

A *lone change* is a single-row transaction that the leader executes in one call (`lone_changes`). The leader may
*decline* it, in which case it has no effect and its sender falls back to the general path.

The change waits in the row's queue under its own transaction id, like any transaction. So queue order, `pg_locks` and
deadlock detection need no special case for it. When it gets the row, the lone changes directly behind it join its
batch.

Invariant: a waiting change has had no effect, so it can still be declined. It holds no lock while it waits for one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from shardforge.errors import DatabaseError
from shardforge.ids import TxnId
from shardforge.shard.calls.lone_changes import DECLINED, ChangeDeclined
from shardforge.shard.leader.span_locks import SpansChangedError
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.locks.waits import lock_timeout
from shardforge.shard.replica.reader import LargeRowError
from shardforge.storage.damage import DamageError

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader
    from shardforge.shard.leader.lone_changes import Draft

COMMIT_SECONDS: Final = 1.0
"""How long a change waits for a pending commit. It then falls back to the general path, which finds the cause."""

type Obstacle = tuple[bytes, LockStrength] | PendingCommit
"""The lock that a change must acquire, or the commit that must end, before the change is recomputed."""
Ending = ChangeDeclined | DatabaseError | None
"""The result of a wait: the change's answer, or None if the change should be recomputed."""


def has_row(leader: Leader, key: bytes) -> bool:
    """Whether a key has a committed row. UPDATE and DELETE do not wait for a row that is being inserted."""
    try:
        return (leader.try_newest(key, counted=False) or leader.newest(key))[1] is not None
    except DamageError, LargeRowError:  # the change could not be computed in any case
        return False


class LoneWait:
    """The wait state of one lone change, from its first conflict until it joins a batch or is answered."""

    def __init__(self, leader: Leader, draft: Draft) -> None:
        self.is_waiting = False
        self._leader = leader
        self._draft = draft
        self._number = 0
        """Identifies the current wait, so that late callbacks of earlier waits can be ignored."""
        self._deadline = 0.0
        """When `lock_timeout` expires, measured from the first lock wait."""
        self._timer: asyncio.TimerHandle | None = None
        self._leave_queue: Callable[[], None] | None = None
        self._key: bytes = draft.key
        """The key of the last lock requested: the change's row, or the key that represents a span lock."""

    def begin(self, obstacle: Obstacle, began_us: int) -> None:
        """Start waiting for an obstacle that currently blocks the change."""
        leader, txn, loop = self._leader, self._draft.txn, asyncio.get_running_loop()
        self.is_waiting = True
        self._number += 1
        end = partial(self._end, self._number)
        if isinstance(obstacle, PendingCommit):
            self._timer = loop.call_later(COMMIT_SECONDS, end, DECLINED)
            obstacle.when_decided(partial(end, None))
            return
        timeout_ms: int = self._draft.call.timeout_ms
        if timeout_ms:
            self._deadline = self._deadline or loop.time() + timeout_ms / 1000
            self._timer = loop.call_later(max(0.0, self._deadline - loop.time()), end, lock_timeout())
        self._key, strength = obstacle
        leader.locks.release(self._draft.key, txn)  # an earlier lock was too weak to change a key (rule R11)
        self._leave_queue = leader.waits.enqueue(leader.locks, self._key, txn, strength, txn, began_us, end)

    def decline(self) -> None:
        """End the current wait, if there is one, and decline the change."""
        self._end(self._number, DECLINED)

    def _end(self, number: int, ending: Ending) -> None:
        """End a wait. The change resumes in the next loop iteration, as the caller is inside a commit or a release."""
        if self.is_waiting and number == self._number:
            self._stop()
            asyncio.get_running_loop().call_soon(self._go_on, ending)

    def _stop(self) -> None:
        timer, leave_queue = self._timer, self._leave_queue
        self.is_waiting, self._timer, self._leave_queue = False, None, None
        if timer is not None:
            timer.cancel()
        if leave_queue is not None:
            leave_queue()

    def _go_on(self, ending: Ending) -> None:
        leader, draft = self._leader, self._draft
        if leader.over:
            return
        if self._key != draft.key:
            leader.locks.release(self._key, draft.txn)
        if isinstance(ending, ChangeDeclined):
            leader.lone.conclude(draft, ending)
        elif ending is None or isinstance(ending, SpansChangedError):
            leader.lone.compute_again(draft)
            self._gather_followers()
        else:
            leader.lone.conclude(draft, DECLINED, ending)

    def _gather_followers(self) -> None:
        """If the open batch holds the row, add the lone changes at the head of the row's queue to that batch."""
        leader, lone, key = self._leader, self._leader.lone, self._draft.key
        while lone.gathering is not None and key in lone.gathering.locks:
            first = leader.locks.first_waiter(key)
            follower = None if first is None else lone.running.get(first)
            if follower is None:
                return
            lone.compute_again(follower)
            # That waiter needs a stronger lock than the batch can get, and keeps its position in the queue.
            if follower.lone_wait is not None:
                return

    def transfer_row_lock(self, batch: TxnId) -> None:
        """Transfer the change's row lock to a batch atomically, so that the next waiter cannot acquire it."""
        locks, key, txn = self._leader.locks, self._draft.key, self._draft.txn
        held = locks.holds(key, txn)
        if held is not None and batch != txn:
            locks.impose(key, batch, held)
            locks.release(key, txn)

    def close(self) -> None:
        """Stop waiting and detach from the change."""
        self._stop()
        self._draft.lone_wait = None
