"""Builds that each lack one rule of lone changes, and the scene in which a client notices it."""

from __future__ import annotations

import pytest

from shardforge.shard.leader import lone_changes, recovery
from shardforge.shard.leader.lone_changes import Batch, LoneChanges
from shardforge.shard.leader.orphans import Orphans
from shardforge.shard.leader.receipts import Receipts
from shardforge.shard.state.application import Application
from shardforge.txn.lone_change import LoneChange
from shardforge.txn.reclaim import ReclaimedLocks
from tests.sim.commit_scenes import Scene, assert_fails, play
from tests.sim.commits import lone_scenes as scenes
from tests.sim.mutation import mutated
from tests.sim.seeds import assert_noticed

NO_RECEIPT = Application._commit_each, "self.batch.append(command.receipt)", "pass"
NOT_OVER = LoneChanges.conclude, "self._leader.receipts.answers[draft.txn] = answer", "pass"
LIVING = "await self._living(incarnation, txns)"

MUTANTS = {
    "a copy is computed again": (
        scenes.a_call_is_repeated,
        mutated(Receipts.is_new, "txn not in self.answers", "True"),
    ),
    "no receipts": (scenes.an_answer_is_lost_with_its_leader, mutated(*NO_RECEIPT)),
    "a local change has no receipt": (scenes.a_local_leader_is_replaced_amid_its_entry, mutated(*NO_RECEIPT)),
    "a split leaves the receipts behind": (
        scenes.an_answer_is_lost_before_a_split,
        mutated(recovery.recover_receipts, "receipts.inherit(", "shard.replica.id > 2 or receipts.inherit("),
    ),
    "a merge leaves the receipts behind": (
        scenes.an_answer_is_lost_before_a_merge,
        mutated(Application._merge, "command.receipts", "[]"),
    ),
    "inherited receipts are overwritten": (
        scenes.the_halves_of_a_split_are_merged_again,
        mutated(Receipts.inherit, "self.spent", "self.vacant"),
    ),
    "one sender confirms for all": (scenes.one_of_two_senders_confirms, mutated(Receipts.keep, "len(made)", "1")),
    "a sender denies its open changes": (
        scenes.a_sender_waits_while_receipts_are_swept,
        mutated(ReclaimedLocks.living, " or txn in self._lone", ""),
    ),
    "age confirms": (scenes.a_sender_is_silent_while_receipts_are_swept, mutated(Orphans._confirm, LIVING, "set()")),
    "late copies commit": (
        scenes.a_copy_comes_when_its_receipt_has_gone,
        mutated(Receipts.is_new, "confirmed is None", "True"),
    ),
    "no row, and not over": (scenes.a_copy_finds_the_row_that_was_missing, mutated(*NOT_OVER)),
    "declined, and not over": (scenes.a_copy_finds_the_row_free_that_was_held, mutated(*NOT_OVER)),
    "asked for, and not over": (
        scenes.a_call_arrives_after_its_sender_has_given_up,
        mutated(lone_changes.find_receipt, "answers.setdefault(", "answers.get("),
    ),
    "table locks go with the client's answer": (
        scenes.a_call_arrives_after_its_sender_has_given_up,
        mutated(LoneChange.send, "self._shard, True", "self._shard, False"),
    ),
    "lone changes are not pending": (
        scenes.a_snapshot_begins_while_the_timestamps_travel,
        mutated(Batch.prewrite, "leader.oracle.last, keys", "leader.oracle.last, []"),
    ),
    "lone changes take no locks": (
        scenes.a_block_locks_a_row_whose_change_waits_for_its_turn,
        mutated(Batch.add, "self.leader.locks.acquire(key, self.txn, strength)", "True"),
    ),
    "dead senders commit": (
        scenes.a_change_waits_for_its_turn_while_its_sender_dies,
        mutated(Batch.stamp, "draft.sender in leader.oracle.members", "True"),
    ),
    "receipts of the dead stay": (
        scenes.a_sender_dies_without_its_answer,
        mutated(Orphans._living, "[] if node is None", "txns if node is None"),
    ),
}


@pytest.mark.parametrize("scene", list(dict.fromkeys(scene for scene, _ in MUTANTS.values())))
def test_clients_see_nothing_wrong(scene: Scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    assert_fails(*MUTANTS[name])


@pytest.mark.mutant
def test_the_counter_notices_increments_without_receipts() -> None:
    with mutated(*NO_RECEIPT):
        assert_noticed(minutes=0.1, workload="counter", faults=("split", "merge", "move"), by="which is not from")
