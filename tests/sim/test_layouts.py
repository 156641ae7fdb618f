"""Shard keys come and go beside writers that move rows under a foreign key, and the declared key holds throughout."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.sim.truth import broken_constraints
from shardforge.sql.ddl.backfill import rewrite
from shardforge.sql.ddl.tables import alter_table
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.dml.rowwriter import IndexWriter
from shardforge.storage.index_changes import ChangeSearch
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until
from tests.sim.seeds import assert_noticed, assert_sound
from tests.slow import slow_after

SHARD = "ALTER TABLE parent SET (shard_key = 'tenant')"
LAYOUT = "SELECT reloptions::text FROM pg_class WHERE relname = 'parent'"


@pytest.fixture(autouse=True)
def rounds(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Make every rewrite an online one, and record how many changes each of its rounds applied."""
    applied: list[int] = []
    catch_up = rewrite.catch_up

    async def counted(*of: Any) -> int:
        applied.append(await catch_up(*of))
        return applied[-1]

    monkeypatch.setattr(rewrite, "catch_up", counted)
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)
    return applied


@pytest.mark.costly
@pytest.mark.parametrize("seed", slow_after(1, range(700, 706)))
def test_no_key_is_duplicated_and_no_row_orphaned_under_any_fault(seed: int, rounds: list[int]) -> None:
    assert_sound(seed, minutes=0.25, workload="layouts", nodes=(3, 5)[seed % 2], until=lambda _: sum(rounds))


@pytest.mark.mutant
def test_a_build_that_skips_the_global_index_is_noticed() -> None:
    skipping = "if self.index.declared_primary and value is not None:\n            return\n        entry = "
    with mutated(IndexWriter._add, "entry = ", skipping):
        assert_noticed(minutes=0.05, workload="layouts", faults=(), by="twice")


@pytest.mark.mutant
def test_a_build_that_trusts_a_miss_in_the_guessed_tenant_is_noticed() -> None:
    with mutated(AccessReader.discard_guess, "is_found or not self.guesses", "True"):
        assert_noticed(minutes=0.05, workload="layouts", faults=(), by="was missed")


@pytest.mark.mutant
def test_a_validation_that_misses_the_scanned_table_is_noticed() -> None:
    with mutated(ChangeSearch._advance, "self.found = True", "pass"):
        assert_noticed(minutes=0.1, workload="layouts", faults=(), by="are chosen")


async def waiting_for_its_last_round(cluster: Cluster, rounds: list[int]) -> tuple[SceneClient, asyncio.Task[str]]:
    """Return a writer with an open transaction, and the change of the layout that has copied the rows beside it."""
    writer, owner = await cluster.session(2), await cluster.session(3)
    await writer.run(
        "CREATE TABLE parent (id int PRIMARY KEY, tenant int)",
        "CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent)",
        "INSERT INTO parent SELECT g, g % 3 FROM generate_series(1, 20) g",
        "BEGIN",
        "UPDATE parent SET tenant = NULL WHERE id <= 5",
        "INSERT INTO child VALUES (1, 7)",
    )
    altering = owner.start(SHARD)
    await until(lambda: rounds)
    return writer, altering


async def is_whole(cluster: Cluster, client: SceneClient) -> None:
    assert await client.rows("SELECT count(*), count(tenant) FROM parent") == [(20, 15)]
    assert await client.outcome("INSERT INTO parent VALUES (7, 2)") == "23505"
    assert await client.outcome("DELETE FROM parent WHERE id = 7") == "23503"
    assert await broken_constraints(cluster.direct(2)) == []


@given_by(run_scene)
async def test_the_change_survives_a_failover_and_is_undone(cluster: Cluster, *, rounds: list[int]) -> None:
    writer, altering = await waiting_for_its_last_round(cluster, rounds)
    await cluster.crash(1)
    assert await writer.outcome("COMMIT") == "ok"
    assert await altering == "ok"
    assert await writer.value(LAYOUT) == "{shard_key=tenant}"
    await is_whole(cluster, writer)
    await writer.run("ALTER TABLE parent RESET (shard_key)")
    assert await writer.value(LAYOUT) is None
    await is_whole(cluster, writer)


@given_by(run_scene)
async def test_a_cancelled_change_leaves_the_table_as_it_was(cluster: Cluster, *, rounds: list[int]) -> None:
    writer, altering = await waiting_for_its_last_round(cluster, rounds)
    operator = await cluster.session(3)
    await operator.run("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'ALTER%'")
    assert await altering == "57014"
    await writer.run("COMMIT")
    assert await writer.value(LAYOUT) is None
    await is_whole(cluster, writer)
    await writer.run(SHARD)
    await is_whole(cluster, writer)
