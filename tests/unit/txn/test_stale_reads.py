"""Reading at closed timestamps: whom a follower answers, at which timestamp, and what it refuses."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from shardforge.ids import ShardId, Timestamp
from shardforge.node import Node
from shardforge.node.stale_reads import StaleReads
from shardforge.server.follower import LEVEL, READ_ONLY, level_for
from shardforge.shard.leader.garbage import LOW_SPACE_RETENTION_US
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Clear, Collect
from shardforge.sql.catalog import codec
from shardforge.sql.session.session import Session
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.space import Pressure, Space
from shardforge.txn.stale.closed import OFFERS_MAX, Closed, ClosedTimestamps, closed_now
from shardforge.txn.store import Store
from tests.asynchronous import given_by
from tests.inprocess import MEMORY, answer, run, running_node, session_of
from tests.three_nodes import running_three, until

SHARD = ShardId(1)


# ---- whom it answers ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("given", "role", "cluster", "level"),
    [
        ({}, {}, "strong", "strong"),
        ({LEVEL: "bounded"}, {}, "strong", "bounded"),
        ({LEVEL.upper(): "eventual"}, {}, "strong", "eventual"),
        ({LEVEL: "strong"}, {LEVEL: "bounded", READ_ONLY: "on"}, "bounded", "strong"),
        ({LEVEL: "bounded", READ_ONLY: "off"}, {}, "strong", "strong"),
        ({LEVEL: "sometimes"}, {}, "bounded", "strong"),
        # Nobody who may write is refused because of a default.
        ({}, {}, "bounded", "strong"),
        ({}, {LEVEL: "eventual"}, "bounded", "strong"),
        ({READ_ONLY: "off"}, {READ_ONLY: "on"}, "bounded", "strong"),
        ({READ_ONLY: "true"}, {}, "bounded", "bounded"),
        ({READ_ONLY: "on"}, {LEVEL: "eventual"}, "bounded", "eventual"),
        ({READ_ONLY: "on"}, {LEVEL: "strong"}, "bounded", "strong"),
        ({}, {LEVEL: "eventual", READ_ONLY: "on"}, "strong", "eventual"),
    ],
)
def test_whom_a_follower_answers(given: dict[str, str], role: dict[str, str], cluster: str, level: str) -> None:
    assert level_for(given, role, cluster) == level


# ---- which timestamp ---------------------------------------------------------------------------------


def test_a_shard_that_is_not_here_does_not_hold_up_what_comes_later():
    node = ClosedTimestamps()
    node.offer(Closed(Timestamp(10), {SHARD: 5, ShardId(9): 1}, Timestamp(10)), 100)
    node.offer(Closed(Timestamp(20), {SHARD: 6}, Timestamp(20)), 200)
    assert node.usable({SHARD: 6}) == 20
    assert not node.waiting


def test_a_node_that_is_far_behind_finds_what_it_can_serve():
    node = ClosedTimestamps()
    for number in range(1, 20 * OFFERS_MAX):
        node.offer(Closed(Timestamp(number), {SHARD: number}, Timestamp(number)), number)
    behind = 18 * OFFERS_MAX
    assert behind / 2 < node.usable({SHARD: behind}) <= behind


@pytest.mark.parametrize("kind", [Collect, Clear])
def test_what_is_removed_leaves_a_note_for_readers_of_the_past(kind: type[Collect | Clear]):
    engine = MemoryEngine()
    for index, (horizon, gc_threshold) in enumerate(((7, 7), (5, 7), (9, 9)), start=1):
        application = Application(engine, 1)
        application.apply(kind([], Timestamp(horizon)))
        engine.write(application.finish(index))
        assert mvcc.gc_threshold(engine) == gc_threshold
        assert application.gc_threshold == (horizon if horizon == gc_threshold else 0)


# ---- sessions ----------------------------------------------------------------------------------------


def followed(test: Callable[[Session, Session, Node, Node], Awaitable[None]]) -> None:
    """Run a test with a session on the controller and one on a follower, and the two nodes."""

    async def body() -> None:
        async with running_three() as three:
            controller = await three.controller()
            node = next(node for node in three.nodes.values() if node is not controller)
            writer = session_of(controller)
            await run(writer, "CREATE TABLE t (a int PRIMARY KEY, b int)")
            await run(writer, "INSERT INTO t SELECT g, 0 FROM generate_series(1, 50) g")
            await caught_up(stale_reads_of(node), "bounded")
            instance = await stale_reads_of(node).ready("bounded")
            assert instance is not None
            reader = Session(instance, user="shardforge", database="shardforge")
            await run(reader, "SET shardforge.consistency_level = 'bounded'")
            await test(writer, reader, controller, node)
            await reader.close()

    asyncio.run(body())


def stale_reads_of(node: Node) -> StaleReads:
    return node.lifecycle.stale_reads


async def caught_up(stale_reads: StaleReads, level: str) -> None:
    """Return when what was committed until now can be read."""
    asked_us = stale_reads._clock.monotonic_ns() // 1000
    async with asyncio.timeout(10):
        while stale_reads.closed.asked_us <= asked_us:
            await stale_reads.ready(level)
            await asyncio.sleep(0.005)


@given_by(followed)
async def test_statements_move_on_and_transactions_stay(writer: Session, reader: Session, _: Node, node: Node):
    total = "SELECT count(*), sum(b) FROM t"
    assert await run(reader, total) == [(50, 0)]
    await run(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert await run(reader, total) == [(50, 0)]
    await run(writer, "UPDATE t SET b = 1")
    await run(writer, "ALTER TABLE t ADD COLUMN c int DEFAULT 5")
    await caught_up(stale_reads_of(node), "bounded")
    assert await run(reader, total) == [(50, 0)]
    assert await run(reader, "SELECT * FROM t WHERE a = 1") == [(1, 0)], "the schema of then"
    await run(reader, "COMMIT")
    assert await run(reader, total) == [(50, 50)]
    assert await run(reader, "SELECT * FROM t WHERE a = 1") == [(1, 1, 5)]
    await run(reader, "BEGIN")
    assert await run(reader, total) == [(50, 50)]
    await run(writer, "UPDATE t SET b = 2")
    await caught_up(stale_reads_of(node), "bounded")
    assert await run(reader, total) == [(50, 100)], "READ COMMITTED"
    await run(reader, "COMMIT")


@given_by(followed)
async def test_a_cursor_keeps_the_state_and_the_schema_that_it_began_with(
    writer: Session, reader: Session, _: Node, node: Node
):
    await run(reader, "BEGIN")
    await run(reader, "DECLARE c CURSOR FOR SELECT * FROM t")
    await run(writer, "UPDATE t SET b = 1")
    await run(writer, "ALTER TABLE t ADD COLUMN c int DEFAULT 5")
    await caught_up(stale_reads_of(node), "bounded")
    assert await run(reader, "SELECT sum(b) FROM t") == [(0,)]
    assert await run(reader, "SELECT * FROM t WHERE a = 3") == [(3, 0)]
    rows = await run(reader, "FETCH ALL FROM c")
    assert sorted(rows) == [(number, 0) for number in range(1, 51)]
    assert await run(reader, "SELECT sum(b), max(c) FROM t") == [(50, 5)]
    await run(reader, "COMMIT")


def test_what_was_removed_is_refused_and_never_missed(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("shardforge.sql.catalog.purge.PAUSE_SECONDS", 0)

    async def test(writer: Session, reader: Session, _: Node, node: Node) -> None:
        await run(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert await run(reader, "SELECT count(*) FROM t") == [(50,)]
        await run(writer, "DROP TABLE t")
        host = node.host
        assert host is not None
        await until(lambda: any(replica.machine.gc_threshold for replica in host.replicas))
        assert await answer(reader, "SELECT count(*) FROM t") == "72000"
        assert await answer(reader, "SELECT 1") == "25P02"
        await run(reader, "ROLLBACK")
        await caught_up(stale_reads_of(node), "bounded")
        assert await answer(reader, "SELECT count(*) FROM t") == "42P01"

    followed(test)


@pytest.mark.interpreted
def test_bounded_waits_and_then_refuses_what_is_too_old(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("shardforge.txn.stale.store.WAIT_SECONDS", 0.05)

    async def test(_writer: Session, reader: Session, _: Node, node: Node) -> None:
        stale_reads = stale_reads_of(node)
        assert await run(reader, "SELECT b FROM t WHERE a = 1") == [(0,)]
        silent = asyncio.Event()

        async def ask_nothing() -> None:
            silent.set()

        monkeypatch.setattr(stale_reads, "_ask", ask_nothing)
        await silent.wait()  # the answer to a question that was under way would make the data fresh again
        closed = stale_reads.closed
        await until(lambda: reader.instance.stale_store.ready(None) and not closed.waiting)
        closed.asked_us -= reader.instance.config.replication.max_staleness_ms * 1000
        for sql in (
            "SELECT count(*) FROM t",
            "SELECT b FROM t WHERE a = 1",
            "EXPLAIN ANALYZE TABLE t",
        ):
            assert await answer(reader, sql) == "57P03"
        assert await stale_reads.ready("bounded") is None, "others read strongly"
        await run(reader, "SET shardforge.consistency_level = 'eventual'")
        assert await run(reader, "SELECT count(*) FROM t") == [(50,)]
        assert await run(reader, "SELECT b FROM t WHERE a = 1") == [(0,)]
        assert await stale_reads.ready("eventual") is reader.instance

    followed(test)


@given_by(followed)
async def test_sessions_go_on_when_their_node_becomes_the_controller(
    _writer: Session, reader: Session, controller: Node, node: Node
):
    controller.host.meta.group.hand_over(node.id)
    await until(lambda: node.controller)
    await run(session_of(node), "INSERT INTO t VALUES (100, 0)")
    await caught_up(stale_reads_of(node), "bounded")
    assert await run(reader, "SELECT count(*) FROM t") == [(51,)]
    assert await answer(reader, "INSERT INTO t VALUES (101, 0)") == "25006"


def test_a_dropped_table_is_gone_though_its_deletion_was_collected():
    """Its descriptor and its tombstone are both gone, so only the catalog's log tells of the change."""

    async def test(writer: Session, reader: Session, controller: Node, node: Node) -> None:
        assert await run(reader, "SELECT count(*) FROM t") == [(50,)]
        [table] = writer.catalog.tables()
        key = codec.descriptor_key("relation", writer.catalog.database.id, table.id)
        await run(writer, "DROP TABLE t")
        host = controller.host
        assert host is not None
        collected = asyncio.get_running_loop().create_future()
        now = (await closed_now(controller.services)).timestamp
        versions = mvcc.garbage(host.meta.machine.engine, key, key + b"\x00", now).keys
        assert len(versions) >= 2
        host.meta.propose(Collect(versions, Timestamp(now + 1)), collected.set_result)
        await collected
        await run(writer, "CREATE TABLE later (id int)")
        await caught_up(stale_reads_of(node), "bounded")
        assert await answer(reader, "SELECT count(*) FROM t") == "42P01"

    followed(test)


