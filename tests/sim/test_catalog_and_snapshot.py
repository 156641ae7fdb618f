"""Rule R9, and sessions beside DROP DATABASE: each scene passes, and fails when one part is taken out."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.rpc.questions import Question
from shardforge.server import sessions
from shardforge.shard.calls.copies import AskSnapshot
from shardforge.shard.calls.reads import ReadKeys
from shardforge.sim.run import simulate
from shardforge.sql.catalog.sharing import readability
from shardforge.sql.catalog.sharing.publisher import PUBLISHED, Publisher
from shardforge.sql.catalog.sharing.remote_locks import RELEASE
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.ddl import databases
from shardforge.sql.ddl.tables import partition_changes
from shardforge.sql.execute.context import Run
from shardforge.sql.routines.calls import Routines
from shardforge.sql.session.fastpath.parked_call import ParkedCall
from shardforge.sql.session.preparing import shared_plans
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import admission
from shardforge.txn.transaction import Transaction
from tests.sim.mutation import mutated
from tests.sim.scenes import SceneClient, run_scene, until
from tests.sim.seeds import assert_noticed
from tests.sim.test_ddl import waiting

TABLES = (
    "CREATE TABLE acct (year int, balance int) PARTITION BY LIST (year)",
    "CREATE TABLE acct_0 PARTITION OF acct FOR VALUES IN (0)",
    "CREATE TABLE acct_1 (LIKE acct)",
    "INSERT INTO acct VALUES (0, 100)",
    "CREATE TYPE mood AS ENUM ('old')",
    "CREATE TABLE t (id int PRIMARY KEY, n int, m mood)",
    "INSERT INTO t VALUES (1, 0, 'old')",
    "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 0; END'",
)
MOVE = ("BEGIN", "ALTER TABLE acct ATTACH PARTITION acct_1 FOR VALUES IN (1)", "UPDATE acct SET year = 1")
ADOPT = (
    "BEGIN",
    "CREATE TABLE child () INHERITS (t)",
    "WITH old AS (DELETE FROM ONLY t RETURNING *) INSERT INTO child TABLE old",
)
RENAME = ("BEGIN", "ALTER TYPE mood RENAME VALUE 'old' TO 'new'", "UPDATE t SET n = 1")
REPLACE = ("CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'", "UPDATE t SET n = 1")
BY_INDEX = "SELECT count(*) FROM t WHERE n = 0"


async def changer_and_user(cluster):
    two, three = await cluster.session(2), await cluster.session(3)
    await two.run("BEGIN", *TABLES, "COMMIT")
    return two, three


async def commit_unannounced(cluster, changer):
    """Commit at node 2, of which node 3 is told a second later."""
    for news in (PUBLISHED, RELEASE):
        asyncio.get_running_loop().call_later(1, cluster.hold(news, to=3, count=None).release)
    return await waiting(changer.start("COMMIT"))


def begin(work):
    return waiting(asyncio.create_task(work))


async def a_row_is_read_before_the_announcement(cluster):
    two, three = await changer_and_user(cluster)
    await cluster.lead(1 if 1 in cluster.ids_in(1) else 2, 3)
    query = "SELECT n, m::text FROM t WHERE id = 1"
    assert await three.rows(query) == [(0, "old")]
    await two.run(*RENAME)
    await commit_unannounced(cluster, two)
    assert await three.rows(query) == [(1, "new")]


async def a_new_table_is_named_before_the_announcement(cluster):
    two, three = await changer_and_user(cluster)
    await two.run("BEGIN", "CREATE TABLE u ()")
    await commit_unannounced(cluster, two)
    assert await three.outcome("SELECT FROM u") == "ok"


async def ddl_commits_while_a_snapshot_is_asked_for(cluster):
    two, three = await changer_and_user(cluster)
    await two.run(*MOVE)
    await three.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
    asked = cluster.hold(AskSnapshot, sender=3)
    total = await begin(three.value("SELECT sum(balance) FROM acct"))
    await commit_unannounced(cluster, two)
    asked.release()
    assert await total == 100


async def ddl_commits_while_a_snapshot_is_on_its_way(cluster):
    two, three = await changer_and_user(cluster)
    await two.run("BEGIN", *REPLACE)
    allocated = cluster.hold(AskSnapshot, sender=3, answers=True)
    both = await begin(three.rows("SELECT n, f() FROM t"))
    await two.run("COMMIT")
    allocated.release()
    assert await both == [(1, 1)]


async def ddl_commits_while_one_row_is_asked_for(cluster):
    two, three = await changer_and_user(cluster)
    await two.run(*ADOPT)
    asked = cluster.hold(ReadKeys, sender=3)
    row = await begin(three.driver.execute_script("SELECT n FROM t WHERE id = 1"))
    await commit_unannounced(cluster, two)
    asked.release()
    assert (await row)[0] == [(0,)]


async def a_change_of_one_row_waits_for_ddl(cluster, *, in_block=False):
    two, three = await changer_and_user(cluster)
    await cluster.lead(1 if 1 in cluster.ids_in(1) else 2, 3)
    await two.run(*ADOPT)
    if in_block:
        await three.run("BEGIN")
    row = await begin(three.rows("UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n"))
    await commit_unannounced(cluster, two)
    assert await row == [(1,)]


async def a_change_in_a_block_waits_for_ddl(cluster):
    await a_change_of_one_row_waits_for_ddl(cluster, in_block=True)


async def a_row_is_locked_before_the_announcement(cluster):
    two, three = await changer_and_user(cluster)
    await two.run(*RENAME)
    change = "UPDATE t SET n = n + 1 WHERE id = $1 RETURNING n, m::text"
    await three.run("BEGIN")
    await three.rows(change, 0)  # only a statement that is planned goes on from its reply
    row = await begin(three.rows(change, 1))
    await commit_unannounced(cluster, two)
    assert await row == [(2, "new")]


async def a_key_is_checked_while_its_row_moves(cluster):
    two, three = await changer_and_user(cluster)
    await two.run("ALTER TABLE acct ADD UNIQUE (year)", "CREATE TABLE entry (year int REFERENCES acct (year))")
    await two.run(*MOVE)
    entry = await waiting(three.start("INSERT INTO entry SELECT 1 FROM pg_sleep(0.5)"))
    await two.run("COMMIT")
    assert await entry == "ok"


async def changes_wait_for_a_row_that_moves(cluster):
    two, three = await changer_and_user(cluster)
    other, reader = await cluster.session(1), await cluster.session(1)
    await two.run(*MOVE)
    await reader.run("BEGIN", "DECLARE c CURSOR FOR SELECT year FROM acct FOR UPDATE")
    updated = await begin(three.rows("UPDATE acct SET balance = 7 RETURNING year"))
    locked = await begin(other.rows("SELECT year FROM acct FOR UPDATE"))
    fetched = await waiting(reader.start("FETCH c"))
    await commit_unannounced(cluster, two)
    assert [await updated, await locked, await fetched] == [[(1,)], [(1,)], "40001"]


async def a_function_is_dropped_under_a_statement(cluster):
    two, three = await changer_and_user(cluster)
    await two.run("CREATE VIEW v AS SELECT f()")
    direct = await waiting(three.start("SELECT f() FROM (SELECT pg_sleep(1) OFFSET 0) AS late"))
    reader = await cluster.session(1)
    await reader.run("BEGIN", "DECLARE c CURSOR FOR SELECT * FROM v")
    drop = await waiting(two.start("DROP FUNCTION f CASCADE"))
    await reader.run("FETCH c", "COMMIT")
    assert [await drop, await direct] == ["ok", "ok"]


async def imported(cluster, snapshot, query=BY_INDEX):
    three = await cluster.session(3)
    await three.run("BEGIN ISOLATION LEVEL REPEATABLE READ", f"SET TRANSACTION SNAPSHOT '{snapshot}'")
    try:
        await three.run("SET LOCAL enable_seqscan = off")
        return await three.value(query)
    except DatabaseError as error:
        return error.sqlstate
    finally:
        await three.run("ROLLBACK")


async def a_snapshot_is_imported_at_a_node_that_has_restarted(cluster):
    two, _ = await changer_and_user(cluster)
    exporter = await cluster.session(1)
    await two.run(
        "CREATE TABLE kept AS SELECT 1 AS n", "CREATE INDEX ON kept (n)", "CREATE TABLE emptied AS TABLE kept"
    )
    await exporter.run("BEGIN ISOLATION LEVEL REPEATABLE READ")
    snapshot = await exporter.value("SELECT pg_export_snapshot()")
    await two.run("CREATE INDEX ON t (n)", "TRUNCATE emptied", "REINDEX TABLE CONCURRENTLY kept")
    await two.run("GRANT SELECT ON kept TO PUBLIC")
    for _ in range(2):
        assert await imported(cluster, snapshot) == 1
        assert await imported(cluster, snapshot, "SELECT count(*) FROM kept WHERE n = 1") == 1
        assert await imported(cluster, snapshot, "SELECT count(*) FROM emptied") == "40001"
        await cluster.restart(3)


async def the_past_is_read_behind_a_detach(cluster):
    two, three = await changer_and_user(cluster)
    await asyncio.sleep(5)
    await two.run("ALTER TABLE acct DETACH PARTITION acct_0")
    await three.run("SET shardforge.as_of_system_time = '-2s'")
    assert await three.outcome("SELECT FROM t") == "ok"
    assert await three.outcome("SELECT sum(balance) FROM acct") == "0A000"


async def log_in(cluster, database):
    driver = cluster[3].connect()
    try:
        await driver.log_in(database=database)
    except DatabaseError:
        return None
    return SceneClient(driver)


async def a_login_comes_while_its_database_goes(cluster):
    two = await cluster.session(2)
    for statement in ("DROP DATABASE d", "ALTER DATABASE d RENAME TO e"):
        await two.run("CREATE DATABASE d")
        counted = cluster.hold("session.of_database", to=3, answers=True)
        going = await waiting(two.start(statement))
        await counted.caught()
        login = asyncio.create_task(log_in(cluster, "d"))
        await asyncio.sleep(0.1)
        counted.release()
        assert [await going, await login] == ["ok", None]


async def a_process_with_a_session_is_slow_to_be_counted(cluster):
    two = await cluster.session(2)
    await two.run("CREATE DATABASE d")
    await log_in(cluster, "d")
    cluster.hold("session.of_database", to=3, count=4)
    assert await two.outcome("DROP DATABASE d") == "55006"


async def a_database_is_made_again_under_a_follower_read(cluster):
    two = await cluster.session(2)
    await two.run("CREATE DATABASE d")
    await asyncio.sleep(0.5)
    driver = cluster[3].connect()
    await driver.log_in(database="d", **{"shardforge.consistency_level": "eventual"})
    reader = SceneClient(driver)
    assert await reader.value("SELECT pg_is_in_recovery()")
    await two.run("DROP DATABASE d", "CREATE DATABASE d")
    await reader.outcome("SELECT 1")
    await asyncio.sleep(0.5)
    assert await reader.outcome("SELECT 1") == "3D000"


async def a_template_is_renamed_while_it_is_copied(cluster):
    one, two = await cluster.session(1), await cluster.session(2)
    await two.run("CREATE DATABASE d")
    writer = await log_in(cluster, "d")
    await writer.run("CREATE TABLE t AS SELECT 1 AS n", "BEGIN", "UPDATE t SET n = 2")
    copy = await waiting(two.start("CREATE DATABASE e TEMPLATE d"))
    rename = await waiting(one.start("ALTER DATABASE d RENAME TO f"))
    asked = cluster.hold("tables.request", sender=2, count=None)
    writer.close()
    await asyncio.sleep(1)
    asked.release()
    assert [await copy, await rename] == ["ok", "ok"]
    assert await (await log_in(cluster, "e")).value("TABLE t") == 1


async def a_new_table_is_named_at_a_process_that_was_declared_dead(cluster):
    one, three = await cluster.session(1), await cluster.session(3)
    cluster.cut(3)
    await until(lambda: 3 not in cluster[1].services.oracle.members.values())
    await one.run("CREATE TABLE late (id int)")
    assert await three.outcome("TABLE late") in ("57P01", "57P03", "08006")  # each sends the client elsewhere


UNMARKED = Publisher.log, "if changes and not private:", "if False:"
FORGOTTEN = (
    CatalogStore._dated,
    "is not table:",
    "is not table and self.coordinator.snapshots.oldest(timestamp) < timestamp:",
)
OPEN_DOOR = sessions._until_open, "await catalog.locks.acquire(owner, locked, TableLockMode.ACCESS_SHARE)", "pass"
UNCHECKED_AFTER_THE_WAIT = ParkedCall.try_finish, "is_still_admitted(self._session)", "True"
MUTANTS = {
    "definitions are committed without a mark": (a_row_is_read_before_the_announcement, UNMARKED),
    "fast paths overlook the mark": (
        a_row_is_read_before_the_announcement,
        (admission.try_admit, "catalog.has_pending_ddl() or ", ""),
    ),
    "names are missed under the mark": (
        a_new_table_is_named_before_the_announcement,
        (shared_plans.prepare_sent, "if not _may_lack_definitions(session):", "if True:"),
    ),
    "names are missed without the lease": (
        a_new_table_is_named_at_a_process_that_was_declared_dead,
        (shared_plans._may_lack_definitions, "not catalog.is_in_force()", "catalog.has_pending_ddl()"),
    ),
    "snapshots overlook the mark": (
        ddl_commits_while_a_snapshot_is_asked_for,
        (Transaction.read_timestamp, "await self.definitions.catch_up()", "pass"),
    ),
    "a plan is kept for a later snapshot": (
        ddl_commits_while_a_snapshot_is_asked_for,
        (admission.lock_and_snapshot, "if not session.is_current(prepared):", "if False:"),
    ),
    "a snapshot is kept for a later plan": (
        ddl_commits_while_a_snapshot_is_on_its_way,
        (admission.lock_and_snapshot, "allocations == ALLOCATIONS_MAX", "True"),
    ),
    "a row that was waited for is read by the old plan": (
        ddl_commits_while_one_row_is_asked_for,
        UNCHECKED_AFTER_THE_WAIT,
    ),
    "a row that was waited for is changed by the old plan": (
        a_change_in_a_block_waits_for_ddl,
        UNCHECKED_AFTER_THE_WAIT,
    ),
    "foreign keys are checked beside ATTACH": (
        a_key_is_checked_while_its_row_moves,
        (partition_changes._lock_related, "_top_down(ddl, related)", "()"),
    ),
    "row locks overlook the mark": (
        a_row_is_locked_before_the_announcement,
        (admission.is_still_admitted, "catalog.is_in_force()", "catalog.coordinator.holds_lease()"),
    ),
    "a statement begins again with its old plan": (
        changes_wait_for_a_row_that_moves,
        (Run.replanned, "self.planning is not None and", "False and"),
    ),
    "functions change under a statement": (
        a_function_is_dropped_under_a_statement,
        (Routines._routine, "self.bound is None", "True"),
    ),
    "an index is dated only for the snapshots of one process": (
        a_snapshot_is_imported_at_a_node_that_has_restarted,
        FORGOTTEN,
    ),
    "a loaded index has no date": (
        a_snapshot_is_imported_at_a_node_that_has_restarted,
        (readability.loaded, "table.readable_from, timestamp", "table.readable_from, ALWAYS"),
    ),
    "the past has today's partitions": (
        the_past_is_read_behind_a_detach,
        (CatalogStore._note_redefined, " or _family(known) != _family(table)", ""),
    ),
    "logins pass the lock of their database": (a_login_comes_while_its_database_goes, OPEN_DOOR),
    "a silent process has no sessions": (
        a_process_with_a_session_is_slow_to_be_counted,
        (Question.ask_all_live, "membership.calls.everywhere", "membership.calls.gather"),
    ),
    "a session knows its database by name": (
        a_database_is_made_again_under_a_follower_read,
        (SessionState.catalog, "snapshot_of(self.database_id)", "current(self.database)"),
    ),
    "a template is not locked": (
        a_template_is_renamed_while_it_is_copied,
        (databases._template, "await ddl.hold(found, TableLockMode.ACCESS_SHARE)", "found"),
    ),
}


@pytest.mark.parametrize(
    "scene", [a_change_of_one_row_waits_for_ddl, *dict.fromkeys(scene for scene, _ in MUTANTS.values())]
)
def test_the_scene_passes(scene):
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_the_scene_notices_the_mutant(name):
    scene, mutation = MUTANTS[name]
    with mutated(*mutation), pytest.raises(AssertionError):
        run_scene(scene)


def test_definitions_and_rows_agree_under_faults():
    assert not simulate(1, minutes=0.15, workload="definitions").violations


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("mutation", "words"), [(UNMARKED, "an old catalog"), (FORGOTTEN, "a new index"), (OPEN_DOOR, "outlived")]
)
def test_the_workload_notices_the_mutant(mutation, words):
    with mutated(*mutation):
        assert_noticed(workload="definitions", minutes=0.15, faults=(), by=words)
