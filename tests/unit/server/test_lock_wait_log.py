"""Long waits for locks and deadlocks are logged at the session's node, wherever the lock is."""

from __future__ import annotations

import asyncio
import logging

import asyncpg
import pytest

from tests.pairs import pair
from tests.peers import until

UPDATE = "UPDATE t SET note = 'secret' WHERE id = %d"


def logged(caplog: pytest.LogCaptureFixture, words: str) -> list[dict]:
    return [one.fields for one in caplog.records if one.name == "shardforge.locks" and words in one.getMessage()]


@pytest.mark.parametrize(
    ("statement", "shown"),
    [
        (UPDATE % 1, "UPDATE t SET note = ? WHERE id = ?"),
        ("LOCK t", "LOCK t"),
        ("SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_xact_lock(?)"),
    ],
)
async def test_a_long_wait_is_logged_once_with_its_blocker_and_again_when_it_ends(statement, shown, caplog):
    caplog.set_level(logging.INFO)
    async with pair() as both:
        holder, watched, unwatched = await both.connect_to_leader(), await both.connect(), await both.connect()
        await holder.execute("CREATE TABLE t (id int PRIMARY KEY, note text); INSERT INTO t VALUES (1)")
        await watched.execute("SET log_lock_waits = on; SET deadlock_timeout = 20")
        await unwatched.execute("SET deadlock_timeout = 1")
        await watched.execute("SELECT pg_sleep(0.15)")
        await holder.execute(f"BEGIN; {statement}")
        waits = [asyncio.create_task(one.execute(f"BEGIN; {statement}; COMMIT")) for one in (watched, unwatched)]
        await until(lambda: logged(caplog, "still waiting"))
        await holder.execute("COMMIT")
        await asyncio.gather(*waits)
        await until(lambda: logged(caplog, "no longer waits"))
        [wait] = logged(caplog, "still waiting")
        assert (wait["process"], wait["statement"]) == (watched.get_server_pid(), f"BEGIN; {shown}; COMMIT")
        assert holder.get_server_pid() in wait["blocked_by"]


async def test_a_deadlock_is_logged_with_the_statements_of_all_its_sessions(caplog):
    async with pair() as both:
        one, other = await both.connect_to_leader(), await both.connect()
        await one.execute("CREATE TABLE t (id int PRIMARY KEY, note text); INSERT INTO t VALUES (1), (2)")
        await one.execute("BEGIN; " + UPDATE % 1)
        await other.execute("BEGIN; " + UPDATE % 2)
        ends = await asyncio.gather(
            one.execute(UPDATE % 2), other.execute("DELETE FROM t WHERE id = 1"), return_exceptions=True
        )
        assert sum(isinstance(end, asyncpg.DeadlockDetectedError) for end in ends) == 1
        [deadlock] = logged(caplog, "deadlock detected")
        assert {waiter["process"]: waiter["statement"] for waiter in deadlock["waiters"]} == {
            one.get_server_pid(): "UPDATE t SET note = ? WHERE id = ?",
            other.get_server_pid(): "DELETE FROM t WHERE id = ?",
        }
