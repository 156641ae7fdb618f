"""A change feed ends when its rights do, and resumes only in its own table."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import answer, open_feeds, run, run_script, session_of
from tests.unit.sql.session.test_changefeed import Event, follow, now

SETUP = """
    CREATE ROLE dev LOGIN; CREATE ROLE staff; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO PUBLIC;
    CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE next (id int PRIMARY KEY); INSERT INTO next VALUES (7);
"""
GRANT, REVOKE = "GRANT SELECT ON t TO dev;", "REVOKE SELECT ON t FROM dev;"
SWAP = "ALTER TABLE t RENAME TO former; ALTER TABLE next RENAME TO t;"
STAFF = "GRANT SELECT ON t TO staff; GRANT staff TO dev;"
RLS = "ALTER TABLE t ENABLE ROW LEVEL SECURITY;"


def developer(node: Node) -> Session:
    return Session(node.instance, user="dev", database="shardforge")


async def rest_of(events: AsyncIterator[Event], most: int = 50) -> list:
    """The ids of the rows that a feed still shows, and the SQLSTATE that ends it, if it ends with one."""
    found: list = []
    try:
        async for event in events:
            found += [event.after["id"]] if event.after else []
            most -= 1
            assert most, f"the feed continues after {found}"
    except DatabaseError as error:
        found.append(error.sqlstate)
    return found


async def replayed(node: Node, session: Session, cursor: int, until: int = 0, table: str = "t") -> list:
    found = await rest_of(follow(session, f", CURSOR '{cursor}', UNTIL '{until or await now(node)}'", table))
    await session.rollback()
    return found


LOSSES = {
    "revoke": (GRANT, REVOKE, "42501"),
    "revoke and grant again": (GRANT, f"{REVOKE} COMMIT; INSERT INTO t VALUES (3); COMMIT; {GRANT}", "42501"),
    "only a column is left": (GRANT, f"{REVOKE} GRANT SELECT (id) ON t TO dev", "42501"),
    "membership": (STAFF, "REVOKE staff FROM dev", "42501"),
    "membership behind SET ROLE": (STAFF, "REVOKE staff FROM dev", "42501"),
    "group dropped": ("GRANT pg_read_all_data TO staff; GRANT staff TO dev", "DROP ROLE staff", "42501"),
    "role dropped": ("GRANT SELECT ON t TO PUBLIC", "DROP ROLE dev", "42501"),
    "schema": (GRANT, "REVOKE ALL ON SCHEMA public FROM PUBLIC", "42501"),
    "superuser": ("ALTER ROLE dev SUPERUSER", "ALTER ROLE dev NOSUPERUSER", "42501"),
    "bypassrls": (f"{GRANT} {RLS} ALTER ROLE dev BYPASSRLS", "ALTER ROLE dev NOBYPASSRLS", "0A000"),
    "owner's group": (
        f"{GRANT} {RLS} ALTER TABLE t OWNER TO staff; GRANT staff TO dev",
        "REVOKE staff FROM dev",
        "0A000",
    ),
    "hidden by a new table": (GRANT, "CREATE SCHEMA dev AUTHORIZATION dev; CREATE TABLE dev.t (id int)", "0A000"),
}


@pytest.mark.parametrize("name", LOSSES)
async def test_a_feed_ends_with_its_rights(node: Node, name: str) -> None:
    given, loss, sqlstate = LOSSES[name]
    root = session_of(node)
    await run_script(root, SETUP + given)
    dev = developer(node)
    await run(dev, f"SET ROLE {'staff' if 'SET ROLE' in name else 'none'}")
    events = follow(dev)
    await anext(events)
    await run_script(root, "CREATE ROLE unrelated; INSERT INTO t VALUES (1)")
    assert await anext(event.after async for event in events if event.after) == {"id": 1}
    await run_script(root, f"{loss}; INSERT INTO t VALUES (2)")
    assert await rest_of(events) == [sqlstate]
    assert not open_feeds(node.instance.store.coordinator)


async def test_a_revocation_ends_an_idle_feed_at_once(node: Node) -> None:
    root = session_of(node)
    await run_script(root, SETUP + GRANT)
    ending = asyncio.create_task(rest_of(follow(developer(node), ", RESOLVED 3600")))
    await run_script(root, "SELECT pg_sleep(0.05);" + REVOKE)
    assert await asyncio.wait_for(ending, 20) == ["42501"]


async def test_a_revocation_ends_the_initial_scan(node: Node) -> None:
    root = session_of(node)
    await run_script(root, f"{SETUP} {GRANT} INSERT INTO t SELECT generate_series(1, 3000)")
    events = follow(developer(node), ", INITIAL_SCAN")
    await anext(events)
    await run(root, REVOKE)
    *rows, end = await rest_of(events, 4000)
    assert (len(rows) < 2999, end) == (True, "42501")


@pytest.mark.parametrize(
    ("loss", "return_"),
    [
        (REVOKE, GRANT),
        (RLS, "ALTER TABLE t DISABLE ROW LEVEL SECURITY"),
        (f"{REVOKE} ALTER TABLE t OWNER TO staff", "ALTER TABLE t OWNER TO dev"),
        ("REVOKE ALL ON SCHEMA public FROM PUBLIC", "GRANT USAGE ON SCHEMA public TO dev"),
    ],
)
async def test_a_replay_does_not_cross_a_time_without_rights(node: Node, loss: str, return_: str) -> None:
    root, marks = session_of(node), []
    await run_script(root, SETUP + GRANT)
    for number, change in enumerate(("SELECT", loss, return_, "SELECT")):
        marks.append(await now(node))
        await run_script(root, f"{change}; INSERT INTO t VALUES ({number})")
    dev = developer(node)
    assert [await replayed(node, dev, mark) for mark in marks] == [["42501"], ["42501"], ["42501"], [3]]
    assert await replayed(node, dev, marks[0], until=marks[1]) == [0]
    assert await replayed(node, root, marks[0]) == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("before", "change", "table", "expected"),
    [
        ("", SWAP, "t", "0A000"),
        ("", SWAP, "former", 1),
        ("", "DROP TABLE t; ALTER TABLE next RENAME TO t", "t", "0A000"),
        ("", "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY)", "t", "0A000"),
        ("", "ALTER TABLE t RENAME TO u; COMMIT; ALTER TABLE u RENAME TO t", "t", 1),
        ("", "ALTER TABLE t SET SCHEMA s", "s.t", 1),
        ("CREATE TABLE s.t (id int)", "DROP TABLE t; ALTER TABLE s.t SET SCHEMA public", "public.t", "0A000"),
        ("CREATE TABLE s.t (id int)", "ALTER SCHEMA public RENAME TO o; ALTER SCHEMA s RENAME TO public", "t", "0A000"),
        ("CREATE TABLE s.t (id int)", "ALTER SCHEMA s RENAME TO shardforge", "t", "0A000"),
        ("CREATE TABLE s.t (id int)", "ALTER ROLE shardforge SET search_path = s; SET search_path = s", "t", "0A000"),
        ("CREATE TABLE p (id int) PARTITION BY LIST (id)", "ALTER TABLE p ATTACH PARTITION t DEFAULT", "t", 1),
        (
            "CREATE TABLE p (id int) PARTITION BY LIST (id); ALTER TABLE p ATTACH PARTITION t DEFAULT",
            f"ALTER TABLE p DETACH PARTITION t; ALTER TABLE p ATTACH PARTITION next DEFAULT; {SWAP}",
            "t",
            "0A000",
        ),
    ],
)
async def test_a_cursor_resumes_only_in_its_own_table(
    node: Node, before: str, change: str, table: str, expected
) -> None:
    root = session_of(node)
    await run_script(root, SETUP + before)
    cursor = await now(node)
    await run(root, "INSERT INTO t VALUES (1)")
    await run_script(root, change)
    assert await replayed(node, root, cursor, table=table) == [expected]


async def test_a_feed_gives_no_cursor_after_its_schema_was_renamed(node: Node) -> None:
    root = session_of(node)
    await run_script(root, SETUP)
    events = follow(session_of(node))
    await anext(events)
    await run(root, "ALTER SCHEMA public RENAME TO old")
    assert await rest_of(events, 1) == ["0A000"]


@pytest.mark.parametrize(
    ("change", "expected"),
    [(RLS, "0A000"), (SWAP, "42501"), ("DROP TABLE t", "42P01"), (f"GRANT SELECT ON next TO dev; {SWAP}", None)],
)
async def test_a_feed_that_has_waited_checks_and_locks_the_table_that_it_gets(
    node: Node, change: str, expected
) -> None:
    root = session_of(node)
    await run_script(root, SETUP + GRANT)
    await run_script(root, f"BEGIN; {change}")
    dev = developer(node)
    events = follow(dev, ", INITIAL_SCAN")
    first = asyncio.ensure_future(anext(events))
    while dev.lock_owner.waiting_for is None:
        assert not first.done()
        await asyncio.sleep(0)
    await run(root, "COMMIT")
    await asyncio.wait([first])
    if expected is not None:
        assert first.exception().sqlstate == expected
        return
    assert first.result().after == {"id": 7}
    await run(root, "SET lock_timeout = 10")
    assert [await answer(root, f"TRUNCATE {name}") for name in ("t", "former")] == ["55P03", []]
    await events.aclose()


async def test_the_last_resolved_timestamp_is_not_beyond_until(node: Node) -> None:
    root = session_of(node)
    await run_script(root, SETUP)
    cursor, until = await now(node), await now(node)
    await run(root, "INSERT INTO t VALUES (1)")
    [last] = [event async for event in follow(root, f", CURSOR '{cursor}', UNTIL '{until}'")]
    assert await replayed(node, root, last.timestamp) == [1]


async def test_a_role_follows_its_own_temporary_and_uncommitted_tables(node: Node) -> None:
    await run_script(session_of(node), f"{SETUP} GRANT CREATE ON SCHEMA s TO dev")
    dev = developer(node)
    await run(dev, "CREATE TEMPORARY TABLE own (id int)")
    cursor = await now(node)
    await run(dev, "INSERT INTO own VALUES (1)")
    assert await replayed(node, dev, cursor, table="own") == [1]
    await run_script(dev, "BEGIN; CREATE TABLE s.fresh (id int)")
    events = follow(dev, table="s.fresh")
    assert (await anext(events)).kind == "resolved"
    await events.aclose()


@pytest.mark.parametrize("change", [RLS, "ALTER TABLE t OWNER TO staff"])
async def test_changes_of_the_table_itself_wait_for_the_feed(node: Node, change: str) -> None:
    root = session_of(node)
    await run_script(root, f"{SETUP} {GRANT} SET lock_timeout = 10")
    events = follow(developer(node))
    await anext(events)
    assert await answer(root, change) == "55P03"
    await events.aclose()


@pytest.mark.parametrize("change", ["TRUNCATE t", "ALTER TABLE t ALTER id TYPE bigint", "ALTER TABLE t ADD v int"])
async def test_a_feed_refuses_a_table_that_its_own_transaction_has_changed(node: Node, change: str) -> None:
    root = session_of(node)
    await run_script(root, SETUP)
    cursor = await now(node)
    await run(root, "INSERT INTO t VALUES (1)")
    await run_script(root, f"BEGIN; {change}")
    assert await replayed(node, root, cursor) == ["0A000"]
    await run_script(root, "BEGIN; TRUNCATE next; INSERT INTO t VALUES (2)")
    assert await replayed(node, root, cursor) == [1]
