"""A cluster is upgraded node by node, and its version rises when no node can go back any more."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from copy import deepcopy
from itertools import product
from unittest.mock import patch

import pytest

from shardforge.errors import QueryError
from shardforge.node.agent import REPORT
from shardforge.node.controller.version import VersionRaiser
from shardforge.node.reports import Poll
from shardforge.rpc.calls import NOTHING, unpack
from shardforge.rpc.processes import ProcessCalls
from shardforge.rpc.questions import Question
from shardforge.shard.calls.locks import LockClaims
from shardforge.shard.client.client import ask_all
from shardforge.shard.state.descriptor import META_START
from shardforge.sim import upgrade
from shardforge.sim.network import Parcel
from shardforge.sim.run import simulate
from shardforge.sim.upgrade import Upgrade, install
from shardforge.sql.session.instance import Instance
from shardforge.versions import NEWEST, OLDEST, VersionState
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until

ROUNDS_SECONDS = 2.0
"""The controller would have raised the version within so long."""
SLOW = [pytest.param(seed, name, marks=pytest.mark.slow) for seed, name in enumerate(("ddl", "slot", "append"), 2)]


def play_upgrade(scene: Callable[[Cluster], Awaitable[object]]) -> list[str]:
    """Play a scene whose nodes begin with the previous release; what was used too early."""
    found: list[str] = []

    async def watched(cluster: Cluster) -> None:
        watcher = Upgrade(cluster.world, cluster.nodes)
        await scene(cluster)
        found.extend(watcher.violations)

    with patch("shardforge.sim.cluster.NodeAgent", upgrade.PreviousAgent):
        run_scene(watched, shards=1, version=OLDEST)
    return found


async def upgrade_nodes(cluster: Cluster, *nodes: int) -> None:
    for node in nodes:
        assert await install(cluster[node], old=False)
        await until(lambda: all(one.serves for one in cluster.nodes))


def all_at(cluster: Cluster, version: int) -> bool:
    return all(node.version == VersionState.at(version) for node in cluster.nodes)


def proposes(parcel: Parcel) -> bool:
    return (book := unpack(parcel.body, Poll).book) is not None and book.proposed_version > 0


def tells_of_the_raise(parcel: Parcel) -> bool:
    return (book := unpack(parcel.body, Poll).book) is not None and book.cluster_version == NEWEST


async def going_back_amid_the_raise(cluster: Cluster) -> None:
    """Node 3 goes back when the proposal is on its way to it, and the others have pinned their disks."""
    await upgrade_nodes(cluster, 1, 2)
    await cluster.lead(0, 1)
    proposal = cluster.hold(REPORT, to=3, count=None, when=proposes)
    await install(cluster[3], old=False)
    await until(lambda: cluster[1].version.pinned == cluster[2].version.pinned == NEWEST)
    assert not await install(cluster[2], old=True)
    await asyncio.sleep(0.6)  # a round in which all answer, but not all have pinned
    assert await install(cluster[3], old=True)
    proposal.drop()
    await asyncio.sleep(ROUNDS_SECONDS)


def test_a_disk_from_before_the_raise_is_no_early_raise() -> None:
    async def scene(cluster: Cluster) -> None:
        await upgrade_nodes(cluster, 1, 2)
        twin = cluster[3].copy_to("copy")
        await upgrade_nodes(cluster, 3)
        await until(lambda: all_at(cluster, NEWEST))
        await cluster[3].crash()
        cluster[3].take_disk_of(twin, cluster[3].address)
        await cluster[3].forget_copy()
        assert cluster[3].version.pinned == OLDEST
        await asyncio.sleep(ROUNDS_SECONDS)

    assert not play_upgrade(scene)


def test_a_node_that_goes_back_amid_the_raise_stops_it_and_frees_the_others() -> None:
    async def scene(cluster: Cluster) -> None:
        await going_back_amid_the_raise(cluster)
        assert all_at(cluster, OLDEST)
        assert await install(cluster[2], old=True)
        await upgrade_nodes(cluster, 2, 3)
        await until(lambda: all_at(cluster, NEWEST))
        assert not await install(cluster[3], old=True)

    assert not play_upgrade(scene)


@pytest.mark.mutant
def test_a_raise_without_all_pins_is_noticed() -> None:
    with mutated(VersionRaiser.step, "all_pinned(members, stances, self._proposed_at)", "True"):
        assert "the version is raised while a node can run the previous release" in play_upgrade(
            going_back_amid_the_raise
        )


async def one(_instance: Instance, _nothing: None) -> int:
    return 1


NOVEL = Question("novel", NOTHING, int, one, NEWEST)
"""Stands for any message that the newest version brings."""


async def ask_novel(cluster: Cluster) -> list[int]:
    for node in cluster.nodes:
        NOVEL.serve(node.instance, node.store.membership)
    await cluster[1].store.membership.refresh()
    return await cluster[1].begin(NOVEL.ask_all(cluster[1].instance, None))


def test_a_new_message_waits_for_the_raise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LockClaims, "since", NEWEST)  # stands for any call to a leader that the newest version brings

    async def scene(cluster: Cluster) -> None:
        await upgrade_nodes(cluster, 1, 2)
        assert await ask_novel(cluster) == [1]
        for node, count in product(cluster.nodes, (1, 2)):  # a single call is awaited, and several have callbacks
            calls = [(node.services.client.router.shard_of(META_START), LockClaims(1, 1, []))] * count
            with pytest.raises(QueryError, match="LockClaims cannot be used until"):
                await node.begin(ask_all(calls))
        await upgrade_nodes(cluster, 3)
        await until(lambda: all_at(cluster, NEWEST))
        assert await ask_novel(cluster) == [1, 1, 1]

    assert not play_upgrade(scene)


@pytest.mark.mutant
def test_a_message_that_passes_the_gate_by_is_noticed() -> None:
    with mutated(ProcessCalls.gather, "self.are_understood(method)", "True"):
        assert play_upgrade(ask_novel) == ["method session.novel is used too early"]


@pytest.mark.mutant
def test_calls_answers_and_commands_that_the_previous_release_lacks_are_noticed() -> None:
    async def scene(cluster: Cluster) -> None:
        await cluster.restart(3)

    lacking = {"call 32", "answer 130", "command 23"}  # a process joins the roster
    known = {name: shape for name, shape in upgrade._previous_forms().items() if name not in lacking}
    with patch.object(upgrade, "_previous_forms", return_value=known):
        assert set(play_upgrade(scene)) == {f"{form} is used too early" for form in lacking}


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("column", "noticed"),
    [("b int", []), ("b int GENERATED ALWAYS AS (2 * a) VIRTUAL", ["the field Column.virtual is used too early"])],
)
def test_a_definition_that_passes_the_gate_by_is_noticed(column: str, noticed: list[str]) -> None:
    async def scene(cluster: Cluster) -> None:
        await (await cluster.session(1)).run(f"CREATE TABLE doubled (a int, {column})")

    known = deepcopy(upgrade._previous_forms())
    _, columns = known["stored Table"]["fields"]["columns"]
    del columns["fields"]["virtual"]  # as if virtual columns were new
    with patch.object(upgrade, "_previous_forms", return_value=known):
        assert play_upgrade(scene) == noticed


def test_the_setting_and_a_silent_member_hold_the_version_back() -> None:
    async def scene(cluster: Cluster) -> None:
        await upgrade_nodes(cluster, 1)
        await (await cluster.session(1)).run("ALTER SYSTEM SET cluster.hold_version = true")
        await upgrade_nodes(cluster, 2, 3)
        await asyncio.sleep(ROUNDS_SECONDS)
        assert all_at(cluster, OLDEST)
        await cluster.crash(3)
        await (await cluster.session(1)).run("ALTER SYSTEM RESET cluster.hold_version")
        await asyncio.sleep(2 * ROUNDS_SECONDS)
        assert all_at(cluster, OLDEST)
        await cluster.restart(3)
        await until(lambda: all_at(cluster, NEWEST))

    assert not play_upgrade(scene)


def test_the_next_controller_finds_a_version_that_nobody_was_told() -> None:
    async def scene(cluster: Cluster) -> None:
        await upgrade_nodes(cluster, 1, 2)
        await cluster.lead(0, 1)
        cluster.hold(REPORT, sender=1, count=None, when=tells_of_the_raise)
        await install(cluster[3], old=False)
        await until(lambda: cluster[1].version.version == NEWEST)
        assert cluster[2].version.version == cluster[3].version.version == OLDEST
        await cluster.crash(1)
        await until(lambda: cluster[2].version == cluster[3].version == VersionState.at(NEWEST))

    assert not play_upgrade(scene)


@given_by(run_scene, shards=1)
async def test_the_book_goes_only_to_a_node_that_lacks_it(cluster: Cluster) -> None:
    await asyncio.sleep(ROUNDS_SECONDS)
    polls: list[Parcel] = []
    cluster.world.watchers.append(
        lambda one: polls.append(one) if one.method == REPORT.name and not one.is_answer else None
    )
    await cluster.restart(3)
    await asyncio.sleep(ROUNDS_SECONDS)
    assert {one.to for one in polls} == {2, 3}
    assert [one.to for one in polls if unpack(one.body, Poll).book] == [3]


@pytest.mark.parametrize(("seed", "workload"), [(1, "bank"), *SLOW])
def test_the_version_rises_amid_work_and_faults(seed: int, workload: str) -> None:
    report = simulate(seed, minutes=0.15, workload=workload, faults=("crash", "partition", "weather"), upgrading=True)
    assert not report.violations
    assert report.answers["ok"]


async def privileges_on_an_extension(cluster):
    client = await cluster.session(1)
    revoke = "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC"
    await client.run("CREATE EXTENSION fuzzystrmatch", "CREATE ROLE app")
    await client.run("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO app")
    assert await client.outcome(revoke) == "55000"
    await upgrade_nodes(cluster, 1, 2, 3)
    client = await cluster.session(1)
    await until(lambda: cluster[1].instance.store.coordinator.cluster_version > OLDEST)
    await client.run(revoke, "SET ROLE app")
    assert await client.outcome("SELECT soundex('a')") == "42501"


def test_a_revoke_on_an_extension_waits_for_the_last_node():
    assert play_upgrade(privileges_on_an_extension) == []
