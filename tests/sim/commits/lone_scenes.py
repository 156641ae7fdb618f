"""Scenes of lone changes, on the stage of `commit_scenes`. A split of shard 1 parts the rows `a2` and `a`."""

from __future__ import annotations

import asyncio

from shardforge.shard.calls.lone_changes import ChangeRow, FindReceipt
from shardforge.shard.leader.reclaim import LIVING
from shardforge.sim.run import leftovers
from tests.sim.commit_scenes import CLIENT, SNAPSHOT, Stage, moment, read
from tests.sim.scenes import Held, SceneClient, until

ADD = "UPDATE t SET n = n + $1::int WHERE id = $2::int RETURNING n"
SWEPT_SECONDS = 8


async def warm_up(client: SceneClient, *rows: int) -> None:
    """Let the rows' leaders learn the plan."""
    for row in 3 * rows:
        await client.rows(ADD, 0, row)
        await asyncio.sleep(0.02)


async def begin(s: Stage, held: Held, row: int) -> asyncio.Task[list[tuple[int]]]:
    """Let the client add 1 to a row, until a message is held back."""
    change = asyncio.create_task(s.client.rows(ADD, 1, row))
    await held.caught()
    return change


async def unanswered(s: Stage, row: int) -> asyncio.Task[list[tuple[int]]]:
    """The change is committed, and no answer of its leader reaches the client."""
    await warm_up(s.client, row)
    return await begin(s, s.hold(ChangeRow, answers=True, count=None), row)


async def merge(s: Stage) -> None:
    await s.cluster[1].begin(s.cluster[1].controller.merging.merge(1))


async def expect_once(s: Stage, change: asyncio.Task[list[tuple[int]]], row: int) -> None:
    assert await change == [(1,)]
    await s.expect(1, row)


# ---- lost answers (R5) -------------------------------------------------------------------------------


async def a_call_is_repeated(s: Stage) -> None:
    await warm_up(s.client, s.a)
    answer = s.hold(ChangeRow, answers=True)
    change = await begin(s, answer, s.a)
    answer.drop()
    await expect_once(s, change, s.a)


async def an_answer_is_lost_with_its_leader(s: Stage) -> None:
    change = await unanswered(s, s.a)
    await s.cluster.crash(2)
    await expect_once(s, change, s.a)


async def an_answer_is_lost_before_a_split(s: Stage) -> None:
    change = await unanswered(s, s.a)
    await s.cluster.split(1)
    await expect_once(s, change, s.a)


async def an_answer_is_lost_before_a_merge(s: Stage) -> None:
    change = await unanswered(s, s.b)
    await merge(s)
    await expect_once(s, change, s.b)


async def the_halves_of_a_split_are_merged_again(s: Stage) -> None:
    """The left half has spent its copy of a receipt, and the right half still has its own."""
    await warm_up(s.client, s.a2)
    await s.cluster.split(1)
    receipts = s.cluster[2].services.leaders.led[1].receipts
    await until(lambda: receipts.answers)
    for txn in list(receipts.answers):
        receipts.confirm(txn)
    change = await begin(s, s.hold(ChangeRow, answers=True), s.a2)
    await merge(s)
    await expect_once(s, change, s.a2)


async def a_local_leader_is_replaced_amid_its_entry(s: Stage) -> None:
    local = await s.cluster.session(2)
    acknowledgements = s.cluster.hold("raft", to=2, count=None)
    change = asyncio.create_task(local.rows(ADD, 1, s.a))
    await until(lambda: s.cluster.leader_of(1) not in (0, 2))
    acknowledgements.drop()
    await expect_once(s, change, s.a)


async def one_of_two_senders_confirms(s: Stage) -> None:
    """Both wait for an earlier batch of their row, and so share the next one."""
    third = await s.cluster.session(2)
    await warm_up(s.client, s.a)
    await warm_up(s.other, s.a)
    timestamp = s.hold_timestamp(2)
    others = [asyncio.create_task(third.rows(ADD, 0, s.a))]
    await timestamp.caught()
    s.hold(ChangeRow, answers=True)
    change = asyncio.create_task(s.client.rows(ADD, 1, s.a))
    others.append(asyncio.create_task(s.other.rows(ADD, 0, s.a)))
    await moment()
    timestamp.release()
    await asyncio.gather(*others)
    await warm_up(s.other, s.a)
    await s.cluster.lead(1, 3)
    await expect_once(s, change, s.a)


async def a_sender_waits_while_receipts_are_swept(s: Stage) -> None:
    change = await unanswered(s, s.a)
    await asyncio.sleep(SWEPT_SECONDS)
    await s.cluster.lead(1, 3)
    await expect_once(s, change, s.a)


