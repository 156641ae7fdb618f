"""Every node shows the counters of the whole cluster, and a reset reaches all of them."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.session.cluster.statistics import Statistics
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene

COUNTED = """SELECT deadlocks, tup_inserted, pg_stat_get_tuples_inserted('t'::regclass) FROM pg_stat_database
    WHERE datname = current_database()"""
CAUGHT = "DO $$ BEGIN {}; EXCEPTION WHEN deadlock_detected THEN NULL; END $$"


async def counting_and_resetting(cluster: Cluster) -> None:
    clients = first, second, third = [await cluster.session(node) for node in (1, 2, 3)]
    await second.run("CREATE TABLE t (id int PRIMARY KEY, v int)", "CREATE TABLE u ()", "INSERT INTO t VALUES (1), (2)")
    for form, lock, outcomes in (
        ("{}", "UPDATE t SET v = 0 WHERE id = {}", ["40P01", "ok"]),
        (CAUGHT, "PERFORM pg_advisory_xact_lock({})", ["ok", "ok"]),
    ):
        await second.run("BEGIN", form.format(lock.format(1)))
        await third.run("BEGIN", form.format(lock.format(2)))
        waits = [client.start(form.format(lock.format(n)), "ROLLBACK") for client, n in ((second, 2), (third, 1))]
        assert sorted(await asyncio.gather(*waits)) == outcomes
        for client in (second, third):
            await client.run("ROLLBACK")
    await third.run("INSERT INTO u DEFAULT VALUES")
    for client in clients:
        assert await client.rows(COUNTED) == [(2, 3, 2)]

    await first.run("SELECT pg_stat_reset_single_table_counters('t'::regclass)")
    assert await third.rows(COUNTED) == [(2, 1, 0)]
    before = await first.value("SELECT max(stats_reset) FROM pg_stat_database")
    await first.run("SELECT pg_stat_reset()")
    assert await second.rows(COUNTED) == [(0, 0, 0)]
    assert await third.value("SELECT max(stats_reset) FROM pg_stat_database") > before

    written = sum(cluster[node].host.counters.entries for node in (1, 2, 3))
    assert await first.value("SELECT wal_records FROM pg_stat_wal") >= written > 0
    await first.run("SELECT pg_stat_reset_shared('wal')")
    assert await second.value("SELECT wal_records FROM pg_stat_wal") < written / 3

    await second.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE t")
    holding = "SELECT query FROM pg_stat_activity WHERE backend_xmin IS NOT NULL AND pid <> pg_backend_pid()"
    assert await first.rows(holding) == [("TABLE t",)]
    identifiers = {await client.value("SELECT system_identifier FROM pg_control_system()") for client in clients}
    assert len(identifiers) == 1


def test_counters_add_up_over_all_nodes_and_are_reset_at_all() -> None:
    run_scene(counting_and_resetting)


@pytest.mark.mutant
def test_a_reset_that_stays_at_its_own_node_is_noticed() -> None:
    broken = mutated(Statistics.reset, "await _RESET.ask_all(", "await _reset(")
    with broken, pytest.raises(AssertionError, match="2, 1, 0"):
        run_scene(counting_and_resetting)
