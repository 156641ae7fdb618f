"""No statement goes over all its rows in one turn. Lines of Python are counted, whatever time they take."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from shardforge.encoding.keys import prefix_end
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.feeds import change_watcher, feed
from tests.inprocess import MEMORY, failure, run, running_node, session_of
from tests.pairs import pair
from tests.peers import until
from tests.yields import loops_without_yield

pytestmark = pytest.mark.interpreted  # a compiled module has no lines

ROWS = 4_321
"""More than any portion has, and no multiple of one."""
TRIGGER = (
    "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL;END $$; "
    "CREATE TRIGGER a AFTER DELETE ON t REFERENCING OLD TABLE o EXECUTE FUNCTION f()"
)
PARENTS = "CREATE TABLE p (k int PRIMARY KEY); INSERT INTO p VALUES (0); "
CHILDREN = PARENTS + "ALTER TABLE t ADD FOREIGN KEY (k) REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE"

CASES = {
    "window": ("", "SELECT max(r) FROM (SELECT count(*) OVER (ORDER BY id GROUPS 1 PRECEDING) AS r FROM t) x"),
    "range": ("", "SELECT max(r) FROM (SELECT min(id) OVER (ORDER BY id RANGE 0 PRECEDING) AS r FROM t) x"),
    "one row with all partners": ("", "SELECT count(*) FROM (SELECT 0 AS k) a FULL JOIN t ON a.k = t.k"),
    "rows without a partner": ("", "SELECT count(*) FROM (SELECT 1 AS k) a FULL JOIN t ON a.k = t.k"),
    "NOT IN": ("", "SELECT 0 NOT IN (SELECT id FROM t)"),
    "row locks": ("", "SELECT count(*) FROM (SELECT * FROM t FOR UPDATE) x"),
    "advisory locks": ("", "SELECT count(pg_advisory_xact_lock(id)) FROM t"),
    "pg_locks": ("BEGIN; UPDATE t SET k = 1", "SELECT count(*) FROM pg_locks"),
    "keys that change": ("", "WITH u AS (UPDATE t SET id = id + 1 RETURNING id) SELECT count(*) FROM u"),
    "ON UPDATE CASCADE": (CHILDREN, "UPDATE p SET k = 1"),
    "ON DELETE CASCADE": (CHILDREN, "DELETE FROM p"),
    "triggers": (TRIGGER, "DELETE FROM t"),
    "deleted rows": ("DELETE FROM t", "SELECT * FROM t ORDER BY id LIMIT 1"),
    "own writes": ("BEGIN; UPDATE t SET k = 1", "SELECT sum(k) FROM (SELECT k FROM t ORDER BY id) x"),
    "ROLLBACK TO": ("BEGIN; SAVEPOINT a; UPDATE t SET k = 1", "ROLLBACK TO a"),
    "ROLLBACK": ("BEGIN; UPDATE t SET k = 1", "ROLLBACK"),
    "what was read": ("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT sum(k) FROM t; DELETE FROM t WHERE id = 1", "COMMIT"),
}  # fmt: skip


async def filled(node, statements=""):
    session = session_of(node)
    await run(session, "SET shardforge.columnar = off")
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, k int)")
    await run(session, f"INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g")
    for statement in filter(None, statements.split("; ")):
        await run(session, statement)
    await settled(node)
    return session


async def settled(node):
    await until(lambda: not node.metrics()["commit_marks"])


COSTLY = ("keys that change", "ON UPDATE CASCADE", "ON DELETE CASCADE")


@pytest.mark.parametrize("name", [pytest.param(n, marks=pytest.mark.slow) if n in COSTLY else n for n in CASES])
async def test_no_loop_goes_over_all_rows(node, name):
    before, statement = CASES[name]
    session = await filled(node, before)
    assert await loops_without_yield(run(session, statement), ROWS) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ["row locks", "ON DELETE CASCADE", "ROLLBACK TO", "ROLLBACK", "what was read"])
async def test_nor_does_one_between_a_node_and_the_leader(name):
    before, statement = CASES[name]
    async with pair() as nodes:
        session = await filled(nodes.other, before)
        await settled(nodes.node)
        assert await loops_without_yield(run(session, statement), ROWS) == []


async def test_a_new_leader_takes_over_a_large_transaction():
    async with running_node(replace(MEMORY, sql=replace(MEMORY.sql, transaction_stream_size=1))) as node:
        session = await filled(node, "BEGIN; UPDATE t SET k = 1")
        node.services.leaders.renew(node.services.leaders.led[1])
        assert await loops_without_yield(run(session, "COMMIT"), ROWS) == []


@pytest.mark.parametrize("remembered", [10, 2 * ROWS])
async def test_a_feed_takes_a_transaction_of_many_rows(monkeypatch, remembered):
    monkeypatch.setattr(change_watcher, "HINTS_MAX", remembered)
    async with running_node() as node:
        session = await filled(node)
        coordinator = node.instance.store.coordinator
        table = next(iter(session.catalog.tables()))
        space = IndexSpace(table, table.indexes[0])
        with closing(feed.NetChanges(await feed.Feed.open(coordinator, space, node.instance.spill))) as changes:
            await run(session, "UPDATE t SET k = 1")
            await run(session, "DELETE FROM t WHERE id = 1")
            await settled(node)
            now = coordinator.oracle.last
            assert await loops_without_yield(changes.up_to(now), ROWS) == []
            found = await changes.up_to(now)
        assert (len(found.keys), len(found.old), len(found.new)) == (ROWS, ROWS, ROWS - 1)


async def test_a_loop_without_a_yield_is_found():
    async def work():
        for number in range(ROWS):
            prefix_end(b"%d" % number)

    assert await loops_without_yield(work(), ROWS)


@pytest.mark.parametrize("changed", [1, ROWS])
async def test_a_change_at_either_end_of_what_was_read_is_noticed(node, changed):
    session = await filled(node, "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT sum(k) FROM t; INSERT INTO t VALUES (0)")
    await run(session_of(node), f"UPDATE t SET k = 1 WHERE id = {changed}")
    assert (await failure(session, "COMMIT")).sqlstate == "40001"


@pytest.mark.parametrize("order", ["ASC", "DESC"])
async def test_a_scan_sees_each_of_many_own_writes_once(node, order):
    session = await filled(node, "BEGIN; UPDATE t SET k = id; DELETE FROM t WHERE id % 1000 = 0")
    expected = sorted(((n, n) for n in range(1, ROWS + 1) if n % 1000), reverse=order == "DESC")
    assert await run(session, f"SELECT * FROM t ORDER BY id {order}") == expected


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
async def test_many_locks_are_free_when_the_transaction_has_ended(node, end):
    await filled(node, f"BEGIN; SELECT pg_advisory_xact_lock(id) FROM t FOR UPDATE; {end}")
    assert (node.metrics()["locks_held"], len(node.instance.advisory)) == (0, 0)
