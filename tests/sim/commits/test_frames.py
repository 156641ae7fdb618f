"""Calls and answers as items of frames: each rule has a scene, and a broken build that the scene notices."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY
from shardforge.shard.calls.commits import Finish, OnePhaseCommit
from shardforge.shard.calls.reads import Found, ReadKeys, ScanSpans
from shardforge.shard.calls.stored import Describe, Description
from shardforge.shard.client.client import ANSWER_SECONDS, RemoteCall, Shard, ShardClient
from shardforge.shard.leader import reads
from shardforge.shard.leader.inbox import Inbox
from shardforge.shard.transport.peers import ROOM_BYTES, Peers
from shardforge.sim.network import Parcel
from tests.sim.commit_scenes import CLIENT, Scene, Stage, add, moment, play
from tests.sim.mutation import mutated
from tests.sim.scenes import boundary_of, now

LEADER = 2


def handle(s: Stage) -> Shard:
    return s.cluster[CLIENT].services.client.router.shard_of(boundary_of(s.a))


def describe(s: Stage) -> list[Description | DatabaseError]:
    """Call the leader of shard 1. The list gets the replies."""
    replies: list[Description | DatabaseError] = []
    handle(s).call(Describe(), replies.append)
    return replies


async def a_frame_with_a_commit_comes_twice(s: Stage) -> None:
    held = s.hold(OnePhaseCommit)
    commit = await s.start(held, "BEGIN", add(s.a), "COMMIT")
    held.parcels[0].deliver()
    await commit
    await s.other.run(add(s.a))
    await s.remove_records()
    held.release()
    await moment()
    await s.expect(2, s.a)


async def the_first_answer_comes_while_a_copy_is_on_its_way(s: Stage) -> None:
    answer = s.hold(OnePhaseCommit, answers=True)
    commit = await s.start(answer, "BEGIN", add(s.a), "COMMIT")
    copy = s.hold(OnePhaseCommit)
    answer.time_out()
    await copy.caught()
    answer.release()
    await s.other.run(add(s.a))
    await s.remove_records()
    copy.release()
    await commit
    await moment()
    await s.expect(2, s.a)


async def a_call_is_lost_without_a_sign(s: Stage) -> None:
    s.hold(Describe)
    replies = describe(s)
    await asyncio.sleep(ANSWER_SECONDS + 0.2)
    assert list(map(type, replies)) == [Description]


async def a_call_is_lost_with_its_connection(s: Stage) -> None:
    s.cluster.world.weather.loss = 1.0
    replies = describe(s)
    await asyncio.sleep(0.01)
    s.cluster.world.weather.loss = 0.0
    await asyncio.sleep(ANSWER_SECONDS / 2)
    assert list(map(type, replies)) == [Description]


async def the_leader_cannot_connect_to_the_caller(s: Stage) -> None:
    s.cluster.world.blocked.add((LEADER, CLIENT))
    replies = describe(s)
    await moment()
    assert list(map(type, replies)) == [Description]


async def a_lost_call_is_given_up(s: Stage) -> None:
    held, replies = s.hold(Describe, count=None), []
    awaited = handle(s).call(Describe(), replies.append)
    await held.caught()
    held.time_out()
    awaited.give_up()
    await moment()
    assert (len(held.parcels), replies) == (1, [])


async def a_large_row_is_written_and_read(s: Stage) -> None:
    await s.other.run("CREATE TABLE large (id int PRIMARY KEY, body text)")
    seen: list[Parcel] = []
    s.cluster.world.watchers.append(seen.append)
    await s.client.rows(f"INSERT INTO large VALUES ({s.a}, repeat('x', {ROOM_BYTES}))")
    assert await s.client.value(f"SELECT body FROM large WHERE id = {s.a}") == "x" * ROOM_BYTES
    assert max(len(one.answer or one.body) for one in seen if one.framed) < ROOM_BYTES
    assert sum(isinstance(one.call, ReadKeys) for one in seen if one.to == LEADER and not one.is_answer) == 1


async def a_small_page_meets_an_intent(s: Stage) -> None:
    held = s.hold(Finish, count=None)
    await s.client.run(*s.both)
    shard = s.cluster[CLIENT].services.client.router.shard_of(boundary_of(s.b))
    scan = ScanSpans([shard.descriptor.span.bounds], await s.cluster[CLIENT].services.oracle.next(), False, 10, 10)
    early = asyncio.create_task(shard.ask(scan))
    await moment()
    held.release()
    await moment()
    assert (await early).parts == (await shard.ask(scan)).parts


async def calls_keep_coming(s: Stage) -> None:
    s.cluster.world.delay = lambda: 0.0
    network = s.cluster.world.networks[s.cluster[CLIENT].address]
    await handle(s).ask(Describe())
    began = now()
    with patch.object(network, "send", wraps=network.send) as send:
        describe(s)
        for _ in range(10):
            describe(s)
            await asyncio.sleep(0)
        await handle(s).ask(Describe())
    assert (send.call_count, now()) == (1, began)


async def a_lone_call_is_answered_as_it_is_read(s: Stage) -> None:
    s.cluster.world.delay = lambda: 0.0
    await handle(s).ask(Describe())
    await handle(s).ask(Describe())
    held, network = s.hold(Describe), s.cluster.world.networks[s.cluster[LEADER].address]
    describe(s)
    for _ in range(10):  # no time passes, so no heartbeat comes between
        await asyncio.sleep(0)
    with patch.object(network, "send_back", wraps=network.send_back) as send_back:
        held.parcels[0].deliver()
    assert send_back.call_count == 1


MUTANTS = {
    "copies of frames count": (a_frame_with_a_commit_comes_twice, Peers._is_new, "return False", "pass"),
    "any copy's answer counts": (
        the_first_answer_comes_while_a_copy_is_on_its_way,
        *(ShardClient.take_answers, " and remote.framed", ""),
    ),
    "no timer": (a_call_is_lost_without_a_sign, ShardClient.tick, "remote.take(None)", "pass"),
    "only the timer": (a_call_is_lost_with_its_connection, ShardClient.retry_calls, "remote.take(None)", "pass"),
    "any link will do": (the_leader_cannot_connect_to_the_caller, Peers._takes, "self._network.is_clear(node)", "1"),
    "repeated for nobody": (a_lost_call_is_given_up, RemoteCall._send, "self._number in client.unanswered", "True"),
    "frames of any size": (a_large_row_is_written_and_read, Peers._takes, "> ROOM_BYTES", "< 0"),
    "large answers are not kept": (a_large_row_is_written_and_read, Inbox.try_answer, ", answer)", ", answer) or 1"),
    "in place past intents": (a_small_page_meets_an_intent, reads._small_page, "raise DeclinedError", "pass"),
    "lone answers wait": (a_lone_call_is_answered_as_it_is_read, Peers._on_frame, "calls) == 1", "calls) == 0"),
    "frames never wait": (calls_keep_coming, Peers._flush, "if self._stirred", "if False"),
}


@pytest.mark.parametrize("scene", list(dict.fromkeys(scene for scene, *_ in MUTANTS.values())))
def test_callers_see_nothing_wrong(scene: Scene) -> None:
    play(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    scene, *change = MUTANTS[name]
    with mutated(*change), pytest.raises(AssertionError):
        play(scene)


def test_a_handler_or_a_reply_that_fails_loses_no_other_item_of_its_frame() -> None:
    replies: list[object] = []

    async def scene(s: Stage) -> None:
        s.cluster[LEADER].services.leaders.handle(Describe.answered_by(lambda _leader, _call: 1 / 0))
        read = ReadKeys((boundary_of(s.a),), INFINITY)
        handle(s).call(Describe(), lambda error: replies.append(error.sqlstate))
        handle(s).call(read, lambda _: 1 / 0)
        handle(s).call(read, lambda found: replies.append(type(found)))
        await moment()

    with pytest.raises(RuntimeError, match="internal error"):
        play(scene)
    assert replies == ["XX000", Found]
