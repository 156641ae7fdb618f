"""A standby shows only states of the first cluster, and is promoted with all commits up to its moment."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup.archive import Archive, Backup
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.merging import merge
from shardforge.backup.standby import applying, conflicts
from shardforge.backup.standby.record import Record, ask_promotion, begin_following, read_record, wait_for_promotion
from shardforge.errors import DatabaseError, NetworkError, StorageError
from shardforge.sim.clients import rows_of
from shardforge.sim.cluster import SimNode, end_all
from shardforge.sim.run import play, simulate
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sim.workloads.standby import leftovers
from shardforge.sim.world import World
from shardforge.sql.ddl.backfill import by_workers
from tests.sim.mutation import mutated

Scene = Callable[["Pair"], Awaitable[None]]


class Pair:
    """A first cluster and a standby of one node each, and their place."""

    def __init__(self) -> None:
        self.archive = memory_archive()
        worlds = World(1), World(2)
        worlds[1].places["place"] = self._open
        self.nodes = [SimNode(worlds[0], 1, 1), SimNode(worlds[1], 1, 1, streaming=True)]

    async def _open(self) -> Archive:
        return self.archive

    async def start(self) -> None:
        for node in self.nodes:
            node.start()
        while not all(node.serves for node in self.nodes):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        self.first, self.standby = (node.session() for node in self.nodes)

    async def run(self, script: str) -> None:
        for statement in script.split(";"):
            await self.first.execute(statement)

    async def back_up(self, **options: Any) -> Backup:
        return await create(LocalCluster(self.first.instance), self.archive, **{"keep_seconds": 600.0, **options})

    async def follow(self, delay_seconds: float = 0.0) -> None:
        await begin_following(self.standby.instance, "place", "", delay_seconds)

    async def until(self, holds: Callable[[Record], object]) -> Record:
        async with asyncio.timeout(60):
            while not holds(record := await read_record(self.standby.coordinator)):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
        return record

    async def pass_on(self, script: str, **options: Any) -> None:
        """Run statements at the first cluster, and wait until the standby has them."""
        await self.run(script)
        backup = await self.back_up(**options)
        record = await self.until(lambda record: record.applied == backup.until or record.error)
        assert not record.error

    async def assert_same(self, *queries: str) -> None:
        for query in queries:
            assert await rows_of(self.standby, query) == await rows_of(self.first, query), query

    async def promote(self, to_us: int = 0) -> Record:
        await ask_promotion(self.standby.coordinator, to_us)
        async with asyncio.timeout(20):
            return await wait_for_promotion(self.standby.instance)


def on_a_pair(scene: Scene) -> Callable[[], None]:
    async def run() -> None:
        pair = Pair()
        try:
            await pair.start()
            await scene(pair)
        finally:
            await end_all(pair.nodes)

    def test() -> None:
        assert play(0, run) == []

    return test


@on_a_pair
async def test_a_delayed_standby_is_promoted_to_a_moment_inside_a_backup(pair: Pair) -> None:
    await pair.run("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES")
    first = await pair.back_up()
    await pair.follow(delay_seconds=5)
    await pair.until(lambda record: record.applied == first.until)
    await pair.run("INSERT INTO t DEFAULT VALUES")
    oracle = pair.first.coordinator.oracle
    moment_us = oracle.timeline.time_of(await oracle.next())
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
@pytest.mark.parametrize("end", ["COMMIT", ""])
def test_rows_of_unfinished_ddl_stay_until_it_ends_or_the_standby_is_promoted(end: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(by_workers, "ROWS_MIN", 10)

    async def scene(pair: Pair) -> None:
        await pair.follow()
        await pair.pass_on("CREATE TABLE t AS SELECT n FROM generate_series(1, 50) n")
        await pair.pass_on("BEGIN; CREATE INDEX ON t (n)")
        await asyncio.sleep(5)
        assert await leftovers(pair.standby.instance), "the entries have not gone ahead"
        if end:
            await pair.pass_on(end)
        await pair.promote()
        await pair.standby.execute("SET enable_seqscan = off")
        assert await rows_of(pair.standby, "SELECT count(*) FROM t WHERE n > 10") == [(40,)]
        assert await leftovers(pair.standby.instance) == []

    on_a_pair(scene)()


@pytest.mark.slow
@on_a_pair
async def test_a_reader_holds_up_ddl_only_for_a_while(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    reader = pair.nodes[1].connect()
    await reader.log_in()
    await reader.execute("BEGIN")
    await reader.execute("SELECT * FROM t")
    began = asyncio.get_running_loop().time()
    await pair.pass_on("DROP TABLE t")
    assert asyncio.get_running_loop().time() - began > conflicts.GRACE_SECONDS
    with pytest.raises(DatabaseError):
        await reader.execute("SELECT 1")


@on_a_pair
async def test_a_damaged_backup_is_told_and_a_silent_place_holds_up_no_promotion(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.run("DELETE FROM t")
    backup = await pair.back_up()
    await pair.archive.place.put(f"{backup.id}/{backup.files[0].name}", bytes(backup.files[0].size))
    assert "damaged" in (await pair.until(lambda record: record.error)).error
    pair.archive.place.names = lambda *_: asyncio.Event().wait()
    assert "does not answer" in (await pair.promote()).error
    assert await rows_of(pair.standby, "SELECT n FROM t") == [(1,)]


@pytest.mark.slow
@on_a_pair
async def test_a_promotion_to_a_moment_ends_at_no_earlier_one(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    oracle = pair.first.coordinator.oracle
    await pair.run("INSERT INTO t VALUES (2)")
    moment_us = oracle.timeline.time_of(await oracle.next())
    with pytest.raises(DatabaseError, match="shows no backup up to"):
        await pair.promote(moment_us)
    with patch.object(pair.archive.place, "names", side_effect=StorageError("away")):
        with pytest.raises(DatabaseError, match="away"):
            await pair.promote(moment_us)
        await pair.follow(delay_seconds=3600)
    await pair.run("INSERT INTO t VALUES (3)")
    await pair.back_up()
    assert (await pair.promote(moment_us)).applied_us == moment_us
    assert await rows_of(pair.standby, "SELECT n FROM t ORDER BY n") == [(1,), (2,)]


@pytest.mark.slow
@on_a_pair
async def test_the_backups_of_another_cluster_are_not_applied(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.run("DELETE FROM t")
    pair.first.instance.cluster_id = "usurper"
    await pair.back_up(take_over=True)
    assert "usurper" in (await pair.until(lambda record: record.error)).error
    assert await rows_of(pair.standby, "SELECT n FROM t") == [(1,)]


@pytest.mark.slow
@on_a_pair
async def test_a_landing_whose_backup_has_gone_leaves_no_row_of_its_moment(pair: Pair) -> None:
    await pair.run("CREATE TABLE t AS SELECT generate_series(1, 9) n; CREATE TABLE gone AS SELECT 1 AS n")
    first = await pair.back_up()
    with patch.object(applying.Applier, "_commit_step", side_effect=NetworkError("lost", "08006")):
        await pair.follow()
        await pair.until(lambda record: record.position)
        await pair.archive.remove(first.id)
    await pair.pass_on("DELETE FROM t WHERE n > 4; DROP TABLE gone", full=True)
    await pair.assert_same("SELECT n FROM t ORDER BY n")
    await pair.promote()
    assert await leftovers(pair.standby.instance) == []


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
    [merged] = await merge(pair.archive)
    assert merged.after < (await read_record(pair.standby.coordinator)).applied < merged.until
    assert (await pair.promote()).applied == merged.until
    await pair.assert_same("SELECT n FROM t ORDER BY n")
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3, 4])
def test_a_standby_follows_through_all_faults(seed: int) -> None:
    assert simulate(seed, minutes=0.25, workload="standby", streaming=seed == 3).violations == []


@pytest.mark.slow
@pytest.mark.mutant
@pytest.mark.interpreted
def test_a_build_that_shows_half_a_backup_is_noticed() -> None:
    alone = "half = self._coordinator.begin(Isolation.READ_COMMITTED); half.put_all([*part.items()][::2])"
    alone += "; await half.commit()"
    with mutated(applying.Applier._commit_step, "await transaction.stream()", alone):
        report = simulate(2, minutes=0.15, workload="standby", faults=("slow-disk",))
    assert any("as the first cluster never did" in violation for violation in report.violations)
