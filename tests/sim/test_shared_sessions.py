"""Sessions of different processes notify, see, count and interrupt each other."""

from __future__ import annotations

import asyncio

from shardforge.errors import QueryError
from shardforge.ids import node_of_session
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.state.descriptor import META_START
from shardforge.sql.catalog.progress import CopyProgress
from shardforge.sql.session.cluster import lock_view
from shardforge.sql.session.shared.notifications import NOTIFY
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, run_scene, until


class Listener:
    """A session whose notifications stay in its inbox."""

    def __init__(self, cluster: Cluster, node: int, channel: str = "c") -> None:
        self.session = cluster.direct(node)
        self.session.channels.receiver = self
        self.listening = cluster[node].begin(self.session.execute(f"LISTEN {channel}"))
        self.ended = ""

    def wake(self) -> None:
        pass

    def end(self, error: QueryError) -> None:
        self.ended = error.sqlstate

    def heard(self) -> list[str]:
        return [one.payload for one in self.session.channels.take()]


@given_by(run_scene)
async def test_a_commit_is_answered_when_the_listening_processes_have_its_notifications_once(cluster: Cluster) -> None:
    await asyncio.sleep(0.5)
    sender = await cluster.session(2)
    cluster.hold(NOTIFY, sender=3, to=2)
    await (listener := Listener(cluster, 3)).listening
    needless, late = cluster.hold(NOTIFY, sender=2, to=1), cluster.hold(NOTIFY, sender=2, to=3)
    await sender.run("BEGIN", "NOTIFY c, 'no'", "ROLLBACK", "NOTIFY d", "NOTIFY c, 'yes'")
    assert await sender.value("SELECT pg_notification_queue_usage() > 0") is True
    assert listener.heard() == ["yes"]
    late.release()
    await sender.run("SELECT count(pg_notify('c', n::text)) FROM generate_series(1, 9000) n")
    assert listener.heard() == [str(number) for number in range(1, 9001)]
    await listener.session.close()
    await asyncio.sleep(0.1)
    unheard = cluster.hold(NOTIFY, sender=2)
    await sender.run("NOTIFY c")
    assert not needless.parcels + unheard.parcels


@given_by(run_scene)
async def test_only_listeners_that_may_have_missed_something_are_ended(cluster: Cluster) -> None:
    await (early := Listener(cluster, 1, "d")).listening
    await cluster.lead(0, 2)
    assert not early.ended
    await cluster.crash(3)
    await (late := Listener(cluster, 1)).listening
    assert (early.ended, late.ended) == ("57P01", "")
    greeting = cluster.hold(NOTIFY, sender=1, to=3, count=None)
    await cluster.restart(3)
    await (await cluster.session(3)).run("NOTIFY c, 'from a newcomer'")
    assert late.heard() == ["from a newcomer"]
    greeting.release()


@given_by(run_scene)
async def test_views_show_the_whole_cluster_at_every_node(cluster: Cluster) -> None:
    key = cluster.ids_in(1)[0]
    clients = holder, *waiters = [await cluster.session(node) for node in (2, 3, 3, 1)]
    await holder.run("CREATE TABLE t (id int PRIMARY KEY, v int)", "CREATE TABLE u ()", f"INSERT INTO t VALUES ({key})")
    pids = [await client.value("SELECT pg_backend_pid()") for client in clients]
    assert list(map(node_of_session, pids)) == [2, 3, 3, 1]
    await holder.run("BEGIN", "UPDATE t SET v = 1", "SELECT pg_advisory_xact_lock(1)", "TABLE u")
    wanted = "DELETE FROM t", "SELECT pg_advisory_lock(1)", "TRUNCATE u"
    waits = [client.start(sql) for client, sql in zip(waiters, wanted, strict=True)]
    cluster[2].instance.catalog.progress[pids[0]] = CopyProgress("shardforge", 1, rows=5)
    await asyncio.sleep(0.2)
    for node in (1, 2, 3):
        client = await cluster.session(node)
        found = await client.rows(
            "SELECT pid, wait_event, locktype, query, pg_blocking_pids(pid)::text "
            "FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE NOT granted ORDER BY query"
        )
        kinds = ("transactionid", "tuple"), ("advisory", "advisory"), ("relation", "relation")
        assert found == [(pids[n + 1], *kinds[n], wanted[n], f"{{{pids[0]}}}") for n in range(3)]
        assert await client.value(f"SELECT count(*) FROM pg_locks WHERE pid = {pids[0]} AND granted") == 5
        assert await client.value("SELECT n_tup_ins + n_tup_upd FROM pg_stat_user_tables WHERE relname = 't'") == 2
        assert await client.value("SELECT max(tup_inserted) FROM pg_stat_database") == 1
        assert await client.rows("SELECT pid, tuples_processed FROM pg_stat_progress_copy") == [(pids[0], 5)]
        document = await run_preemptible(lock_view.document, cluster[node].instance)
        # A new cluster writes system keys of its own at about this time.
        rows = [row for row in document["rows"] if bytes.fromhex(row["key"]) < META_START]
        assert [(row["table"], row["pid"]) for row in rows] == [("t", pids[1]), ("t", pids[0])]
    await holder.run("COMMIT")
    assert await asyncio.gather(*waits) == ["ok"] * 3
    cluster.pause(3)
    assert {node_of_session(pid) for (pid,) in await holder.rows("SELECT pid FROM pg_stat_activity")} == {1, 2}


