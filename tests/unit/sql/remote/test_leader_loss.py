"""What clients of another node are told when the leader is lost or gives way amid their work."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable
from typing import Any

import asyncpg
import pytest

from shardforge.errors import serialization_failure
from shardforge.ids import NodeId
from shardforge.server.pgwire import journal
from shardforge.server.sessions import TermEndedError
from shardforge.server.steps import GRANT, STEP
from shardforge.sql.catalog.codec import ADVISORY_RECORD
from shardforge.sql.session import claims
from tests.pairs import Pair, pair
from tests.peers import until
from tests.unit.sql.remote.test_sessions import STATEMENTS, TABLE, ready, told
from tests.wire import FLUSH, SYNC, Wire, bind, execute, message, parse, query

LOST = "ERROR 40001 the node that led the cluster was lost"
CHANGES = {"here": "UPDATE t SET v = v + 1 WHERE id = 1", "there": "UPDATE t SET v = v + 1 WHERE v < 20"}
"""The same change by a statement that runs at the client's node, and by one that runs at the leader."""


async def values(client: Any) -> list[int]:
    return [row[0] for row in await client.fetch("SELECT v FROM t ORDER BY id")]


async def runs_at_leader(both: Pair, words: str) -> None:
    instance = both.serving.sessions.instance
    assert instance is not None
    await until(lambda: any(words in session.query for session in instance.sessions.values()))


async def end_sessions_of(both: Pair) -> None:
    """The leader takes no more steps of any session, and the other node has not heard of it."""
    steps = both.serving.sessions.steps
    for node, number in list(steps._services):
        await steps.remove(node, int.from_bytes(number, "big"))


async def lose_leader_for_a_change(both: Pair, change: str) -> None:
    """The leader is lost, and somebody else changes rows before any client of the other node is back."""
    sessions, other = both.server.sessions, await both.connect_to_leader()
    leading, sessions.other_leading_node = sessions.other_leading_node, lambda: None
    await both.lose_leader()
    await other.execute(change)
    await other.close()
    sessions.other_leading_node = leading
    sessions.look_again()


# ---- transactions that go on ---------------------------------------------------------------------


@pytest.mark.parametrize("where", CHANGES)
async def test_a_transaction_goes_on_at_the_next_leader(where: str) -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN")
        for _ in range(journal.REPLAYS_MAX):
            assert await client.execute(CHANGES[where]) == "UPDATE 1"
            await both.lose_leader()
        assert await client.fetchval("SELECT v FROM t WHERE id = $1", 1) == 10 + journal.REPLAYS_MAX
        await client.execute("COMMIT")
        assert await values(client) == [10 + journal.REPLAYS_MAX, 20, 30]


async def test_a_transaction_has_its_locks_again_before_its_client_asks_for_more() -> None:
    async with pair() as both:
        client, other = await ready(both), await both.connect_to_leader()
        await client.execute("BEGIN; SELECT pg_advisory_xact_lock(7)")
        await client.execute("SELECT v FROM t WHERE id = 1 FOR UPDATE")
        await both.lose_leader()
        instance = both.serving.sessions.instance
        assert instance is not None
        await until(
            lambda: any(one.state != "active" and "FOR UPDATE" in one.query for one in instance.sessions.values())
        )
        with pytest.raises(asyncpg.LockNotAvailableError):
            await other.execute("SELECT v FROM t WHERE id = 1 FOR UPDATE NOWAIT")
        assert not await other.fetchval("SELECT pg_try_advisory_lock(7)")


async def test_a_change_that_does_not_show_its_row_follows_what_others_did_meanwhile() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN")
        await client.execute(CHANGES["here"])
        await lose_leader_for_a_change(both, "UPDATE t SET v = v + 100 WHERE id = 1")
        await client.execute("COMMIT")
        assert await values(client) == [111, 20, 30]


