"""`shard move` and `shard scatter` on four nodes of one process: what they do, and what is refused by SQLSTATE."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from copy import deepcopy
from unittest.mock import AsyncMock

import msgspec
import pytest

from shardforge.cluster.leaders import Transfer
from shardforge.cluster.plan import plan_of
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node import Node
from shardforge.node.agent import CREATE
from shardforge.node.controller.loop import ClusterController
from shardforge.raft.confchange import Change, ChangeKind, ConfChange
from shardforge.storage.open_files import FileBudget
from tests.asynchronous import async_fixture
from tests.inprocess import run, session_of
from tests.refusals import fails_with
from tests.three_nodes import Three, running, until

SECONDS_MAX = 40.0


class Four(Three):
    """Four nodes, of which each shard has three."""

    count, factor = 4, 3

    async def settled(self) -> tuple[Node, ClusterController]:
        """The controller's node, once every shard has three voters. From then on only the test moves anything."""
        controller_node = await self.controller()
        await until(lambda: controller_node.controller is not None and _at_rest(controller_node.controller))
        controller = controller_node.controller
        assert controller is not None
        controller._settings = controller._settings._replace(balancing=False)
        return controller_node, controller


def _at_rest(controller: ClusterController) -> bool:
    sights = controller.shards()
    view, states = controller.view(), [one.state for one in sights]
    if controller.history.moving() or controller.history.transfers or view.ready != view.able:
        return False
    plan = plan_of(view, states, deepcopy(controller.history), controller.settings, controller.now())
    return (
        len(sights) == 4
        and not any(plan)
        and all(one.leader and not one.changing and controller.view().is_fully_placed(one.state) for one in sights)
    )


class Two(Four):
    """Two nodes, of which each shard has one."""

    count, factor = 2, 1


@async_fixture
async def four() -> AsyncIterator[Four]:
    async with running(Four()) as four, asyncio.timeout(SECONDS_MAX):
        yield four


def voters(controller: ClusterController, shard: int) -> set[int]:
    return set(controller.overview_of(ShardId(shard)).members.voters)


def homes(controller: ClusterController, shard: int) -> tuple[NodeId, NodeId]:
    """A node that votes in the shard, the controller if it does, and one that does not."""
    there = voters(controller, shard)
    leader = controller.overview_of(ShardId(shard)).leader
    source = leader if leader in there else min(there)
    return NodeId(source), NodeId(({1, 2, 3, 4} - there).pop())


async def test_a_replica_moves_with_its_data_and_is_not_moved_back(four: Four) -> None:
    controller_node, controller = await four.settled()
    session = session_of(controller_node)
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b text)")
    await run(session, "INSERT INTO t SELECT g, repeat('x', 100) FROM generate_series(1, 500) g")
    source, target = homes(controller, 1)
    other = next(node for node in four.nodes.values() if node is not controller_node)
    await other.operations.move(ShardId(1), source, target)  # of any node
    await until(lambda: voters(controller, 1) == {1, 2, 3, 4} - {source})
    assert ShardId(1) in controller.history.resting()
    session = session_of(await four.controller())
    assert await run(session, "SELECT count(*), max(a) FROM t") == [(500, 500)]
    await run(session, "INSERT INTO t SELECT g, 'y' FROM generate_series(501, 600) g")
    assert await run(session, "SELECT count(*) FROM t") == [(600,)]


async def test_sessions_go_on_while_the_only_replica_of_a_shard_moves() -> None:
    async with running(Two()) as two, asyncio.timeout(SECONDS_MAX):
        controller_node, controller = await two.settled()
        session = session_of(controller_node)
        await run(session, "CREATE TABLE t (a int PRIMARY KEY)")
        await run(session, "INSERT INTO t SELECT generate_series(1, 500)")
        held = next(shard for shard in SHARDS if voters(controller, shard) == {controller_node.id})
        other = NodeId(3 - controller_node.id)
        await controller_node.operations.move(ShardId(held), controller_node.id, other)
        assert voters(controller, held) == {other}
        await run(session, "INSERT INTO t SELECT generate_series(501, 600)")
        assert await run(session, "SELECT count(*) FROM t") == [(600,)]
        assert controller_node.controller is controller, "it served all the time"