@given_by(run_scene)
async def test_a_session_of_another_node_is_cancelled_and_ended_by_those_who_may(cluster: Cluster) -> None:
    one, other = await cluster.session(2), await cluster.session(3)
    pid = await other.value("SELECT pg_backend_pid()")
    sleeping = other.start("SELECT pg_sleep(100)")
    assert await one.outcome("CREATE ROLE r", "SET ROLE r", f"SELECT pg_cancel_backend({pid})") == "42501"
    await one.run("RESET ROLE")
    assert await one.value(f"SELECT pg_cancel_backend({pid})") is True
    assert await sleeping == "57014"
    assert await one.value(f"SELECT pg_terminate_backend({pid})") is True
    await until(lambda: pid not in cluster[3].instance.sessions)
    for nobody in (pid, 0, -1, 2**31 - 1):
        found = await one.rows(f"SELECT pg_terminate_backend({nobody}), pg_blocking_pids({nobody})::text")
        assert found == [(False, "{}")]


@given_by(run_scene)
async def test_the_numbers_of_transactions_grow_across_nodes(cluster: Cluster) -> None:
    clients = [await cluster.session(node) for node in (1, 2, 3)]
    await clients[0].run("CREATE TABLE t (id int PRIMARY KEY, v bigint DEFAULT txid_current())")
    numbers = []
    for key, client in enumerate(clients * 2):
        numbers.append(await client.value("SELECT txid_current()"))
        numbers.append(await client.value("INSERT INTO t VALUES ($1) RETURNING v", key))
        numbers.append(await client.value("UPDATE t SET v = txid_current() WHERE id = $1 RETURNING v", key))
        numbers.append(await client.value("DELETE FROM t WHERE id = $1 RETURNING txid_current()", key))
        numbers.append(await client.value("INSERT INTO t VALUES ($1, txid_current()) RETURNING v", key))
    assert numbers == sorted(set(numbers))


@given_by(run_scene)
async def test_force_drops_a_database_whose_sessions_work_or_were_lost_with_their_node(cluster: Cluster) -> None:
    admin = await cluster.session(1)
    await admin.run("CREATE DATABASE d")
    busy, lost = await cluster.session(2, database="d"), await cluster.session(3, database="d")
    await busy.run("CREATE TABLE t (id int PRIMARY KEY)", "BEGIN", "INSERT INTO t VALUES (1)")
    await lost.run("BEGIN", "INSERT INTO t VALUES (2)")
    sleeping = busy.start("SELECT pg_sleep(100)")
    await cluster.crash(3)
    assert await admin.outcome("DROP DATABASE d") == "55006"
    await admin.run("DROP DATABASE d (FORCE)", "CREATE DATABASE d")
    assert await sleeping == "08006"  # the connection has ended
    assert await (await cluster.session(2, database="d")).outcome("TABLE t") == "42P01"
