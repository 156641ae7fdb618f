"""The door to a leader in this process, for steps that need no call because they never wait.

Transactions and SQL reach a leader only by calls and through this module. A step that is declined has changed nothing
that counts, and its caller makes the call instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.messages import OnePhaseCommit
from shardforge.shard.calls.verdicts import Verdict
from shardforge.shard.leader.commits import Decision
from shardforge.shard.leader.endings import try_finish
from shardforge.shard.leader.leader import LOCKS_A_TURN, Leader, lost_locks
from shardforge.shard.leader.locking import VERDICT_SECONDS
from shardforge.shard.leader.lone_changes import Draft
from shardforge.shard.leader.reads import INTENTS_MAX
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.replica.reader import ShardReader
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import Entry

__all__ = ["INTENTS_MAX", "LOCKS_A_TURN", "VERDICT_SECONDS", "Decision", "Draft", "LocalLeader", "lost_locks"]


class LocalLeader:
    """One tenure, as the transactions of its own process see it."""

    def __init__(self, leader: Leader) -> None:
        self.leader = leader
        """It is for the package `shard` alone."""
        self.applied: ShardReader = leader
        """The replica as it is, for those who need neither a lease nor the pending commits."""

    def try_newest(self, key: bytes) -> Entry | None:
        """The newest committed version (rule R2)."""
        return self.leader.try_newest(key)

    def prefetch(self, keys: Sequence[bytes]) -> None:
        """Have the newest versions of many keys at hand."""
        with suppress(DamageError):  # the call for that key alone waits for the repair
            self.leader.fetch(keys)

    @property
    def lock_epoch(self) -> Timestamp | None:
        """The reclaim under which it grants locks; None while it grants none (rule R6)."""
        return self.leader.lock_epoch if self.leader.open else None

    @property
    def serves(self) -> bool:
        """Whether it takes a transaction's call at once."""
        return self.leader.open and self.leader.lease.held()

    def try_lock(self, txn: TxnId, step: int, key: bytes, strength: LockStrength, version: int) -> bool:
        """Lock a row whose newest version was just read, if nobody is in the way. Requires: a `lock_epoch`."""
        holder = self.leader.holder(txn)
        holder.step = step
        return self.leader.take(holder, key, strength, version)

    def vacant_since(self, txn: TxnId, keys: Sequence[bytes]) -> int | None:
        """The timestamp since which none of the keys has a row; None if one may have a row or a holder."""
        leader = self.leader
        if leader.spans and any(leader.meets_spans(txn, key, LockStrength.UPDATE) for key in keys):
            return None
        try:
            deleted = leader.deletions(keys) if leader.lease.held() and leader.locks.are_free(keys) else None
        except DamageError:
            return None
        return None if deleted is None else max(deleted.values(), default=0)

    def lock_vacant(self, txn: TxnId, step: int, keys: Sequence[bytes]) -> None:
        """Lock keys that were just found vacant. Requires: a `lock_epoch`."""
        holder = self.leader.holder(txn)
        holder.step = step
        self.leader.locks.acquire_all(keys, txn, LockStrength.UPDATE)
        holder.locks.set_all(keys, 0)

    def try_unlock(self, txn: TxnId, key: bytes, kept: LockStrength | None) -> bool:
        """Weaken a lock, or release it."""
        holder = self.leader.holders.get(txn)
        if holder is not None and self.leader.open:
            self.leader.end_wait(txn)  # a call that was given up stays in the row's queue until its task runs
            self.leader.give_back(holder, key, kept)
        return self.leader.open

    def try_commit(self, call: OnePhaseCommit) -> Decision | None:
        """A commit that needs no record, ready to join a turn."""
        if not self.leader.open or call.early or self.leader.expects_late_calls(call.txn):
            return None
        return Decision(self.leader, call, local=True)

    def try_finish(self, txn: TxnId, verdict: Verdict, lock_epoch: Timestamp | None) -> bool:
        """End a small transaction. With a `lock_epoch`, its locks must have stood since that reclaim (rule R3)."""
        leader = self.leader
        if lock_epoch is not None and not (leader.lease.held() and leader.stands(txn, lock_epoch)):
            return False
        return leader.open and try_finish(leader, txn, verdict)
