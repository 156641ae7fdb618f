"""A cluster that has stopped its writes commits nothing for a client after the timestamp that it has named."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.config import Config
from shardforge.config.live import ClusterRole
from shardforge.errors import DatabaseError, StorageError, TransactionError
from shardforge.node.membership.admission import LOOPBACK
from shardforge.shard.calls.commits import OnePhaseCommit, Order, Prewrite, Stream
from shardforge.shard.calls.lone_changes import ChangeRow
from shardforge.shard.state.command import Piece
from shardforge.sql.bulk import choice
from shardforge.sql.catalog.sharing import reserves
from shardforge.sql.copy import bulk
from shardforge.sql.session.cluster import system_settings
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.lone_change import LoneChange
from shardforge.txn.write_gate import WriteGate
from tests.asynchronous import given_by
from tests.sim.commit_scenes import CLIENT, Scene, Stage, add, moment, noticing, play, read
from tests.sim.commits.lone_scenes import ADD, warm_up
from tests.sim.scenes import Cluster, Held, SceneClient, run_scene, until
from tests.sim.test_first_copy import has_copied
from tests.unit.sql.bulk.test_copy import copied

MODES = "SELECT pg_is_in_recovery(), current_setting('in_hot_standby'), current_setting('transaction_read_only')"


def become(cluster: Cluster, role: ClusterRole) -> asyncio.Task[Any]:
    async def choose(_transaction: Transaction, _role: ClusterRole) -> ClusterRole:
        return role

    return cluster[1].begin(system_settings.change_role(cluster[1].instance, choose))


async def expect_all_before(s: Stage, stopped: int) -> None:
    """A backup at that timestamp would have all that the table has."""
    await moment()
    coordinator, found = s.cluster[1].store.coordinator, []
    for timestamp in (stopped, await coordinator.oracle.next()):
        past = coordinator.begin_past(timestamp)
        found.append([pair async for chunk in past.scan(b"", b"s") for pair in chunk])
        await past.rollback()
    assert found[0], "the rows were not read"
    assert found[0] == found[1], "a commit came after the writes had stopped"


async def stop_around(s: Stage, held: Held, work: asyncio.Future[Any]) -> None:
    """Stop the writes while a commit is held back, which then goes on."""
    await held.caught()
    stopping = become(s.cluster, ClusterRole.DEMOTED)
    await asyncio.wait([stopping], timeout=0.3)
    held.release()
    await work
    await expect_all_before(s, await stopping)


async def a_commit_is_under_way(s: Stage) -> None:
    await stop_around(s, s.hold(Prewrite), s.client.start(*s.both))
    await s.expect(1, s.a, s.b)


async def a_lone_change_is_under_way(s: Stage) -> None:
    await warm_up(s.client, s.a)
    await stop_around(s, s.hold(ChangeRow), asyncio.ensure_future(outcome_of_lone_change(s.client, s.a)))


async def outcome_of_lone_change(client: SceneClient, row: int) -> object:
    [outcome] = await asyncio.gather(client.rows(ADD, 1, row), return_exceptions=True)
    return getattr(outcome, "sqlstate", outcome)


async def an_open_transaction_holds_the_row_of_a_lone_change(s: Stage) -> None:
    await warm_up(s.client, s.a)
    await s.other.run("BEGIN", add(s.a))
    change = asyncio.ensure_future(outcome_of_lone_change(s.client, s.a))
    await moment()
    stopping = become(s.cluster, ClusterRole.DEMOTED)
    await asyncio.wait([stopping], timeout=3)
    assert stopping.done(), "an idle transaction keeps the writes from stopping"
    assert await change == "25006"
    assert await s.other.outcome("COMMIT") == "25006"
    await expect_all_before(s, stopping.result())


async def a_process_is_paused_amid_its_commit(s: Stage) -> None:
    held = s.hold(OnePhaseCommit, count=None)
    outcome = await s.start(held, "BEGIN", add(s.a), "COMMIT")
    s.cluster.pause(CLIENT)
    stopped = await become(s.cluster, ClusterRole.DEMOTED)
    held.release()
    s.cluster.resume(CLIENT)
    assert await outcome != "ok"
    await expect_all_before(s, stopped)


async def a_process_is_cut_off_and_comes_back(s: Stage) -> None:
    await s.client.run("BEGIN", add(s.a))
    s.cluster.cut(CLIENT, 1, 2, 3)
    stopped = await become(s.cluster, ClusterRole.DEMOTED)
    s.cluster.heal()
    assert await s.client.outcome("COMMIT") != "ok"
    await s.cluster.crash(CLIENT)
    await s.cluster.restart(CLIENT)
    assert await (await s.cluster.session(CLIENT)).outcome(add(s.a)) == "25006"
    await expect_all_before(s, stopped)


async def an_open_transaction_sets_a_sequence(s: Stage) -> None:
    await s.client.run("CREATE SEQUENCE numbers", "BEGIN", read(s.a))
    await become(s.cluster, ClusterRole.DEMOTED)
    assert await s.client.outcome("SELECT setval('numbers', 7)") == "25006"


async def sessions_follow_the_role(s: Stage) -> None:
    await s.client.run("CREATE SEQUENCE numbers", "CREATE TEMP TABLE own (n int)", add(s.a, 0))
    await become(s.cluster, ClusterRole.STANDBY)
    for client in (s.client, await s.cluster.session(2)):
        assert await client.rows(MODES) == [(True, "on", "on")]
        assert await client.outcome("BEGIN READ WRITE") == "0A000"
        await client.run("ROLLBACK")
    for write in (
        add(s.a),
        f"{read(s.a)} FOR UPDATE",
        "INSERT INTO own VALUES (1)",
        "CREATE TABLE other (n int)",
        "CREATE ROLE other",
        "COPY t FROM STDIN",
        "SELECT nextval('numbers')",
        "SELECT lo_create(0)",
        "SELECT pg_logical_emit_message(false, 'a', 'b')",
        "NOTIFY news",
        "ANALYZE t",
    ):
        assert await s.client.outcome(write) == "25006", write
    await s.client.run("ALTER SYSTEM SET statement_timeout = '1min'", read(s.a))
    assert await s.client.outcome(add(s.a)) == "25006"
    await become(s.cluster, ClusterRole.PRIMARY)
    assert await s.client.rows(MODES) == [(False, "off", "off")]
    await s.client.run(add(s.a))
    await s.expect(1, s.a)


MUTANTS: list[tuple[Scene, Callable[..., Any], str, str]] = [
    (a_commit_is_under_way, system_settings._take_role, "await instance.store.coordinator.write_gate.drained()", ""),
    (a_commit_is_under_way, system_settings.change_role, "await membership.calls.everywhere(", "("),
    (
        a_lone_change_is_under_way,
        LoneChange.send,
        "not self._coordinator.write_gate.try_enter(self.txn, self)",
        "False",
    ),
    (an_open_transaction_holds_the_row_of_a_lone_change, WriteGate.drained, "waiting.withdraw()", "pass"),
    (
        an_open_transaction_holds_the_row_of_a_lone_change,
        CommitProcess._begin,
        "self._transaction.passes_gate",
        "False",
    ),
    (an_open_transaction_sets_a_sequence, reserves.update_position, "passes_gate = True", "passes_gate = False"),
]
SCENES = [sessions_follow_the_role, a_process_is_paused_amid_its_commit, a_process_is_cut_off_and_comes_back]


@pytest.mark.parametrize("scene", [*SCENES, *dict.fromkeys(mutant[0] for mutant in MUTANTS)])
def test_a_read_only_cluster_commits_nothing_for_clients(scene: Scene) -> None:
    play(scene)


test_a_leaking_gate_is_noticed = noticing(MUTANTS)


@pytest.mark.interpreted
@pytest.mark.parametrize("is_committing", [False, True])
def test_a_bulk_load_ends_before_the_writes_stop_or_not_at_all(is_committing: bool, monkeypatch: Any) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    lines = "".join(f"{row}\t0\n" for row in range(60))

    async def scene(cluster: Cluster) -> None:
        await cluster.lead(1, 2)
        s = Stage(cluster, await cluster.session(CLIENT), await cluster.session(1))
        await s.other.run("CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t VALUES (-1)")
        loading = cluster[CLIENT].begin(copied(cluster.direct(CLIENT), "COPY t FROM STDIN", lines, 60))
        if is_committing:  # its files are under way, with a timestamp that it has reserved
            await stop_around(s, s.hold(Order, when=lambda parcel: isinstance(parcel.call.command, Piece)), loading)
        else:
            with pytest.raises(TransactionError, match="read-only"):
                await stop_around(s, s.hold(Stream), loading)
        assert await s.other.value("SELECT count(*) FROM t") == (61 if is_committing else 1)

    def streaming(config: Config) -> Config:
        return replace(config, sql=replace(config.sql, transaction_stream_size=1))

    run_scene(scene, nodes=4, configure=streaming)


def role_unreadable() -> AbstractContextManager[object]:
    read_latest = Coordinator.read_latest

    async def damaged(coordinator: Coordinator, key: bytes) -> bytes | None:
        if key == system_settings._ROW:
            raise StorageError("data is damaged", "XX001")
        return await read_latest(coordinator, key)

    return patch.object(Coordinator, "read_latest", damaged)


@pytest.mark.interpreted
@given_by(run_scene, nodes=1, shards=1)
async def test_a_process_that_cannot_read_a_new_role_takes_no_write(cluster: Cluster) -> None:
    client = await cluster.session(1)
    with role_unreadable():
        await system_settings.read_settings(cluster[1].instance)
        await client.run("CREATE TABLE t (n int)")  # it still knows its role
        with pytest.raises(StorageError):
            await become(cluster, ClusterRole.DEMOTED)
        assert await client.outcome("INSERT INTO t VALUES (1)") == "25006"
    await until(lambda: cluster[1].instance.live.role is ClusterRole.DEMOTED)


@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("role", "afterwards"),
    [
        (ClusterRole.DEMOTED, "25006"),
        (ClusterRole.PRIMARY, "ok"),
    ],
)
def test_a_process_that_cannot_read_its_role_tries_again_and_takes_no_write_in_doubt(
    role: ClusterRole, afterwards: str
) -> None:
    async def scene(cluster: Cluster) -> None:
        node = cluster[1]
        await (await cluster.session(1)).run("CREATE TABLE t (n int)", "ALTER SYSTEM SET max_connections = 7")
        if role is not ClusterRole.PRIMARY:
            await become(cluster, role)
        node.config = replace(node.config, cluster=replace(node.config.cluster, alter_system=False))  # the way back in
        with role_unreadable():
            await cluster.restart(1)
            await asyncio.sleep(1)
            client = await cluster.session(1)
            assert await client.outcome("INSERT INTO t VALUES (1)") == "25006"
        await until(node.instance.knows_role.is_set)
        assert await client.outcome("INSERT INTO t VALUES (1)") == afterwards

    run_scene(scene, nodes=1, shards=1)


@pytest.mark.interpreted
@pytest.mark.parametrize("restarts", [True, False])
def test_a_process_that_cannot_read_the_stored_rules_admits_nobody(restarts: bool) -> None:
    async def scene(cluster: Cluster) -> None:
        root = await cluster.session(1)
        await root.run("CREATE ROLE app LOGIN")
        rules = "ALTER SYSTEM SET security.rules = 'host all shardforge all trust'"
        if restarts:
            await root.run(rules)
        with role_unreadable():
            await (cluster.restart(1) if restarts else root.run(rules))
            for user in ("app", "shardforge"):
                with pytest.raises(DatabaseError):
                    await cluster.session(1, user=user, database="shardforge")
            sessions = cluster[1].node.sessions
            assert not sessions.ready
            assert not sessions.trusts(LOOPBACK)
        await until(lambda: sessions.ready)
        await cluster.session(1)
        with pytest.raises(DatabaseError):
            await cluster.session(1, user="app", database="shardforge")

    run_scene(scene, nodes=1, shards=1)


@pytest.mark.slow
@given_by(run_scene, nodes=1, shards=1)
async def test_the_subscriptions_of_a_demoted_cluster_rest_and_go_on_afterwards(cluster: Cluster) -> None:
    source = await cluster.session(1)
    await source.run("CREATE DATABASE mirror", "CREATE TABLE t (n int)", "CREATE PUBLICATION p FOR TABLE t")
    mirror = await cluster.session(1, database="mirror")
    await mirror.run("CREATE TABLE t (n int)", "CREATE SUBSCRIPTION s CONNECTION 'shardforge' PUBLICATION p")
    await has_copied(mirror, 1)
    await mirror.run("ALTER SUBSCRIPTION s DISABLE")
    await source.run("INSERT INTO t VALUES (1)")
    await mirror.run("ALTER SUBSCRIPTION s ENABLE")
    await become(cluster, ClusterRole.DEMOTED)
    await cluster.restart(1)
    await asyncio.sleep(3)
    mirror = await cluster.session(1, database="mirror")
    assert (await mirror.rows("TABLE t"), cluster[1].instance.attempts) == ([], {})
    await become(cluster, ClusterRole.PRIMARY)
    await asyncio.sleep(3)
    assert await mirror.rows("TABLE t") == [(1,)]
