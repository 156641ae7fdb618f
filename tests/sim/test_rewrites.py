"""Simulated clusters whose tables are written anew beside writers, and a build that would lose by it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.sim.workloads import basic as workloads
from shardforge.sql.ddl.backfill import catchup, final_lock, rewrite
from shardforge.sql.ddl.tables import alter_table
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until
from tests.sim.seeds import assert_noticed, assert_sound
from tests.slow import slow_after

MINUTES = 0.25


@pytest.fixture(autouse=True)
def rounds(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many changes each round of each rewriting applied."""
    applied: list[int] = []
    catch_up = rewrite.catch_up

    async def counted(*of: Any) -> int:
        applied.append(await catch_up(*of))
        return applied[-1]

    monkeypatch.setattr(rewrite, "catch_up", counted)
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)
    monkeypatch.setattr(workloads, "SCHEMA_CHANGES", workloads.REWRITES)
    return applied


def run(seed: int, **more: Any) -> None:
    assert_sound(seed, minutes=MINUTES, workload="ddl", nodes=(3, 5)[seed % 2], **more)


@pytest.mark.parametrize("seed", slow_after(1, range(500, 505)))
def test_tables_are_written_anew_under_any_fault(seed: int, rounds: list[int]) -> None:
    run(seed, until=lambda _: rounds)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [512, 510, 511])
def test_shards_move_and_split_meanwhile(seed: int, rounds: list[int]) -> None:
    run(seed, faults=("move", "split"), streaming=seed == 512, until=lambda _: sum(rounds))


@given_by(run_scene)
async def test_any_node_writes_a_table_anew_while_its_leaders_change(cluster: Cluster, *, rounds: list[int]) -> None:
    writer, owner = await cluster.session(2), await cluster.session(3)
    await writer.run("CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t SELECT generate_series(1, 50), 0")
    await writer.run("BEGIN", "UPDATE t SET n = 1")
    altering = owner.start("ALTER TABLE t ALTER n TYPE bigint")
    await until(lambda: rounds)
    await cluster.lead(1, 2)
    await writer.run("COMMIT")
    assert await altering == "ok"
    assert await writer.rows("SELECT sum(n)::int, min(pg_typeof(n)::text) FROM t") == [(50, "bigint")]
    assert (rounds[0], sum(rounds)) == (0, 50)


async def partitions_move_while_the_controller_fails(cluster: Cluster) -> None:
    writer, owner = await cluster.session(2), await cluster.session(3)
    await writer.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)",
        "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (25)",
        "CREATE TABLE high PARTITION OF t DEFAULT",
        "INSERT INTO t SELECT generate_series(1, 50), 0",
    )
    await cluster.lead(0, 1)
    await writer.run("BEGIN", "UPDATE t SET n = 1")
    altering = owner.start("ALTER TABLE t SET (shard_key = 'id')")
    await asyncio.sleep(2)
    assert not altering.done()
    await cluster.crash(1)
    await until(lambda: cluster.controller)
    await writer.run("COMMIT")
    assert await altering == "ok"
    assert await writer.value("SELECT sum(n)::int FROM t") == 50, "an update is lost"
    catalog = cluster.direct(2).catalog
    assert [catalog.table("public", name, ()).sharding.shard_key for name in ("low", "high")] == [(1,), (1,)]


def test_partitions_move_while_the_controller_fails() -> None:
    run_scene(partitions_move_while_the_controller_fails)


@pytest.mark.mutant
def test_partitions_that_skip_the_last_changes_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(final_lock, "WAIT_MS", 60_000)  # so that the writer commits after the last unlocked round
    skipping = mutated(rewrite.Switch.finish, "await self._catch_up()", "pass")
    with skipping, pytest.raises(AssertionError, match="an update is lost"):
        run_scene(partitions_move_while_the_controller_fails)


async def writers_pass_a_rewrite_that_waits_for_a_reader(cluster: Cluster) -> None:
    reader, writer, owner = await cluster.session(1), await cluster.session(2), await cluster.session(3)
    await writer.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)",
        "CREATE TABLE part PARTITION OF t DEFAULT",
        "INSERT INTO t VALUES (1, 0)",
        "SET lock_timeout = '1s'",
    )
    await reader.run("BEGIN", "TABLE part")
    altering = owner.start("BEGIN", "ALTER TABLE t ALTER n TYPE bigint", "COMMIT")
    for _ in range(10):
        await asyncio.sleep(0.2)
        assert await writer.outcome("UPDATE t SET n = n + 1") == "ok", "a writer is stalled"
    assert not altering.done()
    await reader.run("COMMIT")
    assert await altering == "ok"
    assert await writer.rows("SELECT n, pg_typeof(n)::text FROM t") == [(10, "bigint")]


def test_writers_pass_a_rewrite_that_waits_for_a_reader() -> None:
    run_scene(writers_pass_a_rewrite_that_waits_for_a_reader)


@pytest.mark.mutant
@pytest.mark.parametrize(
    "change", [("timeout_ms=limit_ms", "timeout_ms=0"), ("locks.release_since(owner, before)", "pass")]
)
def test_a_rewrite_that_stalls_writers_is_noticed(change: tuple[str, str]) -> None:
    with mutated(final_lock.try_locks, *change), pytest.raises(AssertionError, match="a writer is stalled"):
        run_scene(writers_pass_a_rewrite_that_waits_for_a_reader)


@pytest.mark.mutant
def test_changes_that_are_not_applied_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def nothing(*of: Any) -> None:
        """What a build would do that copies and does not catch up."""

    monkeypatch.setattr(catchup, "_apply", nothing)
    assert_noticed(minutes=0.04, workload="ddl", faults=(), by="was acknowledged and is lost")
