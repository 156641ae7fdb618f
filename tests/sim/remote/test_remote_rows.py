"""Short statements at a node that does not lead their rows: their messages, and what may happen while one travels."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.shard.calls.commits import Finish
from shardforge.shard.calls.locks import LockRow
from shardforge.shard.calls.reads import ReadKeys
from tests.sim.commit_scenes import Scene, Stage, add, moment, play
from tests.sim.scenes import Held, now

BY_KEY = "SELECT n FROM t WHERE id = $1"


async def reading(stage: Stage, *, answers: bool = True) -> tuple[Held, asyncio.Task[Any]]:
    """A read of `a` whose message is held back."""
    assert await stage.client.value(BY_KEY, stage.a) == 0
    held = stage.hold(ReadKeys, answers=answers)
    value = asyncio.create_task(stage.client.value(BY_KEY, stage.a))
    await held.caught()
    return held, value


async def refusal(value: asyncio.Task[Any]) -> str:
    began = now()
    with pytest.raises(DatabaseError) as raised:
        await value
    assert now() - began < 0.5, "it does not wait for the message"
    return raised.value.sqlstate


async def a_fetched_row_serves_one_statement(stage: Stage) -> None:
    held, value = await reading(stage)
    await stage.other.run(add(stage.a))
    held.release()
    assert await value == 0
    assert await stage.client.value(BY_KEY, stage.a) == 1
    await stage.client.run("BEGIN", add(stage.a))
    assert await stage.client.value(BY_KEY, stage.a) == 2


async def a_lost_message_is_sent_again(stage: Stage) -> None:
    held, value = await reading(stage)
    held.drop()
    assert await value == 0


async def a_read_follows_its_leader(stage: Stage) -> None:
    _, value = await reading(stage)
    await stage.cluster.lead(1, 1)
    await moment()
    assert value.result() == 0


async def a_table_is_rewritten_meanwhile(stage: Stage) -> None:
    held, value = await reading(stage, answers=False)
    await stage.other.run("ALTER TABLE t ALTER n TYPE int USING n + 5")
    held.release()
    assert await value == 5


async def a_read_times_out(stage: Stage) -> None:
    await stage.client.run("SET statement_timeout = 200")
    _, value = await reading(stage)
    assert await refusal(value) == "57014"
    assert await stage.client.value(BY_KEY, stage.a) == 0


async def a_session_is_ended_amid_a_read(stage: Stage) -> None:
    pid = await stage.client.value("SELECT pg_backend_pid()")
    held, value = await reading(stage)
    await stage.other.run(f"SELECT pg_terminate_backend({pid})")
    assert await refusal(value) == "08006"
    held.release()
    await moment()


async def rows_that_are_still_intents_are_locked_by_the_batch(stage: Stage) -> None:
    finish, singly = stage.hold(Finish, count=None), []
    await stage.client.run("INSERT INTO t SELECT generate_series(1000, 2500), 0")
    stage.hold(LockRow, when=singly.append)
    upsert = "INSERT INTO t SELECT generate_series(2500, 2300, -1), 0 ON CONFLICT (id) DO UPDATE SET n = 1"
    outcome = await stage.start(finish, upsert)
    finish.release()
    assert await outcome == "ok"
    assert len(singly) == 1, "only the first row waits for the outcome of the commit"
    assert await stage.other.value("SELECT sum(n) FROM t") == 201


async def a_loop_of_commits_is_cancelled_amid_one(stage: Stage) -> None:
    await stage.client.run("CREATE TABLE log (n int)", "INSERT INTO log VALUES (0)", "SET statement_timeout = 50")
    loop = "DO $$ BEGIN FOR i IN 1..200 LOOP INSERT INTO log VALUES (i); COMMIT; END LOOP; END $$"
    assert await stage.client.outcome(loop) == "57014"


@pytest.mark.parametrize(
    "scene",
    [
        a_fetched_row_serves_one_statement,
        a_lost_message_is_sent_again,
        a_read_follows_its_leader,
        a_table_is_rewritten_meanwhile,
        a_read_times_out,
        a_session_is_ended_amid_a_read,
        rows_that_are_still_intents_are_locked_by_the_batch,
        a_loop_of_commits_is_cancelled_amid_one,
    ],
)
def test_clients_see_nothing_wrong(scene: Scene) -> None:
    play(scene)
