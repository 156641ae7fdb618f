"""Statements beside a new leader that takes long to find its shard's intents."""

import asyncio

import pytest

from shardforge.errors import StorageError
from shardforge.shard.client.client import UNREACHABLE_SECONDS
from shardforge.shard.leader import reclaim
from shardforge.shard.leader.recovery import recover_pending
from tests.sim.scenes import run_scene

pytestmark = pytest.mark.interpreted


async def slow(shard, blocking):
    await asyncio.sleep(2 * UNREACHABLE_SECONDS)
    await recover_pending(shard, blocking)


async def failing(_shard, _blocking):
    await asyncio.sleep(1)
    raise StorageError("there is no room")


@pytest.mark.parametrize(("recovery", "outcome"), [(slow, "ok"), (failing, "57P03")])
def test_statements_wait_for_a_slow_leader_but_not_for_one_that_keeps_failing(recovery, outcome, monkeypatch):
    async def scene(cluster):
        clients = [await cluster.session(node) for node in (1, 2, 3)]
        await clients[0].run("CREATE TABLE t (id int PRIMARY KEY)")
        keys = cluster.ids_in(1)
        monkeypatch.setattr(reclaim, "recover_pending", recovery)
        await cluster.lead(1, cluster.leader_of(1) % 3 + 1)
        # A lone change might still go to the former leader, and its outcome would be unknown then.
        inserts = [client.start("BEGIN", f"INSERT INTO t VALUES ({keys.pop()})") for client in clients]
        assert await asyncio.gather(*inserts) == [outcome] * 3

    run_scene(scene)
