"""The commands around an application's statements need no coroutine, no parser, and no new scope of names."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.parse import parse as parsed
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.inprocess import failure, run, run_script, session_of
from tests.wire import SYNC, Wire, bind, execute, parse, query, with_node

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int); COMMIT; INSERT INTO t VALUES (1, 1)"
READ = "SELECT v FROM t WHERE id = 1"


def prepared(session: Session, sql: str) -> Prepared:
    found = session.prepare(sql)
    assert found is not None
    return found


def at_once(session: Session, sql: str) -> str | None:
    """The tag of a statement, or None if it would take a coroutine."""
    session.begin_statement(sql)
    outcome = session.try_run(prepared(session, sql), ())
    return outcome.tag if isinstance(outcome, Outcome) else None


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
async def test_a_block_that_only_reads_needs_no_coroutine_and_keeps_the_scope(session, end):
    await run_script(session, TABLE)
    await run(session, READ)
    names, meaning = session.names(), session.settings.meaning_version
    for sql, tag in [
        ("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY", "BEGIN"),
        ("SET TRANSACTION DEFERRABLE", "SET"),
        ("SET LOCAL statement_timeout = '5s'", "SET"),
        ("SET LOCAL app.tenant = 7", "SET"),
        ("SET LOCAL enable_seqscan = off", "SET"),
        (READ, "SELECT 1"),
        ("SAVEPOINT a", "SAVEPOINT"),
        ("RELEASE a", "RELEASE"),
    ]:
        assert at_once(session, sql) == tag, sql
    transaction, settings = session.open_transaction, session.settings
    assert (settings.isolation, settings.reads_only, settings.statement_timeout_ms) == ("repeatable read", 1, 5000)
    assert at_once(session, end) == end
    assert (settings.isolation, settings.reads_only, settings.statement_timeout_ms) == ("read committed", 0, 0)
    assert (transaction.is_open, transaction.snapshot, session.lock_owner.held) == (False, 0, {})
    for sql in ("SET default_transaction_isolation TO DEFAULT", "SET search_path TO DEFAULT"):
        assert at_once(session, sql) == "SET"
        assert session.try_finish_implicit()
    assert session.names() is names
    assert settings.meaning_version == meaning


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
async def test_the_end_of_a_block_takes_the_ordinary_way_where_that_has_more_to_do(both, end):
    session, other = session_of(both.other), session_of(both.node)
    await run_script(session, TABLE)
    for sql in (
        "LOCK TABLE t",
        f"{READ} FOR SHARE",
        "UPDATE t SET v = 2",
        "SELECT pg_advisory_xact_lock(1)",
        "DECLARE c CURSOR FOR SELECT 1",
        "NOTIFY somebody",
        "COMMENT ON TABLE t IS 'x'",
        "SET LOCAL shardforge.fast_paths_off = on",
    ):
        await run(session, "BEGIN")
        await run(session, sql)
        assert at_once(session, end) is None, sql
        assert session.in_block
        await run(session, end)
        await run_script(other, "BEGIN; LOCK TABLE t NOWAIT; COMMIT")
    await session.close()


async def test_a_command_that_warns_or_may_fail_midway_takes_the_ordinary_way(session):
    for sql in ("COMMIT", "SAVEPOINT a", "SET LOCAL app.x = 1", "SET TRANSACTION READ ONLY"):
        assert at_once(session, sql) is None, sql
    session.transaction()
    assert at_once(session, "BEGIN ISOLATION LEVEL SERIALIZABLE") is None
    assert at_once(session, "BEGIN") == "BEGIN"
    for sql in ("BEGIN", "COMMIT AND CHAIN", "SET LOCAL shardforge.commit_key = 'k'"):
        assert at_once(session, sql) is None, sql
    assert not session.notices


@pytest.mark.parametrize("first", [READ, "INSERT INTO keyless VALUES (1)"])
async def test_the_first_statement_of_a_block_fixes_its_snapshot_on_a_fast_path_too(session, other, first):
    await run_script(session, f"CREATE TABLE keyless (a int); {TABLE}")
    await run(session, first)
    await run(session, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert at_once(session, first) is not None
    await run(other, "UPDATE t SET v = 2")
    assert await run(session, READ) == [(1,)]


async def test_commands_that_differ_in_a_name_are_parsed_once_and_as_the_parser_would(session):
    forms = ("SAVEPOINT", "release savepoint", "RELEASE", "ROLLBACK TO", "Rollback To Savepoint", "CLOSE")
    for form in (*forms, "FETCH FORWARD 2000 FROM", "FETCH ALL FROM"):
        assert session.cached(f"{form} first_1") is None
        prepared(session, f"{form} first_1")
        for name in ('"s1_X2"', "Sa_Savepoint_2;", '"all"', "savepoint1", "__asyncpg_savepoint_1a__"):
            assert session.cached(f"{form} {name}").node == parsed(f"{form} {name}")[0].node
        for name in ("all", "current_user", "1a", "a1 b", "a1; SELECT 1", '""', "a1" * 32, '"a""1"'):
            assert session.cached(f"{form} {name}") is None, name
    await run_script(session, "BEGIN; DECLARE c1 CURSOR FOR SELECT 1; DECLARE c2 CURSOR FOR SELECT 2, 'b'")
    assert [len(session.cached(f"FETCH ALL FROM c{n}").columns) for n in (1, 2)] == [1, 2]
    assert (await failure(session, "FETCH ALL FROM c3")).sqlstate == "34000"


@given_by(with_node)
async def test_the_answers_on_the_wire_are_the_same_the_second_time(node: Node, *, both_ways) -> None:
    async with await Wire.connect(node) as client:
        for _ in range(2):
            for sql in (";", "", "-- ping", " /* a */ ; ;"):
                assert await client.ask(query(sql)) == ["I", "Z I"]
                assert await client.ask(parse(sql) + bind() + execute() + SYNC) == ["1", "2", "I", "Z I"]
            assert await client.ask(query("-- ping\nSELECT 1")) == ["T", "D 1", "C SELECT 1", "Z I"]
            assert await client.ask(query("BEGIN READ ONLY")) == ["C BEGIN", "Z T"]
            assert await client.ask(query("SET app.x = 'lost'")) == ["C SET", "Z T"]
            assert (await client.ask(query("SET lock_timeout = 'x'")))[-1] == "Z E"
            assert (await client.ask(query("SAVEPOINT a1")))[0].startswith("ERROR 25P02")
            assert await client.ask(query(";")) == ["I", "Z E"]
            assert await client.ask(query("COMMIT")) == ["C ROLLBACK", "Z I"]
            # A SET belongs to the implicit transaction, and ends none of its portals.
            setting = parse("SET app.x = 'lost too'") + bind() + execute()
            failing = parse("SELECT 1 / 0") + bind("p")
            answers = await client.ask(failing + setting + execute("p") + SYNC)
            assert answers[-2].startswith("ERROR 22012")
            assert await client.ask(query("SHOW app.x")) == ["T", "D ", "C SHOW", "Z I"]
