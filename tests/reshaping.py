"""The controller's shard map over a store of one node, for tests that split and merge without a whole node."""

from __future__ import annotations

from shardforge.adapters.clock import SystemClock
from shardforge.node.controller.shard_map import ShardMap
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.rpc.calls import Calls
from shardforge.txn.shards.controller_rows import ControllerRows
from shardforge.txn.store import Store
from tests.fabric import no_peers
from tests.inline import Inline
from tests.peers import until


async def map_of(store: Store) -> ShardMap:
    """The map as a new controller finds it."""
    node, clock = store.host.node, SystemClock()
    leaders = ShardLeaders(store.services, Calls(node, no_peers(), lambda: node), Inline())
    shards = ShardMap(ControllerRows(store, clock), store.client, clock, leaders, lambda _: node)
    await shards.load()
    return shards


async def settled(store: Store) -> None:
    """Let a new controller settle what is half done."""
    shards = await map_of(store)
    await shards.reconcile_rows()
    await until(lambda: not shards.busy)
    assert all(row.is_decided for row in shards.rows.values())
