"""The check of constraints and indexes, at a node that leads nothing, beside writers, DDL and faults."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.node.integrity import ABANDONED_SECONDS, BEGIN_CHECK, POLL_CHECK
from shardforge.sim.cluster import GC_RETENTION_SECONDS
from shardforge.sql.ddl.integrity.sorting import items_of
from shardforge.sql.session.background.integrity import IntegrityCheck
from tests.asynchronous import given_by
from tests.planting import findings_of, plant
from tests.sim.mutation import mutated
from tests.sim.scenes import run_scene, until

PAUSE_SECONDS = 4 * GC_RETENTION_SECONDS
ORPHAN = [("broken", "orphans", ["(name)=(-1) in row (id)=(0)"])]


async def families(cluster, pause=PAUSE_SECONDS):
    """Two tables with one orphan. The check pauses at that row, before it comes to the indexes."""
    client = await cluster.session(3)
    await client.run(
        f"""CREATE FUNCTION slow(id int) RETURNS bool LANGUAGE plpgsql
        AS 'BEGIN IF id = 0 THEN PERFORM pg_sleep({pause}); END IF; RETURN true; END'""",
        "CREATE TABLE parent (id int PRIMARY KEY, name int UNIQUE)",
        "CREATE TABLE child (id int PRIMARY KEY CHECK (slow(id)), name int REFERENCES parent (name) ON UPDATE CASCADE)",
        "CREATE INDEX by_name ON child (name)",
        "INSERT INTO parent SELECT n, n FROM generate_series(1, 4) n",
        "INSERT INTO child SELECT n, n % 4 + 1 FROM generate_series(1, 12) n",
    )
    await cluster[1].begin(plant(cluster.direct(1), "child", "0, -1"))
    return client


def begin(cluster):
    async def check():
        return [(one.state, one.problem, one.keys) for one in await findings_of(cluster[2].instance)]

    return cluster[2].begin(check())


async def beside_writers(cluster):
    client, renamed = await families(cluster), 0
    check = begin(cluster)

    async def faults():
        await asyncio.sleep(1)
        await cluster.split(1)
        await cluster.lead(2, 3)
        await cluster.crash(1)

    striking = asyncio.create_task(faults())
    while not check.done():
        renamed += await client.outcome(f"UPDATE parent SET name = name + 10 WHERE id = {renamed % 4 + 1}") == "ok"
        await asyncio.sleep(0.2)
    await striking
    assert renamed > 10
    assert await check == ORPHAN, "false findings"


async def beside_busy_writers(cluster):
    client = await families(cluster, 0)

    async def write():
        for _ in range(30):
            await client.run("UPDATE parent SET name = name + 10")

    writing = asyncio.create_task(write())
    while not writing.done():
        assert await begin(cluster) == ORPHAN, "false findings"
    await writing


def beside(ddl, expected):
    async def scene(cluster):
        client = await families(cluster)
        check = begin(cluster)
        await asyncio.sleep(1)
        await client.run("SET lock_timeout = '1s'", ddl)
        assert await check == expected, "false findings"

    return scene


@pytest.mark.slow
def test_a_snapshot_outlasts_the_retention_a_split_and_the_loss_of_the_leader():
    run_scene(beside_writers)


def test_writers_cause_no_findings():
    run_scene(beside_busy_writers)


@pytest.mark.parametrize(
    ("ddl", "expected"),
    [("REINDEX INDEX by_name", ORPHAN), ("TRUNCATE child", []), ("DROP TABLE child", [])],
)
def test_ddl_does_not_wait_and_causes_no_findings(ddl, expected):
    run_scene(beside(ddl, expected))


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scene", "mistake"),
    [
        (beside_busy_writers, (items_of, "    async with", "    ddl.transaction.drop_snapshot()\n    async with")),
        (beside("REINDEX INDEX by_name", ORPHAN), (IntegrityCheck._attempt, "else None", "else findings")),
    ],
    ids=["a snapshot for each scan", "findings of old definitions"],
)
def test_a_broken_check_is_noticed(scene, mistake):
    def search():
        for seed in range(20):  # a commit has to fall between two scans
            run_scene(scene, seed=seed)

    with mutated(*mistake), pytest.raises(AssertionError, match="false findings"):
        search()


@pytest.mark.slow
@given_by(run_scene)
async def test_a_migration_never_deadlocks_with_it_and_what_stays_locked_is_unchecked(cluster):
    client = await families(cluster, 0)
    await client.run("BEGIN", "LOCK child")
    check = begin(cluster)
    await asyncio.sleep(1)
    await client.run("LOCK parent NOWAIT")
    [(state, problem, _)] = await check
    assert (state, problem[-7:]) == ("unchecked", "(55P03)")


@pytest.mark.slow
@given_by(run_scene)
async def test_any_node_answers_a_poll_and_an_abandoned_check_gives_its_snapshot_up(cluster):
    await families(cluster, 1000)
    calls, snapshots = cluster[1].node.peering.calls, cluster[2].instance.store.coordinator.snapshots
    check = await calls.to(2, BEGIN_CHECK, None)
    await asyncio.sleep(5)
    progress = await calls.to(3, POLL_CHECK, (*check, 0))
    assert (progress.tables, progress.done) == (2, False)
    await asyncio.sleep(ABANDONED_SECONDS - 3)
    assert len(snapshots)
    await until(lambda: not len(snapshots), 5)
    with pytest.raises(DatabaseError, match="interrupted"):
        await calls.to(2, POLL_CHECK, (*check, 0))
