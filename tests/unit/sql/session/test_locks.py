"""Who holds and awaits what: pg_locks, and the document of `cluster status --locks`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from rich.console import Console

from shardforge.cli import cluster_tables
from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.sql.types.values import Array
from tests.asynchronous import async_fixture
from tests.fixtures import session_after
from tests.inprocess import answer, failure, run, run_each, session_of
from tests.locks import begin_waiting
from tests.peers import until

LOCKS = "SELECT relation::regclass::text, pid, mode, granted FROM pg_locks WHERE locktype = 'tuple' ORDER BY 1, 4, 2"

three = session_after()


@async_fixture
async def one(node: Node) -> AsyncIterator[Session]:
    one = session_of(node)
    await run(one, "CREATE TABLE hashed (id int PRIMARY KEY)")
    await run(one, "CREATE TABLE ranged (id int PRIMARY KEY) WITH (sharding = 'range')")
    await run(one, "CREATE TABLE placed (id int PRIMARY KEY) WITH (shard_key = 'id')")
    for table in ("hashed", "ranged", "placed"):
        await run(one, f"INSERT INTO {table} VALUES (1), (2)")
    async with asyncio.timeout(10):
        yield one


@pytest.mark.parametrize("table", ["hashed", "ranged", "placed"])
async def test_pg_locks_names_rows_by_their_table(one: Session, two: Session, three: Session, table: str) -> None:
    await run(one, "BEGIN")
    await run(one, f"SELECT * FROM {table} WHERE id = 1 FOR UPDATE")
    await run(one, f"SELECT * FROM {table} WHERE id = 2 FOR SHARE")
    await run(two, "BEGIN")
    await run(two, f"SELECT * FROM {table} WHERE id = 2 FOR KEY SHARE")
    waiting = await begin_waiting(two, f"SELECT * FROM {table} WHERE id = 1 FOR NO KEY UPDATE")
    first, second = one.process_id, two.process_id
    assert sorted(await run(three, LOCKS), key=str) == sorted(
        [
            (table, first, "AccessExclusiveLock", True),
            (table, first, "RowShareLock", True),
            (table, second, "AccessShareLock", True),
            (table, second, "ExclusiveLock", False),
        ],
        key=str,
    )
    await run(one, "COMMIT")
    await waiting
    await run(two, "COMMIT")
    assert await run(three, LOCKS) == []


@pytest.mark.parametrize(
    ("held", "wanted"),
    [
        ("SELECT * FROM hashed WHERE id = 1 FOR UPDATE", "UPDATE hashed SET id = 3 WHERE id = 1"),
        ("LOCK TABLE hashed", "SELECT * FROM hashed"),
        ("SELECT pg_advisory_lock(7)", "SELECT pg_advisory_xact_lock(7)"),
    ],
)
async def test_pg_blocking_pids_tells_whom_a_session_waits_for(
    one: Session, two: Session, three: Session, held: str, wanted: str
) -> None:
    blocking = f"SELECT pg_blocking_pids({two.process_id})"
    blocked = "SELECT pg_isolation_test_session_is_blocked({}, '{{{}}}')"
    await run(one, "BEGIN")
    await run(one, held)
    assert await run(three, blocking) == [(Array(()),)]
    waiting = await begin_waiting(two, wanted)
    assert await run(three, blocking) == [(Array((one.process_id,)),)]
    assert await run(three, blocked.format(two.process_id, one.process_id)) == [(True,)]
    assert await run(three, blocked.format(two.process_id, three.process_id)) == [(False,)]
    assert await run(three, blocked.format(one.process_id, two.process_id)) == [(False,)]
    await run(one, "COMMIT")
    await run(one, "SELECT pg_advisory_unlock_all()")
    await waiting
    assert await run(three, blocking) == [(Array(()),)]


@pytest.mark.parametrize(
    ("change", "waits"),
    [
        ("UPDATE parent SET id = id, code = code, name = 'new' WHERE id = 1", False),
        ("UPDATE parent SET id = 1, code = 'one', name = 'new' WHERE code = 'one'", False),
        ("UPDATE parent SET code = 'other' WHERE id = 1", True),
        ("UPDATE parent SET id = 3 WHERE id = 1", True),
        ("DELETE FROM parent WHERE id = 1", True),
    ],
)
async def test_only_a_change_of_its_keys_waits_for_those_who_refer_to_a_row(
    one: Session, two: Session, three: Session, change: str, waits: bool
) -> None:
    await run(one, "CREATE TABLE parent (id int PRIMARY KEY, code text UNIQUE, name text)")
    await run(one, "CREATE TABLE child (parent int REFERENCES parent)")
    await run(one, "INSERT INTO parent VALUES (1, 'one', 'old')")
    await run(one, "BEGIN")
    await run(one, "INSERT INTO child VALUES (1)")
    if not waits:
        assert await run(two, change) == []
        assert await run(three, "SELECT * FROM parent") == [(1, "one", "new")]
        await run(one, "COMMIT")
        return
    waiting = await begin_waiting(two, change)
    await run(one, "ROLLBACK")
    assert await waiting == []
    assert await run(three, "SELECT count(*) FROM parent WHERE id = 1 AND code = 'one'") == [(0,)]


@pytest.mark.parametrize("undone", ["failure", "ROLLBACK TO before"])
@pytest.mark.parametrize(
    ("held", "wanted"),
    [
        ("LOCK TABLE hashed", "DELETE FROM hashed"),
        ("SELECT * FROM hashed WHERE id = 1 FOR UPDATE", "UPDATE hashed SET id = 3 WHERE id = 1"),
        ("SELECT pg_advisory_xact_lock(7)", "SELECT pg_advisory_xact_lock(7)"),
    ],
)
async def test_what_is_undone_holds_no_locks(
    one: Session, two: Session, three: Session, held: str, wanted: str, undone: str
) -> None:
    await run(one, "BEGIN")
    await run(one, "LOCK TABLE ranged IN SHARE MODE")
    await run(one, "SAVEPOINT before")
    await run(one, held)
    waiting = await begin_waiting(two, wanted)
    if undone == "failure":
        await failure(one, "SELECT 1 / 0")
    else:
        await run(one, undone)
    await waiting
    writing = await begin_waiting(three, "DELETE FROM ranged")  # that lock is older than the savepoint
    if undone == "failure":
        await run(one, "ROLLBACK TO before")
        assert not writing.done()
    await run(one, "RELEASE before")
    await failure(one, "SELECT 1 / 0")
    await writing
    await run(one, "ROLLBACK")


async def test_pg_locks_shows_who_waits_for_a_table(one: Session, two: Session, three: Session) -> None:
    await run(one, "BEGIN")
    await run(one, "SELECT * FROM hashed")
    waiting = await begin_waiting(two, "DROP TABLE hashed")
    found = await run(
        three,
        "SELECT pid, mode, granted FROM pg_locks WHERE relation = 'hashed'::regclass ORDER BY granted",
    )
    assert found == [
        (two.process_id, "AccessExclusiveLock", False),
        (one.process_id, "AccessShareLock", True),
    ]
    await run(one, "COMMIT")
    await waiting


async def test_the_document_has_waiters_first_and_fits_a_terminal(node: Node, one: Session, two: Session) -> None:
    await run(one, "BEGIN")
    await run(one, "UPDATE hashed SET id = id WHERE id = 1")
    waiting = await begin_waiting(two, "UPDATE hashed SET id = id WHERE id = 1")
    found = await node.operations.locks()
    assert found["row_locks"] == 1
    assert [(lock["table"], lock["pid"], lock["granted"]) for lock in found["rows"]] == [
        ("hashed", two.process_id, False),
        ("hashed", one.process_id, True),
    ]
    assert {lock["mode"] for lock in found["tables"]} == {"row exclusive"}
    console = Console(width=100, record=True)
    for table in cluster_tables.locks(found):
        console.print(table)
    assert "hashed" in console.export_text()
    await run(one, "COMMIT")
    await waiting
    assert (await node.operations.locks())["rows"] == []


@pytest.mark.parametrize(
    "change",
    [
        "ADD FOREIGN KEY (id) REFERENCES ranged NOT VALID",
        "ADD FOREIGN KEY (id) REFERENCES ranged",
        "DISABLE TRIGGER ALL",
        "ADD FOREIGN KEY (id) REFERENCES ranged, ENABLE TRIGGER USER",
    ],
)
async def test_a_table_is_read_while_foreign_keys_and_triggers_change(
    one: Session, two: Session, three: Session, change: str
) -> None:
    await run(one, "BEGIN")
    await run(one, f"ALTER TABLE hashed {change}")
    assert await run(two, "SELECT id FROM hashed WHERE id = 1 FOR UPDATE") == [(1,)]
    writing = await begin_waiting(two, "DELETE FROM hashed WHERE id = 2")
    await run(one, "COMMIT")
    await writing
    assert await run(three, "SELECT id FROM hashed") == [(1,)]


@pytest.mark.parametrize("source", ["shown", "(SELECT * FROM hashed) s"])
async def test_rows_behind_a_view_or_subquery_are_locked_alone(one: Session, two: Session, source: str) -> None:
    await run(one, "CREATE VIEW shown AS SELECT id FROM hashed")
    await run(one, "BEGIN")
    assert await run(one, f"SELECT id FROM {source} WHERE id = 1 FOR UPDATE") == [(1,)]
    assert await run(two, "SELECT id FROM hashed FOR UPDATE SKIP LOCKED") == [(2,)]


@pytest.mark.parametrize("removal", ["DROP TABLE hashed", "ALTER TABLE hashed RENAME TO old"])
async def test_lock_table_takes_the_table_that_has_the_name_after_its_wait(
    one: Session, two: Session, removal: str
) -> None:
    for sql in ("BEGIN", removal, "ALTER TABLE ranged RENAME TO hashed"):
        await run(one, sql)
    await run(two, "BEGIN")
    waiting = await begin_waiting(two, "LOCK hashed")
    await run(one, "COMMIT")
    await waiting
    held = f"SELECT relation::regclass::text FROM pg_locks WHERE locktype = 'relation' AND pid = {two.process_id}"
    assert await run(one, held) == [("hashed",)]


async def test_lock_table_fails_for_a_table_that_was_dropped_during_its_wait(one: Session, two: Session) -> None:
    await run(one, "BEGIN")
    await run(one, "DROP TABLE hashed")
    await run(two, "BEGIN")
    waiting = await begin_waiting(two, "LOCK hashed")
    await run(one, "COMMIT")
    with pytest.raises(QueryError, match='relation "hashed" does not exist'):
        await waiting


@pytest.mark.parametrize("statement", ["TRUNCATE hashed", "LOCK hashed"])
@pytest.mark.parametrize(
    ("gain", "loss"),
    [("GRANT staff TO dev", "REVOKE staff FROM dev"), ("ALTER ROLE dev SUPERUSER", "ALTER ROLE dev NOSUPERUSER")],
)
async def test_a_command_needs_its_rights_after_the_wait_for_its_table(one, two, statement, gain, loss) -> None:
    await run_each(one, "CREATE ROLE dev", "CREATE ROLE staff", "GRANT ALL ON hashed TO staff", gain)
    await run_each(one, "BEGIN", "LOCK hashed")
    await run_each(two, "SET ROLE dev", "BEGIN")
    waiting = asyncio.create_task(answer(two, statement))
    await until(lambda: two.lock_owner.waiting_for)
    await run_each(one, loss, "COMMIT")
    assert await waiting == "42501"
