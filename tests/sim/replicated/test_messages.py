"""Which calls a process saves once it has cached a replicated table."""

from __future__ import annotations

import asyncio

from tests.asynchronous import given_by
from tests.sim.replicated.stage import FAR, RAISE, RATE, SELL, calls, clients, play, warm_up
from tests.sim.scenes import Cluster

QUERIES = {
    RATE: [(10,)],
    "SELECT rate FROM currency WHERE id = 9": [],
    "SELECT rate FROM currency WHERE code = 'b'": [(20,)],
    "SELECT rate FROM currency WHERE code = 'z'": [],
    "SELECT id FROM currency WHERE id IN (1, 3, 5) ORDER BY id": [(1,), (3,)],
    "SELECT id FROM currency ORDER BY id DESC LIMIT 2": [(3,), (2,)],
    "SELECT id FROM currency WHERE rate > 10": [(2,), (3,)],
    "SELECT count(*) FROM currency": [(3,)],
    "SELECT sum(rate) FROM currency": [(60,)],
    "SELECT b.code FROM currency a JOIN currency b ON b.id = a.id + 1 WHERE a.code = 'a'": [("b",)],
}


@given_by(play)
async def test_a_query_needs_no_call(cluster: Cluster) -> None:
    _, reader = await clients(cluster)

    async def read_all() -> None:
        for query, rows in QUERIES.items():
            assert await reader.rows(query) == rows, query

    assert await calls(cluster, read_all()) == []
    await reader.run("BEGIN")
    assert await calls(cluster, read_all()) == []
    await reader.run("COMMIT", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
    assert await calls(cluster, read_all()) == []
    await reader.run("SET shardforge.fast_paths_off = on")
    assert await calls(cluster, read_all()) == []


@given_by(play)
async def test_a_foreign_key_adds_no_call_and_keeps_a_commit_in_one_phase(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await cluster.split(1, b"r")
    await warm_up(reader)
    await reader.run("SELECT FROM sale WHERE tenant = 1")
    many = "INSERT INTO sale VALUES (1, 3, 1, 'a'), (1, 4, 2, 'b'), (1, 5, 3, NULL)"
    deferred = "SET CONSTRAINTS ALL DEFERRED", "INSERT INTO sale VALUES (1, 2, 2, 'b')"
    for statements in ([SELL], ["BEGIN", RATE, *deferred, "COMMIT"], [many]):
        lock, commit = await calls(cluster, reader.run(*statements))
        assert (lock[:4], commit) == ("Lock", "OnePhaseCommit")
    await writer.run("ALTER TABLE currency SET (sharding = 'range')")
    assert "Check" in await calls(cluster, reader.run("INSERT INTO sale VALUES (1, 6, 1, 'a')"))


@given_by(play)
async def test_a_tenants_join_runs_at_its_leader(cluster: Cluster) -> None:
    _, reader = await clients(cluster)
    await cluster.lead(await cluster.split(1, b"r"), 3)
    join = "SELECT rate FROM sale JOIN currency ON currency.id = currency WHERE tenant = 1"
    for _ in range(4):  # the leader plans it, and fills its own cache
        assert await reader.value(join) == 30
        await asyncio.sleep(0.1)
    assert await calls(cluster, reader.run(join)) == ["RunQuery"]
    await reader.run("BEGIN", "UPDATE currency SET rate = 31 WHERE id = 3")
    assert await reader.value(join) == 31


@given_by(play)
async def test_a_write_costs_each_reader_one_fill(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run(RAISE)
    await asyncio.sleep(0.1)

    async def read_often() -> None:
        for _ in range(5):
            assert await reader.value(RATE) == 11
            await asyncio.sleep(0.05)

    assert sorted(await calls(cluster, read_often())) == ["Allocate", "ReadKeys", "ScanSpans"]


@given_by(play)
async def test_a_write_leaves_other_replicated_tables_cached(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("CREATE TABLE other (id int PRIMARY KEY) WITH (sharding = 'replicated')")
    await writer.run("INSERT INTO other VALUES (1)")
    await writer.run("BEGIN", "SAVEPOINT s", RAISE, "ROLLBACK TO s", "DELETE FROM other", "COMMIT")
    assert await calls(cluster, reader.run(RATE)) == []


@given_by(play)
async def test_a_restarted_process_caches_the_table(cluster: Cluster) -> None:
    await clients(cluster)
    await cluster.restart(FAR)
    reader = await cluster.session(FAR)
    await warm_up(reader)
    assert await calls(cluster, reader.run(RATE)) == []
