"""A disk goes back in time: its node waits for floors, or the shard is quarantined. No commit vanishes silently."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from shardforge.cluster.history import RUNS_MAX, Ballot, History, Run, merged, unsafe_ballots
from shardforge.node.admin import ACCEPT_LOSS
from shardforge.node.membership.rollbacks import RollbackWatch
from shardforge.raft import conflicts
from shardforge.raft.conflicts import ConflictError
from shardforge.raft.messages import Entry, HardState
from shardforge.raft.ready import Ready
from shardforge.shard.replica.member import GroupMember
from shardforge.sim.rollbacks import restore, would_notice
from shardforge.sim.run import simulate
from shardforge.sim.upgrade import PreviousAgent
from shardforge.versions import OLDEST
from tests.asynchronous import given_by
from tests.sim.identity.rollback_search import TABLE, Rows, attempt, outcome_of, quarantined, verdict
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


def test_histories_that_arrive_in_any_order_show_only_real_rollbacks() -> None:
    early, late = History((Run(10, 1),)), History((Run(10, 3), Run(20)))
    assert merged(early, late) == merged(late, early) == late
    restored = History((Run(10, 1), Run(30)), (Ballot(30, 1, (2, 7)),))
    for lost in (late, History((Run(10, 2),))):
        assert merged(lost, restored) == merged(restored, lost)
        assert merged(lost, restored).is_behind
        assert unsafe_ballots(lost, merged(lost, restored)) == list(restored.ballots)
    assert not unsafe_ballots(early, merged(early, restored))
    floored = merged(late, History((Run(10, 1), Run(30)), (Ballot(30, 1, (2, 7), 30),), floored=30))
    assert (floored.is_behind, unsafe_ballots(late, floored)) == (False, [])
    for began in range(40, 40 + RUNS_MAX):
        late = late.with_run(Run(began))
    assert not merged(early, late).is_behind, "the old run was dropped, and not lost"


def test_a_later_takeover_leaves_the_votes_since_the_first_floors_safe() -> None:
    missed = History((Run(10, 3), Run(20)))
    early, safe = Ballot(30, 1, (2, 7)), Ballot(50, 1, (3, 9), floored=40)
    moved = History((Run(10, 1), *map(Run, (30, 40, 50, 60))), (early, safe), floored=60)
    assert unsafe_ballots(missed, merged(missed, moved)) == [early]


async def bounce(cluster: Cluster, number: int) -> None:
    """Restart a node that may not come to serve."""
    await cluster.crash(number)
    cluster[number].start()


async def commits_that_only_node_1_keeps(cluster: Cluster, *, by_file: bool = False, seen: bool = True) -> Rows:
    """Nodes 1 and 3 commit without node 2. Then all are down, and the disk of node 3 goes back."""
    rows, node = Rows(), cluster[3]
    await (await cluster.session(1)).run(TABLE)
    await asyncio.sleep(0.1)
    await cluster.crash(2)
    snapshot = node.disk.crash()
    while seen and not would_notice(cluster[1], node, snapshot):
        await cluster.restart(3)
    for _ in range(1 if seen else 3):  # node 1 stores the commit index only with the next entry
        assert await rows.insert(cluster[1], 20)
    await cluster.crash(1)
    await cluster.crash(3)
    restore(node, snapshot, by_file=by_file)
    return rows


@given_by(run_scene, shards=1)
async def test_a_restored_copy_waits_for_the_voter_that_has_the_commits(cluster: Cluster) -> None:
    rows = await commits_that_only_node_1_keeps(cluster, by_file=True)
    cluster[2].start(), cluster[3].start()
    assert not await rows.insert(cluster[2], 5)
    cluster[1].start()
    assert await verdict(cluster, rows) == "whole"


@given_by(run_scene, shards=1)
async def test_a_peer_remembers_a_later_disk_through_a_restart_of_all_nodes(cluster: Cluster) -> None:
    rows = await commits_that_only_node_1_keeps(cluster)
    for node in cluster.nodes:
        node.start()
    await asyncio.sleep(0.2)
    await cluster.crash(1)
    await bounce(cluster, 3)
    assert not await rows.insert(cluster[2], 4), "node 3 has voted for a log without the commit"
    cluster[1].start()
    assert await verdict(cluster, rows) == "whole"
    assert not cluster[3].failures


async def the_intact_node_returns_last(cluster: Cluster, writes: int = 1, *, seen: bool = True) -> Rows:
    rows = await commits_that_only_node_1_keeps(cluster, seen=seen)
    cluster[2].start(), cluster[3].start()
    for _ in range(writes):
        assert await rows.insert(cluster[2], 20)
    cluster[1].start()
    await asyncio.sleep(1.5)
    return rows


async def is_quarantined_until_the_loss_is_accepted(cluster: Cluster) -> None:
    rows = await the_intact_node_returns_last(cluster)
    assert await verdict(cluster, rows) == "quarantined"
    assert cluster[1].host.find(1).failure, "the intact replica follows the other history"
    kept = cluster[1].host.find(1).group.last_index
    for number in (1, 2, 3):
        await bounce(cluster, number)
    await until(lambda: cluster.controller and cluster[cluster.controller].controller and cluster.leader_of(1))
    assert await attempt(cluster[2], "SELECT id FROM t") is None
    assert cluster[1].host.find(1).group.last_index == kept
    status = await cluster[2].node.operations.status()
    assert status["health"] == "unavailable"
    assert "the disk of node 3 went back in time" in str(status["shards"])
    for shard in quarantined(cluster[2]):
        await cluster[2].ask(ACCEPT_LOSS, shard)
    await until(lambda: [one.is_whole for one in cluster[1].host.replicas] == [True, True] and cluster[1].serves, 40)
    assert await rows.insert(cluster[1], 20)
    await until(lambda: not cluster[1].record.histories[1].conflicts)
    assert not any(map(quarantined, cluster.nodes))


def test_a_vote_that_has_lost_a_commit_quarantines_the_shard_until_the_loss_is_accepted() -> None:
    run_scene(is_quarantined_until_the_loss_is_accepted, shards=1)


async def keeps_its_commits_without_histories(cluster: Cluster, writes: int) -> None:
    """The cluster has the previous version, so only the check of committed entries can notice."""
    await the_intact_node_returns_last(cluster, writes, seen=False)
    assert not any(node.record.histories for node in cluster.nodes)
    assert isinstance(cluster[1].host.find(1).failure, ConflictError), "nobody has noticed"
    assert 1 in quarantined(cluster[1]), "nobody has noticed"


def at_the_previous_version(scene: Callable[[Cluster], Awaitable[None]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("shardforge.sim.cluster.NodeAgent", PreviousAgent)
        run_scene(scene, shards=1, version=OLDEST)


@pytest.mark.parametrize("writes", [1, 50], ids=["entries", "a snapshot"])
def test_a_replica_lets_no_leader_replace_its_committed_entries(writes: int) -> None:
    at_the_previous_version(partial(keeps_its_commits_without_histories, writes=writes))


def test_without_histories_a_running_leader_has_the_old_replica_rebuilt() -> None:
    async def scene(cluster: Cluster) -> None:
        rows, node = Rows(), cluster[3]
        await (await cluster.session(1)).run(TABLE)
        snapshot = node.disk.crash()
        assert await rows.insert(cluster[1], 20)
        await asyncio.sleep(0.5)
        await node.crash()
        restore(node, snapshot, by_file=False)
        node.start()
        await until(lambda: any("old copy" in failure for failure in node.failures))
        await until(lambda: sum(one.is_whole and 3 in one.group.members.voters for one in node.host.replicas) == 2)
        assert await verdict(cluster, rows) == "whole"

    at_the_previous_version(scene)


@given_by(run_scene, shards=1)
async def test_a_stored_commit_index_covers_no_entry_that_the_same_write_replaces(cluster: Cluster) -> None:
    replica = cluster[3].host.find(1)
    last, term = replica.group.last_index, replica.group.term + 1
    replica._writer.append(Ready([], [Entry(last, term, b"")], (), HardState(term, 0, last)))
    assert replica.machine.log.hard_state.commit < last, "a torn write would commit the old entry"
    await cluster.crash(3)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_rollbacks_lose_no_commit_silently(seed: int) -> None:
    outcome_of(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_rollbacks_amid_other_faults(seed: int) -> None:
    faults = ("rollback", "rollback", "crash", "partition", "pause", "split")
    report = simulate(seed, minutes=0.15, workload=("append", "bank")[seed % 2], nodes=(3, 3, 5)[seed], faults=faults)
    assert not report.violations, report


# ---- broken builds ---------------------------------------------------------------------------------


@contextmanager
def votes_are_not_checked() -> Iterator[None]:
    with mutated(RollbackWatch._judge, "if replica is not None and", "if False and"):
        yield


@contextmanager
def committed_entries_are_not_checked() -> Iterator[None]:
    with mutated(conflicts.check_entry, "if not fits:", "if False:"):
        yield


@pytest.mark.mutant
def test_a_build_without_the_check_of_committed_entries_is_noticed() -> None:
    with committed_entries_are_not_checked(), pytest.raises(AssertionError, match="nobody has noticed"):
        at_the_previous_version(partial(keeps_its_commits_without_histories, writes=50))


@pytest.mark.mutant
def test_a_build_that_installs_any_snapshot_is_noticed() -> None:
    with (
        mutated(GroupMember._fetched, "if message.term >= self.term:", "if False:"),
        pytest.raises(AssertionError, match="nobody has noticed"),
    ):
        at_the_previous_version(partial(keeps_its_commits_without_histories, writes=50))


@pytest.mark.mutant
def test_a_build_that_forgives_the_votes_of_an_old_disk_is_noticed() -> None:
    with votes_are_not_checked(), pytest.raises(AssertionError, match=r"lost silently|follows the other history"):
        run_scene(is_quarantined_until_the_loss_is_accepted, shards=1)


@pytest.mark.mutant
def test_the_search_notices_a_build_without_both_checks() -> None:
    with (
        votes_are_not_checked(),
        committed_entries_are_not_checked(),
        pytest.raises(AssertionError, match="lost silently"),
    ):
        list(map(outcome_of, range(60)))
