"""A standby shows only states of the first cluster, and is promoted with all commits up to its moment."""

from __future__ import annotations

import asyncio
from functools import partial
from unittest.mock import Mock, patch

import pytest

from shardforge.backup import creation, merging
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.backup.standby import applying, conflicts, follower
from shardforge.backup.standby.record import read_record
from shardforge.errors import DatabaseError
from shardforge.sim.clients import rows_of
from shardforge.sim.run import simulate
from shardforge.sim.truth import leftovers
from shardforge.sql.catalog import purge
from tests.sim.mutation import mutated
from tests.sim.seeds import assert_noticed
from tests.sim.standby.pair import Pair, on_a_pair, slowed
from tests.unit.sql.session.test_changefeed import follow as feed_of_t


@on_a_pair
async def test_a_delayed_standby_is_promoted_to_a_moment_inside_a_backup(pair: Pair) -> None:
    await pair.run("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES")
    first = await pair.back_up()
    await pair.follow(delay_seconds=5)
    assert "as old as the delay" in (await pair.until(lambda record: record.error)).error
    await pair.until(lambda record: record.applied == first.until)
    await pair.run("INSERT INTO t DEFAULT VALUES")
    moment_us = await pair.moment()
    await pair.run("INSERT INTO t SELECT FROM generate_series(1, 100); DELETE FROM t")
    second = await pair.back_up()
    assert (await pair.until(lambda record: record.newest_us == second.time_us)).applied == first.until
    assert (await pair.promote(moment_us)).applied_us == moment_us
    assert await rows_of(pair.standby, "SELECT id FROM t ORDER BY id") == [(1,), (2,)]
    assert await rows_of(pair.standby, "SELECT nextval('t_id_seq') > 102") == [(True,)]


@pytest.mark.slow
@on_a_pair
async def test_all_kinds_of_objects_arrive_and_go(pair: Pair) -> None:
    await pair.standby.execute("CREATE ROLE earlier")  # so this process has reserved the first cluster's oids
    await pair.follow()
    await pair.pass_on(
        "CREATE TYPE a AS ENUM ('x'); CREATE TYPE b AS ENUM ('y'); CREATE TYPE two AS (m a, n int);"
        "CREATE TABLE t (id int PRIMARY KEY, v two) WITH (shard_key = 'id'); INSERT INTO t VALUES (1, ('x', 1));"
        "CREATE TABLE p (n int) PARTITION BY LIST (n); CREATE TABLE p1 PARTITION OF p DEFAULT;"
        "INSERT INTO p VALUES (1);"
        "CREATE ROLE r; CREATE DATABASE other; CREATE TEMPORARY TABLE mine AS SELECT 1 AS n"
    )
    queries = ["SELECT t::text FROM t ORDER BY id", "SELECT * FROM p", "SELECT rolname FROM pg_roles ORDER BY 1"]
    await pair.assert_same(*queries)
    guest = pair.nodes[1].connect()
    await guest.log_in(database="other")
    await pair.pass_on(
        "ALTER TYPE a RENAME TO c; ALTER TYPE b RENAME TO a; ALTER TYPE c RENAME TO b; DROP DATABASE other;"
        "CREATE FUNCTION f() RETURNS int RETURN 7; CREATE MATERIALIZED VIEW m AS SELECT f(); DROP ROLE r;"
        "INSERT INTO t SELECT n, ('x', n)::two FROM generate_series(2, 300) n; TRUNCATE p; CREATE INDEX ON t (v)"
    )
    with pytest.raises(DatabaseError):
        await guest.execute("SELECT 1")
    queries += ["SELECT 'x'::b::text, 'y'::a::text, * FROM m", "SELECT datname FROM pg_database ORDER BY 1"]
    await pair.assert_same(*queries)
    assert await rows_of(pair.standby, "SELECT count(*) FROM pg_class WHERE relname = 'mine'") == [(0,)]
    await pair.pass_on("DELETE FROM t WHERE id > 200", full=True)
    await pair.promote()
    await pair.standby.execute("CREATE TABLE later AS SELECT 1 AS n")
    await pair.assert_same(*queries)
    with pytest.raises(DatabaseError, match="already exists"):
        await pair.standby.execute("CREATE TYPE a AS ENUM ()")
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        "DROP TABLE t CASCADE",
        "DROP INDEX CONCURRENTLY i",
        "ALTER TABLE t RENAME n TO m",
        "ALTER TABLE t ADD CHECK (n > 0)",
    ],
)
def test_a_reader_holds_up_only_ddl_that_it_cannot_bear_and_only_for_a_while(change: str) -> None:
    on_a_pair(lambda pair: a_reader_meets_ddl(pair, change))()


