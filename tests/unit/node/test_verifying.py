"""`cluster verify`: replicas are compared at one entry under load, and a damaged one is found wherever it is."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller import digests
from shardforge.node.controller.consistency_check import TAKE, VERIFY, WATCH, Watch, fill_log
from shardforge.raft.confchange import Change, ChangeKind, ConfChange
from shardforge.rpc.calls import Method, pack, unpack
from shardforge.shard.replica.replica import Replica
from shardforge.sql.bulk import choice
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.storage import mvcc
from tests.inprocess import run, session_of
from tests.three_nodes import Three, until


async def ask(three: Three, to: int, method: Method[Any, Any], body: object) -> bytes:
    network = three.fabric.nodes[NodeId(to % 3 + 1)]
    return await network.call(NodeId(to), method.name, pack(body), 20)


async def verified(three: Three, shard: int, *, asked: int = 1) -> dict[str, Any]:
    async with asyncio.timeout(10):
        while True:
            try:
                return unpack(await ask(three, asked, VERIFY, shard), dict[str, Any])
            except ConsensusError as error:  # a leader changed: on a busy machine at any time
                if "Try again" not in error.hint:
                    raise
                await asyncio.sleep(0.01)


def replica_of(three: Three, node: int, shard: int) -> Replica:
    host = three.nodes[node].host
    assert host is not None
    replica = host.find(ShardId(shard))
    assert replica is not None
    return replica


async def test_replicas_may_differ_in_their_notes_of_changes(three: Three):
    """Followers apply several entries in one batch, and a batch has one note."""
    replica_of(three, 2, 1).machine.engine.write([(mvcc.NOTES[0] + b"\x01\x00\x3f", b"\x90")])
    assert (await verified(three, 1))["equal"]


async def test_replicas_are_equal_at_one_entry_under_load(three: Three):
    session = session_of(await three.controller())
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b text)")
    over = asyncio.Event()

    async def load() -> int:
        value = 0
        while not over.is_set():
            value += 1
            await run(session, f"INSERT INTO t VALUES ({value}, repeat('x', 1000))")
        return value

    writer = asyncio.create_task(load())
    for asked in (1, 2, 3):
        for shard in range(4):
            found = await verified(three, shard, asked=asked)
            assert (found["equal"], found["complete"]) == (True, True), found
            assert [replica["node"] for replica in found["replicas"]] == [1, 2, 3]
    over.set()
    assert await writer
    total = sum([(await verified(three, shard))["replicas"][0]["bytes"] for shard in range(4)])
    assert total > 1000


@pytest.mark.parametrize(("node", "damage"), [(1, "changed"), (2, "changed"), (2, "removed"), (3, "added")])
async def test_a_damaged_replica_is_found(three: Three, node: int, damage: str):
    controller_node = await three.controller()
    session = session_of(controller_node)
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b text)")
    await run(session, "INSERT INTO t SELECT g, repeat('x', 20) FROM generate_series(1, 200) g")
    await until(lambda: not any(one.metrics()["commit_marks"] for one in three.nodes.values()))  # intents are no rows
    replica = replica_of(three, node, 1)
    await verified(three, 1)  # whoever lags has the rows now
    [(key, value), *_] = replica.machine.engine.scan(*mvcc.versions_of(b"\x00", b"\xff"))
    replica.machine.engine.write(
        [
            {
                "changed": (key, value[:-1] + b"?"),
                "removed": (key, None),
                "added": (key + b"\x01", b""),
            }[damage]
        ]
    )
    found = await verified(three, 1)
    assert not found["equal"]
    assert found["complete"]
    assert [one["node"] for one in found["replicas"] if one["differs"]] == [node]
    assert (await verified(three, 2))["equal"]


async def test_a_shard_that_is_led_on_another_node_is_compared_by_its_leader(three: Three):
    controller_node = await three.controller()
    controller, other = controller_node.controller, NodeId(controller_node.id % 3 + 1)
    assert controller is not None

    def handed_over() -> bool:
        for node in three.nodes.keys() - {other}:
            if (replica := replica_of(three, node, 1)).led_term:
                replica.group.hand_over(other)
        return any(one.state.id == 1 and one.leader == other for one in controller.shards())

    await until(handed_over)
    answers = [await verified(three, 1, asked=asked) for asked in (1, 2, 3)]
    assert controller.overview_of(ShardId(1)).leader == other
    for found in answers:
        assert (found["equal"], found["complete"]) == (True, True), found
        assert [replica["node"] for replica in found["replicas"]] == [1, 2, 3]


async def test_what_cannot_be_compared_is_told(three: Three):
    controller_node = await three.controller()
    await until(lambda: controller_node.controller is not None and controller_node.controller.map.whole)
    lost = controller_node.id % 3 + 1
    three.fabric.isolate(NodeId(lost))
    network = three.fabric.nodes[NodeId((controller_node.id + 1) % 3 + 1)]
    answer = await network.call(controller_node.id, VERIFY.name, pack(0), 20)
    found = unpack(answer, dict[str, Any])
    assert (found["equal"], found["complete"]) == (True, False)
    assert "cannot be reached" in found["replicas"][lost - 1]["error"]
    with pytest.raises(DatabaseError, match="no shard 99"):
        await network.call(controller_node.id, VERIFY.name, pack(99), 20)


async def test_a_replica_that_goes_amid_the_comparison_does_not_count(three: Three, monkeypatch):
    controller = (await three.controller()).controller
    await until(lambda: controller.map.whole)
    await verified(three, 1)
    monkeypatch.setattr(controller, "_round", lambda: asyncio.sleep(0))  # or it would add the replica again

    async def drive_after_a_removal(replica: Replica, index: int) -> None:
        if len(replica.group.members.voters) == 3:
            assert replica.group.change_members(
                ConfChange((Change(ChangeKind.REMOVE, NodeId(replica.group.lead % 3 + 1)),))
            )
            await until(lambda: len(replica.group.members.voters) == 2)
        await fill_log(replica, index)

    monkeypatch.setattr("shardforge.node.controller.consistency_check.fill_log", drive_after_a_removal)
    found = await verified(three, 1)
    assert (found["equal"], found["complete"], len(found["replicas"])) == (True, True, 2), found


async def test_a_state_is_kept_only_at_an_entry_to_come_and_taken_once(three: Three):
    controller_node = await three.controller()
    replica = replica_of(three, controller_node.id, 1)
    here, past = controller_node.id, Watch(ShardId(1), replica.machine.applied)
    with pytest.raises(DatabaseError, match="applied already"):
        await ask(three, here, WATCH, past)
    first, second = Watch(ShardId(1), past.index + 20), Watch(ShardId(1), past.index + 21)  # beyond background work
    await ask(three, here, WATCH, first)
    await ask(three, here, WATCH, second)
    async with asyncio.timeout(10):
        while replica.machine.applied < second.index:
            await asyncio.gather(*(replica_of(three, node, 1).drain() for node in three.nodes))  # any of them may lead
    with pytest.raises(DatabaseError, match="not kept"):
        await ask(three, here, TAKE, first)
    assert await ask(three, here, TAKE, second)
    with pytest.raises(DatabaseError, match="not kept"):
        await ask(three, here, TAKE, second)


async def test_a_second_comparison_leaves_the_state_to_the_first(three: Three, monkeypatch):
    is_reading, may_read, on_threads = asyncio.Event(), asyncio.Event(), digests.on_threads

    async def first_is_slow(*given):
        if not is_reading.is_set():
            is_reading.set()
            await may_read.wait()
        return await on_threads(*given)

    monkeypatch.setattr(digests, "on_threads", first_is_slow)
    first = asyncio.create_task(verified(three, 0))
    await is_reading.wait()
    await run(session_of(await three.controller()), "CREATE TABLE meanwhile ()")
    assert (await verified(three, 0))["equal"]
    may_read.set()
    found = await first
    assert found["equal"]
    assert found["complete"]


async def test_comparisons_that_begin_together_are_all_complete(three: Three):
    found = await asyncio.gather(*(verified(three, 0) for _ in range(4)))
    assert [(one["equal"], one["complete"]) for one in found] == [(True, True)] * 4


async def test_an_entry_that_does_not_come_is_told(three: Three, monkeypatch):
    monkeypatch.setattr("shardforge.node.controller.consistency_check.ARRIVE_SECONDS", 0.05)

    controller_node = await three.controller()
    far = Watch(ShardId(1), replica_of(three, controller_node.id, 1).machine.applied + 1000)
    await ask(three, controller_node.id, WATCH, far)
    with pytest.raises(ConsensusError, match="has not applied"):
        await ask(three, controller_node.id, TAKE, far)


@pytest.mark.slow
async def test_workers_digest_the_state_of_the_entry_while_writes_go_on(three: Three, monkeypatch):
    """The checkpoint is slow, so it would hold later entries if these did not wait for it."""
    session = session_of(await three.controller())
    await run(session, "CREATE TABLE t (a int PRIMARY KEY)")
    take, over = Workers.take, asyncio.Event()

    async def take_late(workers: Workers) -> Work:
        await asyncio.sleep(0.02)
        return await take(workers)

    async def load() -> None:
        value = 0
        while not over.is_set():  # a commit that succeeds ignores a cancellation
            await run(session, f"INSERT INTO t SELECT generate_series({value}, {value + 19})")
            value += 20

    monkeypatch.setattr(choice, "DIGEST_BYTES", 0)
    monkeypatch.setattr(digests, "PAUSE_SECONDS_MAX", 60.0)
    monkeypatch.setattr(Workers, "take", take_late)
    monkeypatch.setattr(digests, "on_threads", AsyncMock(side_effect=AssertionError("pairs are read in the node")))
    writer = asyncio.create_task(load())
    found = await verified(three, 1)
    over.set()
    await writer
    assert (found["equal"], found["complete"]) == (True, True), found


async def test_writes_do_not_wait_for_a_checkpoint_that_takes_long(three: Three, monkeypatch):
    session = session_of(await three.controller())
    await run(session, "CREATE TABLE t (a int PRIMARY KEY)")
    take, begun, written = Workers.take, asyncio.Event(), asyncio.Event()

    async def take_late(workers: Workers) -> Work:
        begun.set()
        await written.wait()
        return await take(workers)

    monkeypatch.setattr(choice, "DIGEST_BYTES", 0)
    monkeypatch.setattr(digests, "PAUSE_SECONDS_MAX", 0.01)
    monkeypatch.setattr(Workers, "take", take_late)
    verifying = asyncio.create_task(verified(three, 1))
    await begun.wait()
    async with asyncio.timeout(20):
        await run(session, "INSERT INTO t VALUES (1)")
    written.set()
    found = await verifying
    assert (found["equal"], found["complete"]) == (True, True), found


async def test_a_comparison_backs_off_while_its_leader_refuses_entries() -> None:
    """A leader that hands over refuses them at once."""
    replica = Mock(led_term=2, machine=Mock(applied=1), drain=Mock(side_effect=lambda: asyncio.sleep(0)))
    asyncio.get_running_loop().call_later(0.01, setattr, replica, "led_term", 0)
    with pytest.raises(ConsensusError, match="another leader"):
        await fill_log(replica, 5)
    assert replica.drain.call_count == 1