@pytest.mark.parametrize(("retention_sec", "kept_us"), [(600, LOW_SPACE_RETENTION_US), (2, 2_000_000)])
async def test_a_full_disk_keeps_what_followers_read(retention_sec: int, kept_us: int):
    storage = replace(MEMORY.storage, gc_retention_sec=retention_sec)
    async with running_node(replace(MEMORY, storage=storage)) as node:
        session = session_of(node)
        store = session.instance.store
        assert isinstance(store, Store)
        newest = store.oracle.last
        assert store.services.leaders.garbage.horizon() == newest - retention_sec * 1_000_000
        node.host.set_space(Space(Pressure.LOW, 10, 1000))
        assert store.services.leaders.garbage.horizon() == newest - kept_us


@given_by(followed)
async def test_a_follower_scans_as_a_leader_does(writer: Session, reader: Session, _serving: Node, node: Node):
    await run(writer, "CREATE INDEX ON t (b)")
    await run(writer, "INSERT INTO t SELECT g, g % 7 FROM generate_series(51, 1500) g")
    await run(writer, "DELETE FROM t WHERE a BETWEEN 100 AND 700")
    await caught_up(stale_reads_of(node), "bounded")
    for query in (
        "SELECT * FROM t ORDER BY a",
        "SELECT * FROM t WHERE a < 1000 ORDER BY a DESC LIMIT 320",
        "SELECT count(*) FROM t",
        "SELECT a FROM t WHERE b IN (2, 5) ORDER BY a",
        "SELECT g, (SELECT max(a) FROM t WHERE b = g) FROM generate_series(0, 9) g",
        "SELECT pg_relation_size('t') > 0",
    ):
        assert await run(reader, query) == await run(writer, query), query
    assert [row[:4] for row in await run(reader, "SHOW SHARDS")] == [
        row[:4] for row in await run(writer, "SHOW SHARDS")
    ]