async def test_what_cannot_be_moved_is_refused(four: Four) -> None:
    controller_node, controller = await four.settled()
    source, target = homes(controller, 1)
    operations = controller_node.operations

    async def refused(shard: int, source: int, target: int) -> str:
        with pytest.raises(DatabaseError) as caught:
            await operations.move(ShardId(shard), NodeId(source), NodeId(target))
        return caught.value.sqlstate

    assert await refused(99, source, target) == "42704"
    assert await refused(1, source, 9) == "42704"
    assert await refused(1, target, source) == "42704"
    assert await refused(1, source, next(iter(voters(controller, 1) - {source}))) == "42710"
    spare = ({1, 2, 3, 4} - voters(controller, 0)).pop()
    assert await refused(0, controller_node.id, spare) == "55000"
    moving = asyncio.create_task(operations.move(ShardId(1), source, target))
    await asyncio.sleep(0)
    assert await refused(1, source, target) == "55006"
    await moving


async def test_a_move_that_ends_otherwise_is_said_to_have(four: Four, monkeypatch: pytest.MonkeyPatch) -> None:
    controller_node, controller = await four.settled()
    shard = ShardId(1)
    _, target = homes(controller, 1)
    source = NodeId(next(iter(voters(controller, 1) - {controller_node.id})))
    monkeypatch.setattr("shardforge.cluster.plan.MOVE_SECONDS", -1.0)  # late even if its copy gets further
    with fails_with("55000"):
        await controller_node.operations.move(shard, source, target)


SHARDS = (1, 2, 3)
"""Those that hold rows."""


def spread(controller: ClusterController) -> dict[int, int]:
    """How many shards each node votes in, the emptiest node first."""
    counts = {node: sum(node in voters(controller, s) for s in SHARDS) for node in (1, 2, 3, 4)}
    return dict(sorted(counts.items(), key=lambda one: (one[1], one[0])))


async def test_scattering_moves_replicas_until_they_are_even(four: Four) -> None:
    controller_node, controller = await four.settled()
    session = session_of(controller_node)
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b text)")
    rows = "SELECT g, repeat('x', 100) FROM generate_series(1, 500) g"
    await run(session, f"INSERT INTO t {rows}")
    # Which replicas the new cluster has dropped depends on the order of its first elections.
    emptiest, second, _, fullest = counts = spread(controller)
    if counts[emptiest] != 1:
        source, target = (emptiest, second) if counts[emptiest] else (fullest, emptiest)
        shard = next(s for s in SHARDS if {source, target} & voters(controller, s) == {source})
        await controller_node.operations.move(ShardId(shard), NodeId(source), NodeId(target))
    await until(lambda: [*spread(controller).values()] == [1, 2, 3, 3])
    other = next(node for node in four.nodes.values() if node is not controller_node)
    with fails_with("42P01"):
        await other.operations.scatter("shardforge", "public", "nothing")
    moves, _ = await other.operations.scatter("shardforge", "public", "t")
    assert moves == 1
    await until(lambda: not controller.history.under_way)
    await until(lambda: [*spread(controller).values()] == [2, 2, 2, 3])
    assert await run(session_of(await four.controller()), "SELECT count(*) FROM t") == [(500,)]
    assert (await other.operations.scatter("shardforge", "public", "t"))[0] == 0, "even already"


async def test_a_series_of_transfers_to_one_node_is_one_event(four: Four, monkeypatch: pytest.MonkeyPatch) -> None:
    async def handed_over(*_: object, **__: object) -> None:
        """Every leader agrees."""

    _, controller = await four.settled()
    monkeypatch.setattr(controller.moves._leaders, "hand_over", handed_over)
    for shard in range(10, 310):
        await controller.moves._carry_out(Transfer(ShardId(shard), NodeId(1), NodeId(9)))
    told = [one.text for one in controller.events if "node 9" in one.text]
    assert told == ["node 9 will lead 300 more shards"]