@pytest.mark.parametrize("where", ["VALUES (DEFAULT)", "SELECT FROM pg_class LIMIT 1"])
async def test_a_replay_has_the_same_numbers_uuids_and_time(where: str) -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute(
            "CREATE TABLE made (id serial PRIMARY KEY, u uuid DEFAULT gen_random_uuid(), at timestamptz DEFAULT now())"
        )
        insert = f"INSERT INTO made {where} RETURNING *"
        rows = await client.fetch(insert)
        await client.execute("BEGIN")
        for _ in range(3):
            rows += await client.fetch(insert)
            await both.lose_leader()
        await client.execute("COMMIT")
        rows += await client.fetch(insert)
        assert await client.fetch("SELECT * FROM made ORDER BY id") == rows
        assert len({row["u"] for row in rows}) == 5
        assert rows[0]["at"] < rows[1]["at"] == rows[3]["at"] < rows[4]["at"]


async def test_a_sequence_that_is_set_in_a_replay_gives_no_value_twice() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("CREATE SEQUENCE s")
        await client.execute("BEGIN; SELECT setval('s', 100)")
        assert await client.fetchval("SELECT nextval('s')") == 101
        await both.lose_leader()
        assert await client.fetchval("SELECT nextval('s')") == 102


async def test_savepoints_errors_and_definitions_are_replayed() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN; ALTER TABLE t ADD w int DEFAULT 5; SAVEPOINT a")
        with pytest.raises(asyncpg.UniqueViolationError):
            await client.execute("INSERT INTO t VALUES (1, 0)")
        await both.lose_leader()
        await client.execute("ROLLBACK TO a")
        await client.copy_records_to_table("t", records=[(4, 40, "", 6)])
        await both.lose_leader()
        await client.execute("COMMIT")
        assert await client.fetchval("SELECT sum(w) FROM t") == 21


@pytest.mark.parametrize("where", CHANGES)
@pytest.mark.parametrize("in_block", [False, True])
async def test_a_statement_that_waits_for_a_lock_waits_at_the_next_leader(where: str, in_block: bool) -> None:
    async with pair() as both:
        client, blocker = await ready(both), await both.connect_to_leader()
        await blocker.execute("BEGIN; UPDATE t SET v = 0 WHERE id = 1")
        if in_block:
            await client.execute("BEGIN")
        waiting = asyncio.ensure_future(client.execute(CHANGES[where]))
        await runs_at_leader(both, CHANGES[where])
        await both.lose_leader()
        await blocker.execute("COMMIT")
        assert await waiting == "UPDATE 1"
        assert client.is_in_transaction() == in_block
        assert await values(client) == [1, 20, 30]


async def test_a_commit_that_finds_its_session_ended_is_made_by_the_next_leader() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN; UPDATE t SET v = 0 WHERE id = 1")
        await end_sessions_of(both)
        await client.execute("COMMIT")
        assert await values(client) == [0, 20, 30]


async def test_a_step_that_a_former_leader_never_answers_is_taken_by_the_next() -> None:
    async with pair() as both:
        client, sessions, asked = await ready(both), both.server.sessions, asyncio.Event()

        def never(node: NodeId, body: bytes) -> Awaitable[bytes]:
            both.far.network.serve(STEP, both.serving.sessions.steps.take)
            asked.set()
            return asyncio.get_running_loop().create_future()

        both.far.network.serve(STEP, never)
        waiting = asyncio.ensure_future(client.execute(CHANGES["here"]))
        await asked.wait()
        leading, sessions.other_leading_node = sessions.other_leading_node, lambda: NodeId(3)
        sessions.look_again()
        sessions.other_leading_node = leading
        assert await waiting == "UPDATE 1"
        assert await values(client) == [11, 20, 30]