async def a_reader_meets_ddl(pair: Pair, change: str) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    reader = await pair.reader("SELECT * FROM t")
    assert await rows_of(pair.standby, "SHOW max_standby_streaming_delay") == [(f"{conflicts.GRACE_SECONDS:.0f}s",)]
    began = asyncio.get_running_loop().time()
    await pair.pass_on(
        "GRANT SELECT ON t TO PUBLIC; COMMENT ON TABLE t IS 'c'; INSERT INTO t VALUES (2);"
        "CREATE INDEX CONCURRENTLY i ON t (n); CREATE TABLE child () INHERITS (t); ALTER TABLE t SET (fillfactor = 50)"
    )
    assert asyncio.get_running_loop().time() - began < conflicts.GRACE_SECONDS
    await reader.execute("SET LOCAL enable_seqscan = off")
    assert [tuple(map(int, row)) for row in await rows_of(reader, "SELECT n FROM ONLY t WHERE n > 0")] == [(1,)]
    began = asyncio.get_running_loop().time()
    await pair.pass_on(change)
    assert asyncio.get_running_loop().time() - began > conflicts.GRACE_SECONDS
    with pytest.raises(DatabaseError):
        await reader.execute("SELECT 1")


@pytest.mark.slow
@on_a_pair
async def test_a_standby_that_keeps_up_lists_little_and_reads_no_later_full_backup(pair: Pair) -> None:
    own = pair.seen = Mock(wraps=pair.archive.place)
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT generate_series(1, 99) n")
    await pair.pass_on("DELETE FROM t WHERE n = 1")
    own.reset_mock()
    with patch.object(creation, "FULL_SECONDS", 0):
        await pair.pass_on("DELETE FROM t WHERE n = 2", in_series=True)
    await pair.pass_on("DELETE FROM t WHERE n = 3", in_series=True)
    newest = (await pair.archive.backups())[-1]
    full = await creation.finish_full(LocalCluster(pair.first.instance), pair.archive, newest)
    assert all(call.args[1] for call in own.names.call_args_list), "each listing begins at a backup"
    await pair.run("DELETE FROM t WHERE n = 4")
    await pair.back_up(in_series=True)
    await pair.promote()
    await pair.assert_same("SELECT sum(n) FROM t")
    read = {call.args[0].partition("/")[0] for call in own.part.call_args_list}
    assert (len(read), full.id in read) == (3, False)


