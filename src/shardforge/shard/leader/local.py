"""Implements `LocalAccess`, through which a transaction uses a leader in its own process without sending a call.

The methods are documented in `shard/client/local_access.py`. The transaction and SQL layers access a leader only
through calls and this interface. This module also re-exports the few names from `shard/leader/` that they need.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.shard.calls.verdicts import Verdict
from shardforge.shard.client.local_access import LocalAccess, LocalDecision
from shardforge.shard.leader.commits import Decision
from shardforge.shard.leader.endings import try_finish
from shardforge.shard.leader.leader import LOCKS_A_TURN, Leader, lost_locks
from shardforge.shard.leader.locking import VERDICT_SECONDS, is_run_free, take_run
from shardforge.shard.leader.lone_changes import Draft
from shardforge.shard.leader.reads import INTENTS_MAX, RUN_KEYS_MIN, newest_run
from shardforge.shard.locks.locks import LockStrength
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import Entry

__all__ = ["INTENTS_MAX", "LOCKS_A_TURN", "RUN_KEYS_MIN", "VERDICT_SECONDS", "Draft", "lost_locks"]


class LocalLeader(LocalAccess):
    """One tenure's interface for transactions in the same process."""

    def __init__(self, leader: Leader) -> None:
        super().__init__(leader)
        self.leader = leader

    def try_newest(self, key: bytes) -> Entry | None:
        return self.leader.try_newest(key)

    def prefetch(self, keys: Sequence[bytes]) -> None:
        with suppress(DamageError):  # the later call for the affected key waits for the repair
            self.leader.fetch(keys)

    @property
    def lock_epoch(self) -> Timestamp | None:
        return self.leader.lock_epoch if self.leader.open else None

    @property
    def serves(self) -> bool:
        return self.leader.open and self.leader.may_read()

    def try_lock(self, txn: TxnId, step: int, key: bytes, strength: LockStrength, version: int) -> bool:
        holder = self.leader.holder(txn)
        holder.step = step
        return self.leader.take(holder, key, strength, version)

    def vacant_since(self, txn: TxnId, keys: Sequence[bytes]) -> int | None:
        leader = self.leader
        if leader.spans and any(leader.conflicts_with_spans(txn, key, LockStrength.UPDATE) for key in keys):
            return None
        try:
            deleted = leader.deletions(keys) if leader.may_read() and leader.locks.are_free(keys) else None
        except DamageError:
            return None
        return None if deleted is None else max(deleted.values(), default=0)

    def lock_vacant(self, txn: TxnId, step: int, keys: Sequence[bytes]) -> None:
        holder = self.leader.holder(txn)
        holder.step = step
        self.leader.locks.acquire_all(keys, txn, LockStrength.UPDATE)
        holder.locks.set_all(keys, 0)

    def try_rows(self, keys: Sequence[bytes]) -> list[tuple[int, bytes]] | None:
        try:
            rows = newest_run(self.leader, keys) if self.leader.may_read() else []
        except DamageError:  # fall back to single-key calls, which wait for the repair
            return None
        return rows if len(rows) == len(keys) else None

    def try_lock_rows(
        self, txn: TxnId, step: int, keys: Sequence[bytes], strength: LockStrength, rows: list[tuple[int, bytes]]
    ) -> bool:
        leader = self.leader
        if not is_run_free(leader, txn, keys, strength):
            return False
        holder = leader.holder(txn)
        holder.step = step
        take_run(leader, holder, keys, strength, [row[0] for row in rows])
        return True

    def try_unlock(self, txn: TxnId, key: bytes, kept: LockStrength | None) -> bool:
        holder = self.leader.holders.get(txn)
        if holder is not None and self.leader.open:
            self.leader.end_wait(txn)  # an abandoned call stays in the row's queue until its task runs
            self.leader.give_back(holder, key, kept)
        return self.leader.open

    def try_commit(self, call: OnePhaseCommit) -> LocalDecision | None:
        if not self.leader.open or call.early or self.leader.expects_late_calls(call.txn) or self.leader.quarantine:
            return None
        outcome = LocalDecision()
        Decision(self.leader, call, outcome).join_turn()
        return outcome

    def try_finish(self, txn: TxnId, verdict: Verdict, lock_epoch: Timestamp | None) -> bool:
        leader = self.leader
        if lock_epoch is not None and not (leader.lease.held() and leader.stands(txn, lock_epoch)):
            return False
        return leader.open and try_finish(leader, txn, verdict)