async def test_what_a_leader_gives_up_when_it_gives_way_is_done_by_the_next() -> None:
    async with pair() as both:
        client, blocker = await ready(both), await both.connect_to_leader()
        await blocker.execute("BEGIN; LOCK TABLE t")
        waiting = asyncio.ensure_future(client.fetchval("SELECT sum(v) FROM t"))
        sessions, instance = both.serving.sessions, both.serving.sessions.instance
        assert instance is not None
        await runs_at_leader(both, "sum")
        await sessions.end_term(TermEndedError("another node leads", "57P01"))
        sessions.serve(instance)
        assert await waiting == 60


async def test_batches_that_were_sent_together_are_each_done_once() -> None:
    async with pair() as both, await Wire.connect(both) as client:
        await ready(both)
        blocker = await both.connect_to_leader()
        await blocker.execute("BEGIN; UPDATE t SET v = v WHERE id = 2")
        for row in (1, 2, 3):
            client.send(parse(f"UPDATE t SET v = v + 1 WHERE id + 0 = {row} RETURNING v"), bind(), execute(), SYNC)
        assert await client.until(b"Z") == ["1", "2", "D 11", "C UPDATE 1", "Z I"]
        await both.lose_leader()
        await blocker.execute("COMMIT")
        assert await client.until(b"Z") == ["1", "2", "D 21", "C UPDATE 1", "Z I"]
        assert await client.until(b"Z") == ["1", "2", "D 31", "C UPDATE 1", "Z I"]
        assert await values(blocker) == [11, 21, 31]


async def test_a_commit_amid_a_batch_is_not_replayed() -> None:
    async with pair() as both, await Wire.connect(both) as client:
        other = await ready(both)
        for statement in ("BEGIN", CHANGES["here"], "COMMIT"):
            client.send(parse(statement), bind(), execute())
        client.send(FLUSH)
        assert (await client.take(9))[-1] == "C COMMIT"
        await both.lose_leader()
        assert await client.ask(SYNC) == ["Z I"]
        assert await values(other) == [11, 20, 30]


async def test_a_sync_amid_a_copy_leaves_the_session_as_it_was() -> None:
    async with pair() as both, await Wire.connect(both) as client:
        other = await ready(both)
        client.send(parse("COPY t (id, v) FROM STDIN"), bind(), execute(), SYNC)
        assert await client.take(3) == ["1", "2", "G"]
        assert await client.ask(message(b"d", b"4\t40\n"), message(b"c"), SYNC) == ["C COPY 1", "Z I"]
        await both.lose_leader()
        assert await client.ask(query("SELECT 1")) == ["T", "D 1", "C SELECT 1", "Z I"]
        assert await values(other) == [10, 20, 30, 40]


# ---- commits under way ---------------------------------------------------------------------------


@pytest.mark.parametrize("arrives", [False, True])
async def test_a_commit_by_the_leader_itself_happens_once(arrives: bool) -> None:
    async with pair() as both:
        client = await ready(both)
        lose_leader_at_the_permit(both, arrives=arrives)
        assert await client.fetchval(CHANGES["there"] + " RETURNING v + 0 * random()") == 11
        assert await values(client) == [11, 20, 30]


@pytest.mark.parametrize("arrives", [False, True])
async def test_a_commit_behind_ddl_happens_once(arrives: bool) -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute(f"BEGIN; CREATE TABLE u (); {CHANGES['here']}")
        lose_leader_at_the_permit(both, arrives=arrives)
        assert await client.execute("COMMIT") == "COMMIT"
        assert not client.is_in_transaction()
        assert await values(client) == [11, 20, 30]


async def test_a_script_of_which_a_part_is_committed_has_an_unknown_outcome() -> None:
    async with pair() as both:
        client = await ready(both)
        lose_leader_at_the_permit(both, arrives=True)
        with pytest.raises(asyncpg.StatementCompletionUnknownError):
            await client.execute(f"BEGIN; {CHANGES['here']}; COMMIT; UPDATE t SET v = 0")
        assert await values(client) == [11, 20, 30]


