"""Builds that each lack one rule of the commit protocol, and the scene in which a client notices it.

Each scene passes on the real build, and fails its own assertion on the broken one: an internal error does not count.
Where several checks keep one rule, the broken build lacks them all.
"""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from shardforge.raft.state import Raft
from shardforge.shard.calls.locks import LockWaitPolicy
from shardforge.shard.client.client import Shard
from shardforge.shard.disk.files import DiskFiles
from shardforge.shard.disk.split import Division
from shardforge.shard.leader import commits, endings, locking, reads, reclaim, validation
from shardforge.shard.leader.commits import Decision
from shardforge.shard.leader.inbox import Inbox
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.orphans import Orphans
from shardforge.shard.leader.service import Leaders
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.oracle import client
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.application import Application
from shardforge.shard.state.ledger import Ledger
from shardforge.sql.execute.constraints.referring_rows import ReferringRows
from shardforge.sql.session.session import Session
from shardforge.storage.memory import MemoryEngine
from shardforge.txn import attempt
from shardforge.txn.commit import CommitProcess
from shardforge.txn.records import SpentRecords
from shardforge.txn.row_locks import RowLocks
from shardforge.txn.transaction import Transaction
from tests.sim import commit_scenes as scenes
from tests.sim.mutation import mutated

COMMIT, FORK = Transaction.commit, DiskFiles.fork
PREWRITE, ALLOCATE = "call_all(calls, self._prewritten)", "self._coordinator.oracle.allocate"
PENDING = "self.leader.pending.commits.get(self._holder.txn)"
WITHOUT_A_PREWRITE = PENDING, f"{PENDING} or PendingCommit(self._holder.txn, 0, [])"
NO_ROSTER = "incarnation in self.oracle.members and ", ""


async def _commit_if_unchanged(transaction: Transaction) -> None:
    locks = transaction.row_locks
    before, locks.shards = locks.shards, {}
    for key, held in list(locks.held.items()):
        _, (version, _) = await locks.take(transaction, key, held.strength, LockWaitPolicy.ALWAYS)
        if version != held.version:
            locks.shards.update(before)
    await COMMIT(transaction)


async def _count_in_memory(leader: Leader, starts: list[int], lock_epoch: int) -> None:
    leader.machine.ledger = leader.machine.ledger.joined(Ledger(missed=dict.fromkeys(starts, lock_epoch)))


def _fork_without_records(files: DiskFiles, division: Division, engine: MemoryEngine) -> Any:
    return FORK(files, division, MemoryEngine({key: value for key, value in engine.pairs.items() if key[:1] != b"c"}))