async def test_nothing_is_split_or_moved_to_a_node_without_room_for_files(
    four: Four, caplog: pytest.LogCaptureFixture
) -> None:
    controller_node, controller = await four.settled()
    operations, shard = controller_node.operations, ShardId(1)
    source, target = homes(controller, 1)
    follower = max(voters(controller, 1) - {source})
    host, other = four.nodes[follower].host, four.nodes[target].host
    await until(
        lambda: (
            other.find(shard) is None
            and len(host.replicas) == sum(follower in one.nodes for one in controller.shards())
        )
    )
    host.file_budget = FileBudget(256, 10, len(host.replicas) + 1)
    other.file_budget = FileBudget(256, 10, len(other.replicas))
    await until(lambda: controller.roomless() == {target})

    async def refused(work: Awaitable[object]) -> str:
        with pytest.raises(DatabaseError) as caught:
            await work
        assert (caught.value.sqlstate, "ulimit -n" in caught.value.hint) == ("53000", True)
        return caught.value.message

    assert f"node {target} has no room" in await refused(operations.move(shard, source, target))
    empty = msgspec.structs.replace(controller.overview_of(shard).descriptor, voters=())
    await refused(controller_node.peering.calls.to(target, CREATE, [empty]))
    await operations.split(shard, empty.span.start + b"\0\2")
    await until(lambda: controller.roomless() == {target, follower})
    assert "its limit of 256 open files has room for" in caplog.text
    assert f"node {follower} has no room" in await refused(operations.split(shard, empty.span.start + b"\0\1"))
    await until(lambda: any(f"node {follower} has no room" in one.text for one in controller.events))


async def test_a_member_is_not_dropped_because_an_old_report_knows_nothing_of_it(
    four: Four, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, controller = await four.settled()
    shard = ShardId(1)
    _, target = homes(controller, 1)
    before = controller.overview_of(shard)
    assert before.leader is not None
    old = before._replace(applied=10**9)
    host = four.nodes[target].host
    assert host is not None
    await until(lambda: host.find(shard) is None)  # the round that settled it drops it last
    monkeypatch.setattr(controller, "_round", idle := AsyncMock())
    await until(lambda: idle.called)  # a round under way would take the new replica for a spare one
    await controller._keeper._create(before.descriptor, target)
    learns = ConfChange((Change(ChangeKind.ADD_LEARNER, target),))
    assert await controller._keeper._leaders.change(before.leader, shard, before.members, learns)
    replica = host.find(shard)
    assert replica is not None
    await until(lambda: target in replica.group.members.learners)
    await controller._keeper.remove_surplus(target, {shard}, {shard: old}, {})
    assert host.find(shard) is replica
    leaves = ConfChange((Change(ChangeKind.REMOVE, target),))
    assert not await controller._keeper._leaders.change(before.leader, shard, before.members, leaves), "outdated"
    assert await controller._keeper._leaders.change(before.leader, shard, replica.group.members, leaves)
    async with asyncio.timeout(10):
        while host.find(shard) is not None:  # as rounds would do it
            await controller._keeper.remove_surplus(target, {shard}, {shard: old}, {})
            await asyncio.sleep(0.01)


async def test_a_supervisor_that_ends_on_a_mistake_is_logged_and_begins_again(
    four: Four, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def broken() -> None:
        raise RuntimeError("a mistake")

    controller_node, controller = await four.settled()
    monkeypatch.setattr(controller, "_round", broken)
    controller.wake()
    await until(lambda: controller_node.controller not in (None, controller))
    assert 'the job "placement" has failed' in caplog.text
    again = controller_node.controller
    assert again is not None
    await until(lambda: len(again.view().ready) == len(four.nodes))


async def test_a_supervisor_that_fails_while_it_is_ended_does_not_begin_again(
    four: Four, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller_node, controller = await four.settled()
    reached = asyncio.Event()

    async def failing() -> None:
        reached.set()
        try:
            await asyncio.Event().wait()
        finally:
            raise RuntimeError("a mistake")

    monkeypatch.setattr(controller, "_round", failing)
    controller.wake()
    await reached.wait()
    async with asyncio.timeout(10):
        await controller_node.stop()