def lose_leader_at_the_permit(both: Pair, *, arrives: bool) -> None:
    """The next permit is the last that the leader is heard of; it `arrives` there or not."""
    steps = both.serving.sessions.steps

    def grant(node: NodeId, body: bytes) -> bytes:
        both.far.network.serve(GRANT, steps.grant)
        if arrives:
            steps.grant(node, body)
        for connection in list(both.serving.connections):
            asyncio.get_running_loop().call_soon(connection.abort)
        return b""

    both.far.network.serve(GRANT, grant)


async def test_a_block_behind_a_commit_in_the_same_text_is_not_replayed() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute(f"BEGIN; {CHANGES['here']}; COMMIT AND CHAIN")
        await both.lose_leader()
        with pytest.raises(asyncpg.SerializationError):
            await client.execute("SELECT 1")
        await client.execute("ROLLBACK")
        assert await values(client) == [11, 20, 30]


# ---- transactions that are lost ------------------------------------------------------------------


@pytest.mark.parametrize("following", ["COMMIT", "UPDATE t SET v = 0 WHERE id = 2"])
async def test_a_transaction_fails_when_its_client_was_told_what_is_no_more(following: str) -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN")
        value = await client.fetchval("SELECT v FROM t WHERE id = 1 FOR UPDATE")
        await client.execute("UPDATE t SET v = $1 WHERE id = 1", value + 1)
        await lose_leader_for_a_change(both, "UPDATE t SET v = v + 100 WHERE id = 1")
        with pytest.raises(asyncpg.SerializationError):
            await client.execute(following)
        if following != "COMMIT":
            await both.lose_leader()
            with pytest.raises(asyncpg.PostgresError):
                await client.execute("INSERT INTO t VALUES (9, 9)")
            await client.execute("ROLLBACK")
        assert await values(client) == [110, 20, 30]


async def test_a_replay_that_differs_commits_nothing_though_its_sync_has_come() -> None:
    async with pair() as both, await Wire.connect(both) as client:
        other = await ready(both)
        client.send(parse(CHANGES["here"] + " RETURNING v"), bind(), execute(), FLUSH)
        assert await client.take(4) == ["1", "2", "D 11", "C UPDATE 1"]
        losing = asyncio.ensure_future(lose_leader_for_a_change(both, "UPDATE t SET v = 110 WHERE id = 1"))
        await until(lambda: all(one.conversation is None for one in both.server.connections))
        client.send(SYNC)
        await losing
        assert await client.until(b"Z") == [LOST, "Z I"]
        assert await values(other) == [110, 20, 30]


async def test_a_large_transaction_is_to_be_retried() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN")
        await client.execute("UPDATE t SET s = $1 WHERE id = 1", "x" * journal.BYTES_MAX)
        await both.lose_leader()
        with pytest.raises(asyncpg.SerializationError):
            await client.execute("UPDATE t SET v = 0 WHERE id = 2")
        await client.execute("ROLLBACK")
        await client.execute(f"BEGIN; {CHANGES['here']}")
        await both.lose_leader()
        await client.execute("COMMIT")
        assert await client.fetch("SELECT v, s FROM t WHERE id = 1") == [(11, "new")]


async def test_a_statement_that_timed_out_is_not_replayed() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN; SAVEPOINT a")
        with pytest.raises(asyncio.TimeoutError):
            await client.execute("SELECT pg_sleep(3600)", timeout=0.05)
        await client.execute("ROLLBACK TO a")
        await both.lose_leader()
        with pytest.raises(asyncpg.SerializationError):
            await client.execute("SELECT 1")


@pytest.mark.parametrize("statement", ["SELECT pg_advisory_lock(1)", "CREATE TEMP TABLE mine (a int)"])
async def test_a_session_that_its_leader_has_given_up_does_not_go_on_without_what_it_had(statement: str) -> None:
    async with pair() as both:
        client, other = await ready(both), await both.connect_to_leader()
        await client.execute(statement)
        await both.lose_leader()
        await until(client.is_closed)
        await other.execute("SELECT pg_advisory_lock(1)")


