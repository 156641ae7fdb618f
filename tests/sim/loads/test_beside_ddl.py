"""Rows are written only by the definition that is locked (rule R12): COPY beside DDL, and the backstop behind it."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext

import pytest

from shardforge.errors import DatabaseError
from shardforge.shard.calls.commits import Decide
from shardforge.shard.oracle.authority import Authority
from shardforge.sim.workloads import shipments
from shardforge.sql.bulk import choice, encoding
from shardforge.sql.catalog.tablelocks import TableLocks
from shardforge.sql.copy import bulk, statement
from shardforge.sql.execute import write_guard
from shardforge.sql.session.transaction import table_locks
from tests.sim.mutation import mutated
from tests.sim.scenes import run_scene, until
from tests.sim.seeds import assert_noticed, assert_sound
from tests.sim.test_ddl import nothing_is_locked, waiting
from tests.slow import slow_after

TABLE = "CREATE TABLE t (id int PRIMARY KEY, code int, price numeric(9, 4))"
ROWS = 40
LINES = [f"{row}\t{row}\t1.2345\n".encode() for row in range(1, ROWS)] + [f"{ROWS}\t1\t\\N\n".encode()]
"""The last line repeats a code, and has no price."""
LOADED = "SELECT count(*) FROM t WHERE id > 0"
INDEXED = f"SELECT sum((SELECT count(*) FROM t WHERE code = g)) FROM generate_series(1, {ROWS}) g"
SWAP = "CREATE TABLE fresh (LIKE t INCLUDING ALL); ALTER TABLE t RENAME TO former; ALTER TABLE fresh RENAME TO t"
CHANGES = {
    "TRUNCATE t": LOADED,
    f"DROP TABLE t; {TABLE}": LOADED,
    "ALTER TABLE t ALTER id TYPE bigint": LOADED,
    "ALTER TABLE t ALTER code TYPE text": LOADED,
    "ALTER TABLE t ALTER price TYPE numeric(9, 2)": f"{LOADED} AND coalesce(price, 1.23) = 1.23",
    "CREATE INDEX ON t (code)": INDEXED,
    SWAP: LOADED,
    "ALTER TABLE t ADD UNIQUE (code)": "23505",
    "ALTER TABLE t ALTER price SET NOT NULL": "23502",
    f"ALTER TABLE t ADD CHECK (id < {ROWS})": "23514",
}
"""For each DDL, a query that counts the rows which were loaded rightly, or else the error of the COPY."""
STALE_COPY = (
    statement._insertion,
    "await lock_relation(session, schema, name, TableLockMode.ROW_EXCLUSIVE)",
    "session.catalog.relation(schema, name, session.search_path)",
    "not try_lock_tables(session, inner.locks)",
    "False",
    "session.search_path) == found",
    "session.search_path)",
)
"""A COPY that reads the catalog first, and then waits for its lock."""
EARLY_RELEASE = (Authority._enrolled, "if removes:", "if False:")


@pytest.fixture(autouse=True)
def small(monkeypatch):
    """A few lines take the paths of megabytes."""
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    monkeypatch.setattr(encoding, "RUN_BYTES", 1500)


def copy(client, lines=LINES, command="COPY t FROM STDIN"):
    """Start a COPY. Its result is the tag, or the SQLSTATE."""

    async def outcome():
        try:
            return await client.driver.copy_in(command, lines)
        except DatabaseError as error:
            return error.sqlstate

    return asyncio.create_task(outcome())


def logs_a_refusal():
    """The backstop meets only bugs, so a node logs its error as one, and that fails the scene at its end."""
    return pytest.raises(RuntimeError, match='rows of table "t" were refused')


def copy_behind_ddl(bulk_work, expected):
    """A COPY at a follower waits for each of `CHANGES`. `expected` has its error, or the rows that are found."""
    found = {}

    async def scene(cluster):
        holder, loader = await cluster.session(1), await cluster.session(2)
        await loader.run(f"SET shardforge.bulk_work = {bulk_work}")
        for change, query in CHANGES.items():
            await holder.driver.execute_script(
                f"DROP TABLE IF EXISTS t, former; {TABLE}; INSERT INTO t VALUES (0, 0, 0)"
            )
            await holder.driver.execute_script(f"BEGIN; {change}")
            loading = await waiting(copy(loader))
            await holder.run("COMMIT")
            is_loaded = await loading == f"COPY {ROWS}"
            found[change] = await holder.value(query if " " in query else LOADED) if is_loaded else loading.result()
        assert found == expected

    run_scene(scene)


@pytest.mark.parametrize("bulk_work", ["rows", "workers"])
def test_a_copy_that_has_waited_loads_the_table_as_it_is_then(bulk_work):
    copy_behind_ddl(bulk_work, {change: ROWS if " " in one else one for change, one in CHANGES.items()})


@pytest.mark.interpreted
@pytest.mark.parametrize("bulk_work", ["rows", "workers"])
def test_the_backstop_refuses_a_copy_that_reads_the_catalog_first(bulk_work):
    with mutated(*STALE_COPY), logs_a_refusal():
        copy_behind_ddl(bulk_work, dict.fromkeys(CHANGES, "XX000"))


@pytest.mark.interpreted
@pytest.mark.parametrize("change", ["INSERT INTO t VALUES (1), (2)", "UPDATE t SET code = 1", "DELETE FROM t"])
def test_the_backstop_refuses_a_write_without_a_table_lock(change):
    async def scene(cluster):
        client = await cluster.session(1)
        await client.run(TABLE, "INSERT INTO t VALUES (0)", "BEGIN")
        with mutated(table_locks.locked, "await lock_tables(session, prepared.locks)", "pass"):
            assert await client.outcome(change) == "XX000"

    with logs_a_refusal():
        run_scene(scene, nodes=1)


def test_copy_to_has_the_columns_that_the_table_has_after_the_wait():
    async def scene(cluster):
        holder, reader = await cluster.session(1), await cluster.session(2)
        await holder.run(
            TABLE, "INSERT INTO t VALUES (1, 2, 3)", "BEGIN", "ALTER TABLE t DROP price, ADD n int DEFAULT 7"
        )
        reading = await waiting(asyncio.create_task(reader.driver.copy_out("COPY t TO STDOUT")))
        await holder.run("COMMIT")
        assert await reading == (b"1\t2\t7\n", "COPY 1")

    run_scene(scene)


def test_a_copy_may_name_a_column_that_the_awaited_ddl_adds_and_keeps_no_lock_on_a_renamed_table():
    async def scene(cluster):
        holder, loader = await cluster.session(1), await cluster.session(2)
        await holder.driver.execute_script(f"{TABLE}; COMMIT; BEGIN; {SWAP}; ALTER TABLE t ADD n int")
        await loader.run("BEGIN")
        loading = await waiting(copy(loader, [b"1\t7\n"], "COPY t (id, n) FROM STDIN"))
        await holder.run("COMMIT")
        assert await loading == "COPY 1"
        assert await holder.outcome("SET lock_timeout = '1s'", "DROP TABLE former") == "ok"

    run_scene(scene)


def test_a_copy_holds_no_lock_while_it_waits_for_the_table_of_a_foreign_key():
    async def scene(cluster):
        holder, loader = await cluster.session(1), await cluster.session(2)
        await holder.run("CREATE TABLE up (id int PRIMARY KEY)", "CREATE TABLE t (id int, up int REFERENCES up)")
        await holder.run("BEGIN", "ALTER TABLE up ADD n int")
        loading = await waiting(copy(loader, [b"1\t\\N\n"]))
        await holder.run("ALTER TABLE t ALTER id TYPE text", "COMMIT")
        assert (await loading, await holder.rows("TABLE t")) == ("COPY 1", [("1", None)])

    run_scene(scene)


def test_a_load_stays_in_its_table_when_its_schema_is_swapped():
    """A line that the worker cannot read makes the load plan its INSERT again."""

    async def scene(cluster):
        other, loader = await cluster.session(1), await cluster.session(2)
        for schema in ("live", "next"):
            await other.run(f"CREATE SCHEMA {schema}", f"CREATE TABLE {schema}.t (id int PRIMARY KEY, day date)")
        lines = [f"{row}\t2020-01-01\n".encode() for row in range(400)] + [b"400\tJan 2 2020\n", b"\\.\n"]
        loading = copy(loader, lines, "COPY live.t FROM STDIN")
        await until(lambda: cluster[2].instance.catalog.progress)
        await other.run("ALTER SCHEMA live RENAME TO former", "ALTER SCHEMA next RENAME TO live")
        assert not loading.done()
        assert await loading == "COPY 401"
        assert await other.rows("SELECT (SELECT count(*) FROM former.t), (SELECT count(*) FROM live.t)") == [(401, 0)]

    run_scene(scene)


def test_two_loads_of_an_empty_table_both_arrive():
    async def scene(cluster):
        first, second, reader = [await cluster.session(node) for node in (1, 1, 2)]
        await reader.run(TABLE, "BEGIN", "TABLE t")
        await second.run("BEGIN")
        loads = [copy(first, LINES[:20])]
        await until(lambda: cluster[1].store.coordinator.waits)
        loads.append(await waiting(copy(second, LINES[20:])))
        await reader.run("COMMIT")
        assert await asyncio.gather(*loads) == ["COPY 20", "COPY 20"]
        await second.run("COMMIT")
        assert await reader.value(LOADED) == ROWS

    run_scene(scene)


def concurrent_ddl_beside_a_load(ddl, node):
    async def scene(cluster):
        loader, other = await cluster.session(2), await cluster.session(node)
        await other.run(TABLE, "CREATE INDEX old ON t (price)")
        loading = copy(loader, [f"{row}\t{row}\t1\n".encode() for row in range(1, 300)])
        await until(lambda: cluster[2].instance.catalog.building)
        assert (await other.outcome(ddl), await loading) == ("ok", "COPY 299")
        assert await other.value("SELECT count(*) FROM t WHERE code > 0") == 299
        assert await other.value("SELECT bool_and(indisvalid) FROM pg_index WHERE indrelid = 't'::regclass")
        assert nothing_is_locked(cluster)

    run_scene(scene)


@pytest.mark.parametrize(
    ("ddl", "node"),
    [
        ("CREATE INDEX CONCURRENTLY ON t (code)", 2),
        ("CREATE INDEX CONCURRENTLY ON t (code)", 3),
        ("DROP INDEX CONCURRENTLY old", 1),
        ("REINDEX INDEX CONCURRENTLY old", 3),
    ],
)
def test_the_optional_lock_of_a_load_gives_way_to_ddl_that_waits_for_it(ddl, node):
    concurrent_ddl_beside_a_load(ddl, node)


@pytest.mark.mutant
def test_the_scene_notices_an_optional_lock_that_does_not_give_way():
    with mutated(TableLocks.acquire, "if optional else", "if False else"), pytest.raises(AssertionError, match="40P01"):
        concurrent_ddl_beside_a_load("CREATE INDEX CONCURRENTLY ON t (code)", 3)


def ddl_behind_a_dead_loader(ddl):
    """The load has committed at a timestamp of the near future, and its process dies before it hears of that."""

    async def scene(cluster):
        await cluster.lead(1, 2)
        loader, other = await cluster.session(4), await cluster.session(1)
        await other.run(TABLE, "INSERT INTO t VALUES (0, 0)")
        incarnation, answer = cluster[4].store.membership.incarnation, cluster.hold(Decide, answers=True)
        loading = copy(loader)
        await answer.caught()
        changing = await waiting(other.start(*ddl), 0.01)
        await cluster.crash(4)
        await cluster[1].services.oracle.report_exit(incarnation)
        assert (await changing, await loading) == ("ok", "08006")
        await asyncio.sleep(5)
        assert await other.value(INDEXED) == ROWS, "committed rows are missing"

    run_scene(scene, nodes=4, shards=1)


@pytest.mark.parametrize(
    "ddl", [["CREATE INDEX ON t (code)"], ["BEGIN", "LOCK TABLE t", "ALTER TABLE t ALTER id TYPE int8", "COMMIT"]]
)
@pytest.mark.parametrize("is_broken", [False, pytest.param(True, marks=pytest.mark.mutant)])
def test_ddl_sees_the_load_of_a_process_that_has_just_died(ddl, is_broken):
    with (
        mutated(*EARLY_RELEASE) if is_broken else nullcontext(),
        pytest.raises(AssertionError, match="are missing") if is_broken else nullcontext(),
    ):
        ddl_behind_a_dead_loader(ddl)


@pytest.mark.parametrize("seed", slow_after(1, [0, 1, 2]))
def test_loads_beside_random_ddl_survive_the_death_of_their_process(seed):
    assert_sound(seed, minutes=0.04, workload="shipments", faults=("loader",), until=lambda one: one.answers["unknown"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [10, 11])
def test_loads_beside_random_ddl_survive_any_fault(seed):
    assert_sound(seed, minutes=0.2, workload="shipments", until=lambda report: report.faults)


@pytest.mark.mutant
def test_the_simulator_notices_a_stale_copy_without_the_backstop():
    with (
        mutated(*STALE_COPY),
        mutated(write_guard.check_encoding, "if current is None or", "return\n    if"),
        mutated(write_guard.check_write, "if not session.lock_owner", "if False and not session.lock_owner"),
    ):
        assert_noticed(minutes=0.04, workload="shipments", faults=(), by="is lost")


@pytest.mark.mutant
def test_the_simulator_notices_locks_that_are_released_before_a_reserved_timestamp(monkeypatch):
    """The dead loader's client hears no outcome, so only an index shows that its rows were missed."""
    monkeypatch.setattr(shipments, "MIGRATIONS", [one for one in shipments.MIGRATIONS if "CREATE INDEX s" in str(one)])
    with mutated(*EARLY_RELEASE):
        assert_noticed(minutes=0.1, workload="shipments", faults=("loader",), nodes=5, by="an index lacks")