@pytest.mark.slow
@on_a_pair
async def test_a_promotion_to_the_present_moment_does_not_wait_for_the_running_step(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT generate_series(1, 9) n")
    await pair.run("DELETE FROM t WHERE n > 1; CREATE TABLE loaded AS SELECT generate_series(1, 500) n")
    with slowed(3600) as is_reading:
        await pair.back_up()
        await is_reading.wait()
        record = await read_record(pair.standby.coordinator)
        async with asyncio.timeout(5):
            assert (await pair.promote(record.applied_us)).applied == record.applied
    assert await rows_of(pair.standby, "SELECT count(*), to_regclass('loaded') FROM t") == [(9, None)]
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@pytest.mark.parametrize("later", ["DROP TABLE t", "TRUNCATE t RESTART IDENTITY", "ALTER SEQUENCE t_id_seq RESTART"])
def test_a_sequence_repeats_no_number_of_the_backups_that_a_promotion_leaves_out(later: str) -> None:
    async def scene(pair: Pair) -> None:
        await pair.follow()
        await pair.pass_on("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES")
        await pair.follow(delay_seconds=3600)
        moment_us = await pair.moment()
        await pair.run("ALTER SEQUENCE t_id_seq MAXVALUE 1000000; INSERT INTO t SELECT FROM generate_series(1, 100)")
        [(highest,)] = await rows_of(pair.first, "SELECT max(id) FROM t")
        await pair.back_up()
        await pair.run(later)
        await pair.back_up()
        await pair.promote(moment_us)
        assert await rows_of(pair.standby, f"SELECT nextval('t_id_seq') > {highest}") == [(True,)]

    on_a_pair(scene)()


@pytest.mark.slow
@partial(on_a_pair, streaming=False)  # a shard is swept after a large transaction
async def test_the_versions_that_a_step_replaces_are_collected(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT generate_series(1, 100) n")
    await asyncio.sleep(70)  # the sweep of a new tenure would find them
    garbage = pair.standby.instance.store.services.leaders.garbage
    before = garbage.collected
    await pair.pass_on("UPDATE t SET n = -n")
    await asyncio.sleep(20)
    assert garbage.collected - before >= 100


@pytest.mark.slow
@on_a_pair
async def test_a_standby_warns_when_it_loses_its_passwords(pair: Pair) -> None:
    await pair.standby.execute("ALTER ROLE shardforge PASSWORD 'secret'")
    await pair.follow()
    with patch.object(follower.log, "warning") as warning:
        await pair.pass_on("CREATE TABLE t ()")
        await asyncio.sleep(1)
    assert "no role has a password" in warning.call_args.args[0]


@pytest.mark.slow
@on_a_pair
async def test_reindex_leaves_the_guards_of_a_deferrable_key(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on(
        "CREATE TABLE t (n int UNIQUE DEFERRABLE, m int UNIQUE DEFERRABLE); INSERT INTO t VALUES (1), (2)"
    )
    with patch.object(purge, "_remove", wraps=purge._remove) as removals:
        await pair.run("REINDEX TABLE t; UPDATE t SET n = 3 - n")
        await pair.pass_on_the_purge()
        await leftovers(pair.standby.instance)
    guards = {
        index.constraint_oid for index in next(pair.standby.instance.catalog.current("shardforge").tables()).indexes
    }
    here = [call.args[1] for call in removals.call_args_list if call.args[0] is pair.standby.coordinator]
    emptied = {space.index.number for due in here for spaces in due.values() for space in spaces}
    assert emptied
    assert guards.isdisjoint(emptied)
    await pair.promote()
    with pytest.raises(DatabaseError, match="duplicate key"):
        await pair.standby.execute("INSERT INTO t VALUES (1)")


FEATURES = (
    "SELECT lo_get(7)",
    "SELECT sum(n) FROM unlogged",
    "SELECT sum FROM summed",
    "SELECT id FROM t ORDER BY v <-> '[0,0]' LIMIT 2",
    "SELECT n FROM deferred WHERE n > 0 ORDER BY n",
)


@pytest.mark.slow
@pytest.mark.parametrize("begins", ["before", "afterwards"])
def test_the_features_of_the_first_cluster_work_on_a_standby_and_after_its_promotion(begins: str) -> None:
    async def scene(pair: Pair) -> None:
        keyed = "BEGIN; SET LOCAL shardforge.commit_key = 'k#'; INSERT INTO unlogged VALUES (#); COMMIT"
        await pair.follow()
        if begins == "before":
            await pair.pass_on("SELECT 1")
        await pair.pass_on(
            "CREATE EXTENSION vector; CREATE TABLE t (id int PRIMARY KEY, v vector(2));"
            "INSERT INTO t SELECT i, array[i, 5] FROM generate_series(1, 300) i;"
            "CREATE INDEX ON t USING hnsw (v vector_l2_ops); SELECT lo_from_bytea(7, 'abc');"
            "CREATE UNLOGGED TABLE unlogged (n int); CREATE MATERIALIZED VIEW summed AS SELECT sum(n) FROM unlogged;"
            "CREATE TABLE deferred (n int PRIMARY KEY DEFERRABLE); INSERT INTO deferred VALUES (1), (2);"
            "CREATE PUBLICATION p FOR TABLE t; SELECT pg_create_logical_replication_slot('first', 'pgoutput');"
            + keyed.replace("#", "1")
        )
        await pair.assert_same(*FEATURES)
        await pair.standby.instance.vectors.wait_until_current()
        assert pair.standby.instance.vectors.memory
        await restore(LocalCluster(pair.first.instance), pair.archive, wanted=Selection("shardforge", "t", "copy"))
        await pair.pass_on(
            keyed.replace("#", "2") + "; REFRESH MATERIALIZED VIEW summed; SELECT lo_put(7, 1, 'xyz');"
            "UPDATE t SET v = '[0,1]' WHERE id = 200; DELETE FROM t WHERE id = 1; UPDATE deferred SET n = n + 1"
        )
        await pair.assert_same(*FEATURES, "SELECT count(*), sum(id) FROM copy")
        with pytest.raises(DatabaseError, match="read-only"):
            await pair.standby.execute("SELECT lo_put(7, 0, 'no')")
        await pair.promote()
        assert await rows_of(pair.standby, "SELECT count(*) FROM pg_replication_slots") == [(0,)]
        await pair.standby.execute("SELECT pg_create_logical_replication_slot('second', 'pgoutput')")
        cursor = await pair.standby.coordinator.oracle.next()
        writes = f"{keyed.replace('#', '1')}; {keyed.replace('#', '2')}; {keyed.replace('#', '3')};"
        writes += "REFRESH MATERIALIZED VIEW summed; SELECT lo_put(7, 0, 'q'); UPDATE deferred SET n = 5 - n;"
        writes += "INSERT INTO t VALUES (0, '[0,0]')"
        for statement in writes.split(";"):
            await pair.standby.execute(statement)
        await pair.run(writes)
        await pair.assert_same(*FEATURES)
        assert await rows_of(pair.standby, "SELECT sum, lo_creat(-1) <> 7 FROM summed") == [(6, True)]
        options = f", CURSOR '{cursor}', UNTIL '{await pair.standby.coordinator.oracle.next()}'"
        assert [event.kind async for event in feed_of_t(pair.nodes[1].session(), options)] == ["insert", "resolved"]
        peek = (
            "pg_logical_slot_peek_binary_changes('second', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
        )
        assert await rows_of(pair.standby, f"SELECT count(*) FROM {peek} WHERE get_byte(data, 0) = ascii('I')") == [
            (1,)
        ]

    on_a_pair(scene)()


@pytest.mark.slow
@on_a_pair
async def test_a_standby_goes_on_inside_a_merged_backup_and_purges_what_came_and_went_there(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT generate_series(1, 9) n")
    await pair.pass_on("DELETE FROM t WHERE n = 1")
    await pair.follow(delay_seconds=3600)
    for script in ["CREATE TABLE brief AS SELECT 1 AS n", "DROP TABLE brief", *["UPDATE t SET n = n + 1"] * 13]:
        await pair.run(script)
        await asyncio.sleep(1)
        await pair.back_up()
    with patch.object(merging, "PAGE_BYTES", 1):  # so the marker has a block of its own, which its deletion outdates
        [merged] = await merging.merge(pair.archive)
    assert merged.after < (await read_record(pair.standby.coordinator)).applied < merged.until
    last = await pair.promote()
    assert (last.applied, last.compared) == (merged.until, "")
    await pair.assert_same("SELECT n FROM t ORDER BY n")
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3, 4])
def test_a_standby_follows_through_all_faults(seed: int) -> None:
    assert simulate(seed, minutes=0.25, workload="standby", streaming=seed == 3).violations == []


@pytest.mark.slow
@pytest.mark.mutant
def test_a_build_that_shows_half_a_backup_is_noticed() -> None:
    alone = "half = self._coordinator.begin(Isolation.READ_COMMITTED); half.put_all([*part.items()][::2], ())"
    alone += "; await half.commit()"
    with mutated(applying.Applier._commit_step, "await transaction.stream()", alone):
        assert_noticed(2, minutes=0.15, workload="standby", faults=("slow-disk",), by="as the first cluster never did")
