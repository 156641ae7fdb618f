"""TRUNCATE costs by what a table has stored: nothing for an empty one, and no range tombstone for a small one."""

from __future__ import annotations

import pytest

from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.purge import Purger
from shardforge.storage import mvcc
from tests.inprocess import failure, run, run_script, session_of
from tests.peers import until

TABLE = "CREATE TABLE t (id serial PRIMARY KEY, n int UNIQUE)"


def storage_of(session) -> int:
    [table] = session.catalog.tables()
    return table.storage_id


async def test_an_empty_table_stays_as_it_is_and_keeps_its_plans(node):
    session = session_of(node)
    await run_script(session, f"{TABLE}; SELECT nextval('t_id_seq')")
    prepared, [before] = session.prepare("SELECT * FROM t"), session.catalog.tables()
    await run(session, "BEGIN")
    await run(session, "TRUNCATE t")
    assert not session.context().transaction.has_written
    other = session_of(node)
    await run(other, "SET lock_timeout = 1")
    assert (await failure(other, "SELECT * FROM t")).sqlstate == "55P03"
    await run(session, "COMMIT")
    assert list(session.catalog.tables()) == [before]
    assert session.prepare("SELECT * FROM t") is prepared
    await run(session, "TRUNCATE t RESTART IDENTITY")
    assert await run(session, "SELECT nextval('t_id_seq')") == [(1,)]


@pytest.mark.parametrize(
    "earlier",
    [
        "BEGIN; INSERT INTO t VALUES (1, 1)",
        "INSERT INTO t VALUES (1, 1)",
        "BEGIN; INSERT INTO t VALUES (1, 1); COMMIT; BEGIN; DELETE FROM t; COMMIT",
        "CREATE PUBLICATION everything FOR ALL TABLES",
        "CREATE FUNCTION add() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (1); RETURN NULL; END';"
        "CREATE TRIGGER early BEFORE TRUNCATE ON t EXECUTE FUNCTION add()",
    ],
    ids=["own row", "row", "old versions", "published", "row of a trigger"],
)
async def test_any_other_table_gets_a_new_storage(node, earlier):
    session = session_of(node)
    await run(session, TABLE)
    await run_script(session, earlier)
    before = storage_of(session)
    await run(session, "TRUNCATE t")
    assert storage_of(session) != before
    assert await run(session, "SELECT * FROM t") == []


async def test_a_snapshot_loses_the_rows_that_another_transaction_has_deleted(node):
    session, other = session_of(node), session_of(node)
    await run_script(session, f"{TABLE}; INSERT INTO t VALUES (1, 1)")
    await run_script(session, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    await run(other, "DELETE FROM t")
    assert await run(session, "SELECT id FROM t") == [(1,)]
    await run(session, "TRUNCATE t")
    assert await run(session, "SELECT id FROM t") == []


@pytest.mark.parametrize(("rows", "clearings"), [(20, 0), (2001, 1)])
async def test_only_a_large_table_is_removed_by_range_tombstones(node, rows, clearings):
    session = session_of(node)
    await run_script(session, f"{TABLE}; INSERT INTO t SELECT g, g FROM generate_series(1, {rows}) g")
    await run_script(session, "TRUNCATE t; INSERT INTO t VALUES (1, 1)")
    await Purger(node.instance.catalog, node.instance.store).purge()
    machines = [replica.machine for replica in node.host.replicas]
    assert sum(machine.cleared for machine in machines) == clearings
    assert sum(len(list(machine.engine.keys(*mvcc.versions_of(b"", b"s")))) for machine in machines) == 2


async def test_the_old_rows_of_many_tables_go_in_few_entries(node):
    session, names = session_of(node), [f"t{number}" for number in range(16)]
    for name in names:
        await run_script(session, f"CREATE TABLE {name} (id int PRIMARY KEY, n int UNIQUE)")
        await run(session, f"INSERT INTO {name} VALUES (1, 1)")
    await run(session, f"TRUNCATE {', '.join(names)}")
    machines = [replica.machine for replica in node.host.replicas]
    before = sum(machine.applied for machine in machines)
    await Purger(node.instance.catalog, node.instance.store).purge()
    assert sum(machine.applied for machine in machines) - before < len(names)
    assert not any(list(machine.engine.keys(*mvcc.versions_of(b"", b"s"))) for machine in machines)


@pytest.mark.parametrize("sharding", ["hash", "range"])
async def test_an_entry_that_has_lost_its_row_goes_too(node, sharding):
    session = session_of(node)
    await run_script(session, f"{TABLE} WITH (sharding = '{sharding}'); INSERT INTO t VALUES (1, 1)")
    [table] = session.catalog.tables()
    await until(lambda: not node.metrics()["commit_marks"])
    for replica in node.host.replicas:
        for span in IndexSpace(table, table.indexes[0]).whole():
            engine = replica.machine.engine
            engine.write([(key, None) for key in engine.keys(*mvcc.versions_of(*span))])
    await run(session, "TRUNCATE t")
    assert await run(session, "INSERT INTO t VALUES (2, 1) RETURNING n") == [(1,)]