async def test_locks_of_a_session_that_was_cut_off_are_freed_though_a_commit_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fail_once(*_: object) -> None:
        monkeypatch.undo()
        raise serialization_failure()

    async with pair() as both:
        client, other = await ready(both), await both.connect_to_leader()
        await client.execute("SELECT pg_advisory_lock(1)")
        monkeypatch.setattr(claims, "transact", fail_once)
        await both.lose_leader()
        await other.execute("SELECT pg_advisory_lock(1)")
        assert claims.transact is not fail_once


async def test_a_client_that_leaves_frees_its_advisory_locks_without_a_record() -> None:
    async with pair() as both:
        client, other = await ready(both), await both.connect_to_leader()
        await client.execute("SELECT pg_advisory_lock(1)")
        client.terminate()
        await other.execute("SELECT pg_advisory_lock(1)")
        assert await both.node.instance.store.coordinator.read_latest(ADVISORY_RECORD) is None


async def test_a_session_that_listens_ends_with_its_leader() -> None:
    async with pair() as both:
        client = await both.connect()
        await client.execute("LISTEN news")
        await both.lose_leader()
        await until(client.is_closed)


# ---- what a session keeps ------------------------------------------------------------------------


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("replayed", [False, True])
async def test_what_a_transaction_has_set_ends_with_it(end: str, replayed: bool) -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("CREATE ROLE guest; SET application_name = 'before'")
        await client.execute("BEGIN; SET LOCAL ROLE guest; SET application_name = 'within'")
        if not replayed:
            await client.execute("SELECT random()")
        await both.lose_leader()
        failed = isinstance(await told(client, "SELECT 1"), tuple)
        assert failed != replayed
        kept = await client.execute(end) == "COMMIT"
        assert kept == (replayed and end == "COMMIT")
        found = await client.fetchrow("SELECT current_user, current_setting('application_name')")
        assert found == ("shardforge", "within" if kept else "before")


async def test_a_setting_that_was_told_unasked_is_no_part_of_the_next_transaction() -> None:
    async with pair() as both:
        client = await ready(both)
        await client.execute("BEGIN; SET LOCAL TimeZone = 'Asia/Tokyo'")
        await client.execute("COMMIT")
        await until(lambda: client.get_settings().TimeZone == "UTC")
        await client.execute("BEGIN")
        await client.execute(CHANGES["here"])
        await both.lose_leader()
        await client.execute("COMMIT")
        assert await values(client) == [11, 20, 30]


async def test_a_client_with_a_password_goes_on_where_its_node_is_not_believed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair() as both:
        owner = await both.connect_to_leader()
        await owner.execute("CREATE ROLE ada LOGIN PASSWORD 'first'")
        monkeypatch.setattr("shardforge.server.peer.origin.trusted", lambda _: False)
        monkeypatch.setattr("shardforge.server.pgwire.startup.needs_password", lambda *_: True)
        with pytest.raises(asyncpg.InvalidPasswordError):
            await both.connect(user="ada", password="wrong")
        client = await both.connect(user="ada", password="first")
        for _ in range(2):
            await both.lose_leader()
            assert await client.fetchval("SELECT current_user") == "ada"
        await owner.execute("ALTER ROLE ada PASSWORD 'second'")
        await both.lose_leader()
        with pytest.raises(asyncpg.ConnectionDoesNotExistError):
            await client.fetchval("SELECT current_user")


async def test_statements_stay_prepared_wherever_they_were() -> None:
    async with pair() as both, await Wire.connect(both) as client:
        await client.ask(parse("SELECT 1", "here"), SYNC)
        await client.ask(query("SHOW work_mem"), parse("SELECT 2", "there"), parse("SELECT 3"), SYNC)
        await client.until(b"Z")
        await client.ask(query("BEGIN"))
        await client.ask(parse("SELECT 4"), SYNC)
        await client.ask(bind(), execute(), parse("SELECT 5"), parse("SELECT 6", "new"), SYNC)
        await both.lose_leader()
        for name, value in {"here": 1, "there": 2, "": 5, "new": 6}.items():
            assert await client.ask(bind(statement=name), execute(), SYNC) == ["2", f"D {value}", "C SELECT 1", "Z T"]