async def a_sender_is_silent_while_receipts_are_swept(s: Stage) -> None:
    s.cluster.hold(LIVING, to=CLIENT, count=None)
    await a_sender_waits_while_receipts_are_swept(s)


# ---- late copies -------------------------------------------------------------------------------------


async def overtaken(s: Stage, row: int) -> Held:
    """The client has the answer to the second copy of its call. The first one is still on its way."""
    await warm_up(s.client, row)
    first = s.hold(ChangeRow)
    change = await begin(s, first, row)
    first.time_out()
    await change
    return first


async def a_copy_comes_when_its_receipt_has_gone(s: Stage) -> None:
    first = await overtaken(s, s.a)
    await warm_up(s.client, s.a2)
    first.release()
    await moment()
    await s.expect(1, s.a)


async def a_copy_finds_the_row_that_was_missing(s: Stage) -> None:
    await s.other.run(f"DELETE FROM t WHERE id = {s.a}")
    first = await overtaken(s, s.a)
    await s.other.run(f"INSERT INTO t VALUES ({s.a})")
    first.release()
    await moment()
    await s.expect(0, s.a)


async def a_copy_finds_the_row_free_that_was_held(s: Stage) -> None:
    await warm_up(s.client, s.a)
    await s.other.run("BEGIN", f"{read(s.a)} FOR UPDATE")
    await s.client.run("SET lock_timeout = 50")
    first = s.hold(ChangeRow)
    change = await begin(s, first, s.a)
    first.time_out()
    await asyncio.wait([change])
    assert change.exception().sqlstate == "55P03"
    await s.other.run("COMMIT")
    first.release()
    await moment()
    await s.expect(0, s.a)


async def a_call_arrives_after_its_sender_has_given_up(s: Stage) -> None:
    """The client gets 40003, and its table stays locked until the leader has said that nothing will come of it."""
    await warm_up(s.client, s.a)
    calls, question = s.hold(ChangeRow, count=None), s.hold(FindReceipt)
    change = await begin(s, calls, s.a)
    await asyncio.wait([change])
    assert change.exception().sqlstate == "40003"
    lock = s.other.start("BEGIN", "LOCK t")
    await moment()
    assert not lock.done()
    question.release()
    assert await lock == "ok"
    calls.release()
    await moment()
    await s.expect(0, s.a)


# ---- readers (R1, R2) --------------------------------------------------------------------------------


async def a_snapshot_begins_while_the_timestamps_travel(s: Stage) -> None:
    await warm_up(s.client, s.a)
    timestamps = s.hold_timestamp(2, answers=True)
    change = await begin(s, timestamps, s.a)
    reader = await s.cluster.session(3)
    await reader.run(SNAPSHOT)
    first = asyncio.create_task(reader.value(read(s.a)))
    await moment()
    timestamps.release()
    await change
    await moment()
    assert await first == await reader.value(read(s.a))


async def a_block_locks_a_row_whose_change_waits_for_its_turn(s: Stage) -> None:
    lone, block = await s.cluster.session(2), await s.cluster.session(2)
    await block.run("BEGIN")
    turns = s.cluster[2].host.turns
    on_turn, turns.on_turn = turns.on_turn, lambda: None
    changes = []
    for client in (lone, block):
        changes.append(asyncio.create_task(client.rows(ADD, 1, s.a)))
        await moment()
    turns.on_turn = on_turn
    turns.want()
    await asyncio.gather(*changes)
    await block.run("COMMIT")
    await s.expect(2, s.a)


# ---- dead senders (R8) -------------------------------------------------------------------------------


async def a_change_waits_for_its_turn_while_its_sender_dies(s: Stage) -> None:
    """Whoever has the table's lock after the death must not see the table change."""
    await warm_up(s.client, s.a)
    turns = s.cluster[2].host.turns
    on_turn, turns.on_turn = turns.on_turn, lambda: None
    change = asyncio.create_task(s.client.rows(ADD, 1, s.a))
    await until(lambda: s.cluster[2].services.leaders.led[1].lone.running)
    await s.kill_client()
    await asyncio.gather(change, return_exceptions=True)
    await s.other.run("BEGIN", "LOCK t")
    await s.expect(0, s.a)
    turns.on_turn = on_turn
    turns.want()
    await moment()
    await s.expect(0, s.a)


async def a_sender_dies_without_its_answer(s: Stage) -> None:
    change = await unanswered(s, s.a)
    await s.kill_client()
    await asyncio.gather(change, return_exceptions=True)
    await asyncio.sleep(SWEPT_SECONDS)
    assert [left for left in leftovers(s.cluster.nodes) if "records" not in left] == []
    await s.expect(1, s.a)
