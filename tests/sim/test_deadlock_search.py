"""Deadlocks across processes end as they do on one node, and waiting alone costs few messages."""

from __future__ import annotations

import asyncio
from itertools import combinations_with_replacement

import pytest

from shardforge.shard.locks.locks import PASSES_MAX
from shardforge.shard.locks.waits import SEARCH_WAITS_MAX
from shardforge.txn.deadlock import TRACE, DeadlockSearch
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, now, run_scene, until


async def locks_of(cluster: Cluster, places: tuple[int, int]) -> list[tuple[str, str]]:
    """Two locks of each kind. The rows are led at `places`."""
    client = await cluster.session(1)
    ids = cluster.ids_in(1)[0], cluster.ids_in(2)[0]
    await client.run(*(f"CREATE TABLE {name} (id int PRIMARY KEY, v int)" for name in "tab"))
    await client.run(f"INSERT INTO t VALUES ({ids[0]}), ({ids[1]})")
    for shard, node in enumerate(places, 1):
        await cluster.lead(shard, node)
    return [
        (f"UPDATE t SET v = 1 WHERE id = {ids[0]}", f"UPDATE t SET v = 1 WHERE id = {ids[1]}"),
        ("LOCK TABLE a", "LOCK TABLE b"),
        ("SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_xact_lock(2)"),
    ]


async def waiting(client: SceneClient, *statements: str) -> asyncio.Task[str]:
    task = client.start(*statements)
    await asyncio.sleep(0.2)
    assert not task.done()
    return task


@pytest.mark.parametrize("nodes", [(1, 1), (2, 3), (3, 1)])
def test_the_youngest_is_the_victim_whatever_the_locks_and_whoever_closes_the_cycle(nodes: tuple[int, int]) -> None:
    async def scene(cluster: Cluster) -> None:
        kinds = await locks_of(cluster, nodes)
        clients = [await cluster.session(node) for node in nodes]
        for (one, _), (_, other) in combinations_with_replacement(kinds, 2):
            for first in (0, 1):
                locks, began = (one, other), []
                for client, lock in zip(clients, locks, strict=True):
                    await client.run("BEGIN", lock)
                    began.append(await client.value("SELECT (extract(epoch FROM now()) * 1e6)::bigint"))
                    await asyncio.sleep(0.001)
                waits = {first: await waiting(clients[first], locks[1 - first])}
                waits[1 - first], closed = clients[1 - first].start(locks[first]), now()
                wanted = ["40P01" if time == max(began) else "ok" for time in began]
                assert [await waits[0], await waits[1]] == wanted, (locks, first)
                assert now() - closed < (0.05 if nodes == (1, 1) else 0.25)
                for client in clients:
                    await client.run("ROLLBACK")

    run_scene(scene)


@given_by(run_scene)
async def test_a_cycle_of_three_processes_has_one_victim_though_messages_are_lost(cluster: Cluster) -> None:
    locks = [kind[0] for kind in await locks_of(cluster, (2, 3))]
    clients = [await cluster.session(node) for node in (1, 2, 3)]
    for client, lock in zip(clients, locks, strict=True):
        await client.run("BEGIN", lock)
    lost = cluster.hold(TRACE, count=None)
    waits = [await waiting(client, locks[place - 1], "COMMIT") for place, client in enumerate(clients)]
    await asyncio.sleep(1)
    lost.drop()
    assert sorted(await asyncio.gather(*waits)) == ["40P01", "ok", "ok"]


@given_by(run_scene)
async def test_a_reader_overtakes_a_waiting_table_lock_to_end_a_deadlock(cluster: Cluster) -> None:
    (row, _), *_ = await locks_of(cluster, (1, 1))
    writer, reader, ddl = [await cluster.session(node) for node in (2, 3, 1)]
    await writer.run("BEGIN", "TABLE a")
    await reader.run("BEGIN", row)
    waits = [await waiting(ddl, "BEGIN", "LOCK TABLE a", "COMMIT"), await waiting(writer, row, "COMMIT")]
    assert await asyncio.gather(reader.start("TABLE a", "COMMIT"), *waits) == ["ok"] * 3


@given_by(run_scene)
async def test_waits_that_did_not_exist_at_one_time_are_no_deadlock(cluster: Cluster) -> None:
    rows, *_ = await locks_of(cluster, (3, 2))
    clients = [await cluster.session(node) for node in (2, 3)]
    for first in (0, 1):  # either is the younger one once
        one, other = clients[first], clients[1 - first]
        for client, row in zip(clients, rows, strict=True):
            await client.run("BEGIN", row, "SAVEPOINT s")
        question = cluster.hold(TRACE)
        assert await one.outcome("SET statement_timeout = 150", rows[1 - first]) == "57014"
        wait = await waiting(other, rows[first], "COMMIT")
        assert question.parcels
        question.release()
        await asyncio.sleep(0.2)
        await one.run("ROLLBACK")
        assert await wait == "ok"


@pytest.mark.mutant
def test_a_search_without_the_second_look_is_noticed() -> None:
    with mutated(DeadlockSearch._confirmed, "if all(", "if list("), pytest.raises(AssertionError, match="40P01"):
        test_waits_that_did_not_exist_at_one_time_are_no_deadlock()