MUTANTS: dict[str, tuple[Any, ...]] = {
    "readers ignore pending commits": (
        scenes.a_scan_meets_an_intent,
        patch.object(PendingCommit, "hides_from", lambda *_: False),
    ),
    "newest reads do not wait": (
        scenes.a_read_without_a_timestamp_meets_an_intent,
        mutated(Leader.try_newest, "self.pending.on(key)", "None"),
    ),
    "newest timestamps are forgotten": (
        scenes.a_short_scan_at_the_leader_follows_a_commit,
        mutated(endings.announce, "leader.oracle.hear(commit.timestamp)", "pass"),
    ),
    "a read index without the pending commits": (
        scenes.a_follower_is_read_beside_an_intent,
        mutated(reads.read_index, "leader.pending.commits.values()", "()"),
    ),
    "timestamps asked for earlier": (
        scenes.a_reader_comes_while_a_timestamp_is_on_its_way,
        patch.object(client, "UNDER_WAY_MAX", 1),
        mutated(
            client.Oracle._answered,
            "self._take(news)",
            "self._take(news); self._next and self._next.tell(9 * news.numbers)",
        ),
    ),
    "reads before the log is applied": (
        scenes.a_new_leader_has_yet_to_apply_a_commit,
        mutated(
            Replica._role_changed,
            "self._changed()",
            "self.led_term = self.group.term * self.group.is_leader; self._changed()",
        ),
        mutated(Raft.lease_until_us, " or not self.committed_in_term", ""),
        mutated(reclaim._take_office, "if await leader.ordered(", "if False and ("),
    ),
    "time before prewrites": (
        scenes.a_snapshot_begins_before_the_intents,
        mutated(
            CommitProcess._prewrite,
            PREWRITE,
            f"{ALLOCATE}(1, lambda at: call_all(calls, lambda _: self._allocated(at)))",
        ),
    ),
    "the deciding shard prewritten last": (
        scenes.a_snapshot_begins_before_the_anchor_is_prewritten,
        mutated(
            CommitProcess._prewrite,
            PREWRITE,
            f"call_all(calls[1:], lambda _: {ALLOCATE}(1, "
            "lambda at: call_all(calls[:1], lambda _: self._allocated(at))))",
        ),
    ),
    "prewrites are renewed": (
        scenes.a_copy_of_a_prewrite_comes_after_the_timestamp,
        mutated(
            Decision._try_prewrite,
            "if commit is None:",
            "if commit: commit.floor = leader.oracle.last\n        if not commit:",
        ),
    ),
    "commits without pending commits go on": (
        scenes.a_reader_takes_the_pending_commits_of_a_silent_process,
        mutated(Orphans._ask, "lock_epoch = await leader.oracle.next()", "return leader.pending.clear()"),
        mutated(Decision._standing_commit, *WITHOUT_A_PREWRITE),
    ),
    "any term accepted": (
        scenes.a_commit_comes_again_to_a_later_tenure,
        mutated(Inbox._begin, "leader.tenure != tenure", "False"),
    ),
    "checks before time": (
        scenes.a_row_that_was_read_changes_before_the_timestamp,
        mutated(
            CommitProcess._run_attempt,
            "self._prewrite()",
            "checks, attempt.checks = attempt.checks.items(), {}; "
            "calls = [(shard, Check(transaction.id, NO_LOCKS, 1 << 62, some[0])) for shard, some in checks if some]; "
            "call_all(calls, lambda _: self._prewrite())",
        ),
    ),
    "absent rows are not checked": (
        scenes.two_insert_what_the_other_has_found_absent,
        mutated(validation._key_changed, "return since <", "return shard.try_version(key, since)[1] and since <"),
    ),
    "locked rows not checked": (
        scenes.a_child_loses_its_lock_on_a_parent_in_another_shard,
        mutated(attempt._checks, "if key not in values", "if False"),
    ),
    "locks without writes not checked": (
        scenes.a_transaction_without_writes_loses_its_lock,
        mutated(Transaction.commit, "checked=self.row_locks.holds_any", "checked=False"),
    ),
    "children looked for in the snapshot": (
        scenes.a_child_is_newer_than_the_snapshot_of_a_delete,
        mutated(ReferringRows._newest, "run.reader = reader", "pass"),
    ),
    "lost locks not checked": (
        scenes.a_writer_loses_its_lock,
        mutated(validation.check_locks, "not leader.stands(txn, lock_epoch)", "False"),
    ),
    "locks checked too early": (
        scenes.a_lock_is_lost_while_the_leader_allocates_the_timestamp,
        mutated(Decision._standing_commit, "self._check_still_valid()", "pass", *WITHOUT_A_PREWRITE),
    ),
    "lost locks taken again": (
        scenes.a_parent_gets_a_child_while_its_delete_has_no_lock,
        patch.object(Transaction, "commit", _commit_if_unchanged),
        patch.object(Session, "park_commit", lambda _: None),
    ),
    "stronger locks forget the weaker": (
        scenes.a_lost_lock_is_made_stronger,
        mutated(
            RowLocks.enter, "self.shards.get(", "self.present().get(", "lock_epoch < known", "lock_epoch < NO_LOCKS"
        ),
    ),
    "older locks accepted": (
        scenes.a_lost_lock_is_claimed_at_the_next_leader,
        mutated(reclaim._take_office, "Miss(Timestamp(0), (), ())", "Miss(0, (), list(replica.machine.ledger.missed))"),
    ),
    "reclaims are not logged": (
        scenes.a_lost_lock_is_claimed_at_the_next_leader,
        patch.object(reclaim, "count_missed", _count_in_memory),
    ),
    "late locks accepted": (
        scenes.a_grant_comes_after_the_next_reclaim,
        mutated(Shard.retire, "remote.moved()", "pass"),
        mutated(RowLocks.accept, "None if shard.retired else ", ""),
    ),
    # A lock has no number of its own: its transaction numbers the calls that take and return it.
    "locks have no number": (
        scenes.a_lock_is_given_back_late_and_was_taken_again,
        mutated(locking._at_step, "step < holder.step", "False"),
    ),
    "late calls are served": (
        scenes.a_commit_comes_again_to_the_same_tenure,
        mutated(Leader.holder, "txn in self.ended", "False"),
    ),
    "refusals are believed": (
        scenes.a_commit_loses_its_answer_and_then_its_locks,
        mutated(CommitProcess._ask_for_record, "await self._ask_anchor(", "Decided(None) or ("),
    ),
    "no record of aborts": (
        scenes.a_decision_comes_after_its_intents_were_dropped,
        mutated(commits.inquire, "outcome = await leader.ordered(AbortRecord(txn, anchor))", "return Decided(0)"),
    ),
    "the record moves": (
        scenes.a_process_dies_after_its_second_attempt,
        mutated(attempt.Attempt.__init__, "earlier.anchor", "self.parts[router.shard_of(earlier.anchor)][-1][0]"),
    ),
    "records go at once": (
        scenes.records_are_removed_beside_an_intent,
        mutated(SpentRecords.remove, "txn not in pending", "True"),
    ),
    "records do not follow their row": (
        scenes.a_split_moves_the_anchor_of_an_intent,
        patch.object(DiskFiles, "fork", _fork_without_records),
    ),
    # A split waits for no commit. It ends the tenure, and the log refuses keys of another shard.
    "a split during commits": (
        scenes.a_decision_comes_right_behind_a_split,
        mutated(Leaders.reshape, "replica.id in self.led", "False"),
        patch.object(Application, "_holds", lambda *_: True),
    ),
    "a dead process still heard": (
        scenes.a_commit_arrives_after_its_process_has_died,
        mutated(Leader._takes, "incarnation_of(call.txn) in self.oracle.members", "True"),
        mutated(Leader.stands, *NO_ROSTER),
    ),
    "waiting calls of the dead go on": (
        scenes.a_commit_waits_for_its_timestamp_while_its_process_dies,
        mutated(Leader.stands, *NO_ROSTER),
    ),
}
"""The scene and the changes of each. Those of DDL, newcomers and advisory locks are beside their subjects' scenes."""


@pytest.mark.parametrize("scene", list(dict.fromkeys(scene for scene, *_ in MUTANTS.values())))
@pytest.mark.quick
def test_clients_see_nothing_wrong(scene: scenes.Scene) -> None:
    scenes.play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    scenes.assert_fails(*MUTANTS[name])


@pytest.mark.parametrize(
    "scene",
    [
        scenes.a_lost_lock_lets_in_a_duplicate,
        scenes.a_lost_lock_lets_in_a_deferred_duplicate,
        scenes.a_commit_finds_a_shard_without_a_leader,
        scenes.a_commit_of_unknown_outcome_was_never_received,
    ],
)
@pytest.mark.quick
def test_an_error_tells_the_client_what_to_do(scene: scenes.Scene) -> None:
    scenes.play(scene)