async def test_deallocate_drops_a_statement_of_the_clients_node_and_no_other() -> None:
    async with pair() as both, await Wire.connect(both) as client:
        await client.ask(parse("SELECT 1", "one"), parse("SELECT 2", "two"), SYNC)
        assert await client.ask(query("DEALLOCATE one")) == ["C DEALLOCATE", "Z I"]
        assert (await client.ask(query("DEALLOCATE one")))[0].startswith("ERROR 26000")
        await client.ask(query("SELECT 'discard' FROM pg_class LIMIT 1"))
        await both.lose_leader()
        assert await client.ask(bind(statement="two"), execute(), SYNC) == ["2", "D 2", "C SELECT 1", "Z I"]
        assert await client.ask(parse("SELECT 3", "one"), SYNC) == ["1", "Z I"]
        await client.ask(query("DISCARD ALL"))
        assert (await client.ask(bind(statement="two"), SYNC))[0].startswith("ERROR 26000")


@pytest.mark.parametrize(("seed", "replicas"), [(0, False), (1, True), (2, True)])
async def test_a_client_alone_cannot_tell_that_leaders_are_lost(seed: int, replicas: bool) -> None:
    chance = random.Random(seed)
    async with pair(replicas=replicas) as both:
        far = await both.connect()
        near = await both.connect_to_leader("postgres")
        for client in (far, near):
            await client.execute(TABLE)
        losses = 0
        for _ in range(120):
            sql = chance.choice(STATEMENTS)(chance).replace("COMMIT; BEGIN", "COMMIT")
            answer = asyncio.ensure_future(told(far, sql))
            if chance.random() < 0.2 and losses < journal.REPLAYS_MAX:
                losses += 1
                for _ in range(chance.randrange(30)):
                    await asyncio.sleep(0)
                await both.lose_leader()
            found = await answer
            if sql == "COMMIT" and isinstance(found, tuple):  # the leader has made it, and has not answered
                assert found[0] == "40003"
                found = "COMMIT"
            expected = await told(near, sql)
            failed_before = isinstance(expected, tuple) and expected[0] == "25P02"
            assert found == expected or (failed_before and found[0] == "40001"), sql
            losses *= sql not in ("COMMIT", "ROLLBACK")


async def test_a_step_that_is_answered_while_it_is_cancelled_ends_its_statement() -> None:
    async with pair() as both:
        client, blocker = await ready(both), await both.connect()
        steps = both.serving.sessions.steps

        def slowly(node: NodeId, body: bytes) -> Awaitable[bytes]:
            answer = steps.take(node, body)
            assert isinstance(answer, bytes), "the row is free"
            return asyncio.sleep(60, answer)

        await blocker.execute("BEGIN; UPDATE t SET v = 0 WHERE id = 1")
        await client.execute("BEGIN")
        waiting = asyncio.ensure_future(client.execute("UPDATE t SET v = 1 WHERE id = 1"))
        await until(lambda: any(isinstance(answer, asyncio.Future) for answer in steps._answers.values()))
        await blocker.execute("ROLLBACK")
        await waiting  # the last step that had to wait was of another form than the next
        await client.execute("SET statement_timeout = 200")
        both.far.network.serve(STEP, slowly)
        with pytest.raises(asyncpg.QueryCanceledError):
            await client.execute("UPDATE t SET v = 0 WHERE id = 2")
        both.far.network.serve(STEP, steps.take)
        await client.execute("ROLLBACK")
        assert await client.fetch("SELECT v FROM t ORDER BY id") == [(10,), (20,), (30,)]
        await blocker.close()
        await client.close()