@given_by(run_scene)
async def test_many_waiters_for_a_row_cost_the_messages_of_one(cluster: Cluster) -> None:
    (row, _), *_ = await locks_of(cluster, (1, 1))
    await (holder := await cluster.session(2)).run("BEGIN", row)
    clients, asked = [await cluster.session(3) for _ in range(60)], []
    cluster.hold(TRACE, when=asked.append)
    waits = [client.start(row) for client in clients]
    await until(lambda: len(cluster[1].store.coordinator.waits) == len(clients))
    await asyncio.sleep(2)
    assert 0 < len(asked) <= 6
    await holder.run("COMMIT")
    assert set(await asyncio.gather(*waits)) == {"ok"}


@pytest.mark.parametrize("nodes", [(1, 1, 1), (2, 3, 1)])
@given_by(run_scene)
async def test_a_shared_advisory_lock_overtakes_to_end_a_deadlock(cluster: Cluster, *, nodes: tuple[int, ...]) -> None:
    (row, _), _, (exclusive, _) = await locks_of(cluster, (nodes[0], 1))
    shared = "SELECT pg_advisory_xact_lock_shared(1)"
    first, second, third = [await cluster.session(node) for node in nodes]
    await first.run("BEGIN", shared)
    await second.run("BEGIN", row)
    waits = [await waiting(third, exclusive), await waiting(second, shared, "COMMIT")]
    assert await asyncio.gather(first.start(row, "COMMIT"), *waits) == ["ok"] * 3


@pytest.mark.parametrize("places", [(1, 1), (2, 3)])
def test_an_update_overtakes_a_waiting_delete_when_its_holder_has_left(places: tuple[int, int]) -> None:
    async def scene(cluster: Cluster) -> None:
        (row, other), *_ = await locks_of(cluster, places)
        child, holder, deleter, updater = [await cluster.session(node) for node in (1, 2, 3, 1)]
        where = row[row.index("WHERE") :]
        await child.run("BEGIN", f"SELECT FROM t {where} FOR KEY SHARE")
        await holder.run("BEGIN", row)
        await updater.run("BEGIN", other)
        waits = [await waiting(deleter, f"DELETE FROM t {where}"), await waiting(updater, row, "COMMIT")]
        waits.append(await waiting(child, other, "COMMIT"))
        assert await asyncio.gather(holder.start("COMMIT"), *waits) == ["ok"] * 4

    run_scene(scene)


@given_by(run_scene, nodes=1)
async def test_a_single_node_finds_a_cycle_beyond_its_short_search(cluster: Cluster) -> None:
    clients = [await cluster.session(1) for _ in range(SEARCH_WAITS_MAX + 2)]
    locks = [f"SELECT pg_advisory_xact_lock({number})" for number in range(len(clients))]
    for client, lock in zip(clients, locks, strict=True):
        await client.run("BEGIN", lock)
    outcomes = await asyncio.gather(*(one.start(locks[index - 1], "COMMIT") for index, one in enumerate(clients)))
    assert sorted(outcomes) == ["40P01"] + ["ok"] * (len(clients) - 1)


@pytest.mark.parametrize("wanted", ["INSERT INTO a VALUES (1)", "LOCK TABLE a IN EXCLUSIVE MODE"])
def test_a_reader_of_a_table_does_not_pass_a_waiter_that_does_not_wait_for_it(wanted: str) -> None:
    async def scene(cluster: Cluster) -> None:
        await locks_of(cluster, (1, 1))
        writer, builder, reader = [await cluster.session(node) for node in (1, 2, 3)]
        await writer.run("BEGIN", "DELETE FROM a")
        first = await waiting(builder, "BEGIN", "LOCK TABLE a IN SHARE MODE")
        second = await waiting(reader, "BEGIN", "TABLE a", wanted)
        await writer.run("COMMIT")
        assert (await asyncio.wait([first, second], return_when=asyncio.FIRST_COMPLETED))[0] == {first}
        await builder.run("COMMIT")
        assert [await first, await second] == ["ok"] * 2
        await reader.run("COMMIT")

    run_scene(scene)


@given_by(run_scene)
async def test_a_lone_change_waits_behind_a_waiter_that_many_have_passed(cluster: Cluster) -> None:
    (row, _), *_ = await locks_of(cluster, (1, 1))
    early, late, locker, updater = [await cluster.session(node) for node in (1, 1, 2, 3)]
    await early.run("BEGIN", "SELECT FROM t FOR KEY SHARE")
    waits = [await waiting(locker, f"SELECT FROM t {row[row.index('WHERE') :]} FOR UPDATE")]
    await late.run("BEGIN", "SELECT FROM t FOR KEY SHARE")
    await early.run("COMMIT")
    await updater.run(*[row] * PASSES_MAX)
    waits.append(await waiting(updater, row))
    assert cluster[3].store.coordinator.lone
    await late.run("COMMIT")
    assert await asyncio.gather(*waits) == ["ok"] * 2
