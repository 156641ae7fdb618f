"""Damaged data on a node: transactions wait until they are repaired, and go on."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from unittest.mock import patch

import pytest

from shardforge.ids import META_SHARD
from shardforge.node import Node
from shardforge.storage.memory import MemoryEngine
from tests.asynchronous import async_fixture
from tests.inprocess import run, session_of
from tests.three_nodes import FAST, Three, running_three, until

CALM = replace(FAST, raft=replace(FAST.raft, election_timeout_ms=1200))


@async_fixture
async def calm() -> AsyncIterator[Three]:
    """Leaders change only if somebody wants that, however busy the machine is."""
    with (
        patch("tests.three_nodes.FAST", CALM),
        patch("shardforge.shard.replica.repair.SECONDS_MAX", 60.0),
        patch("shardforge.shard.leader.leader.REPLACED_SECONDS", 60.0),
    ):
        async with running_three() as three:
            yield three


def spoil(node: Node) -> None:
    """Let the disk lose all rows and definitions of a node."""
    for replica in node.host.replicas:
        assert isinstance(replica.machine.engine, MemoryEngine)
        replica.machine.engine.spoiled = frozenset(key for key in replica.machine.engine.pairs if key.startswith(b"v"))
        replica.machine.cache.clear()


@pytest.mark.interpreted
async def test_transactions_wait_for_damaged_data_and_go_on(calm: Three):
    node = await calm.controller()
    session = session_of(node)
    await run(session, "CREATE TABLE t (a int PRIMARY KEY, b int)")
    await run(session, "INSERT INTO t SELECT g, 1 FROM generate_series(1, 100) g")
    # To a new leader an intent may be a later commit, for which a serializable transaction gets 40001.
    await until(lambda: not any(one.metrics()["commit_marks"] for one in calm.nodes.values()))
    served = node.instance
    spoil(node)
    assert await run(session, "SELECT sum(b) FROM t") == [(100,)]
    await run(session, "BEGIN ISOLATION LEVEL SERIALIZABLE")
    await run(session, "SELECT sum(b) FROM t")
    spoil(node)
    await run(session, "UPDATE t SET b = 2 WHERE a = 1")
    spoil(node)
    await run(session, "COMMIT")
    spoil(node)
    await run(session, "CREATE TABLE u AS SELECT * FROM t WHERE b = 2")
    assert await run(session, "SELECT a FROM u") == [(1,)]
    await until(lambda: all(replica.damage is None for replica in node.host.replicas))
    assert node.instance is served, "it goes on serving"
    assert node.host.find(META_SHARD).led_term
