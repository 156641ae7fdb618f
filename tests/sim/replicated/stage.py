"""Four nodes and one data shard, which node 1 leads. Node 4 has no replica, so it needs a call for any uncached row."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from shardforge.shard.calls.controller import Renew
from shardforge.shard.calls.messages import Call
from shardforge.sim.network import Parcel
from tests.sim.scenes import Cluster, SceneClient, run_scene

type Scene = Callable[[Cluster], Awaitable[None]]

FAR = 4
SCHEMA = (
    "CREATE TABLE currency (id int PRIMARY KEY, code text UNIQUE, rate int) WITH (sharding = 'replicated')",
    "CREATE TABLE sale (tenant int, id int, currency int REFERENCES currency DEFERRABLE,"
    " code text REFERENCES currency (code), PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant')",
    "INSERT INTO currency VALUES (1, 'a', 10), (2, 'b', 20), (3, 'c', 30)",
    "INSERT INTO sale VALUES (1, 0, 3, 'c')",
)
RATE = "SELECT rate FROM currency WHERE id = 1"
RAISE = "UPDATE currency SET rate = 11 WHERE id = 1"
SELL = "INSERT INTO sale VALUES (1, 1, 1, 'a')"


def play(scene: Scene, **how: object) -> None:
    run_scene(scene, nodes=FAR, shards=1, **how)


async def clients(cluster: Cluster, *, warm: bool = True) -> tuple[SceneClient, SceneClient]:
    """A writer at node 2, and a reader at the far node."""
    writer, reader = await cluster.session(2), await cluster.session(FAR)
    await writer.run(*SCHEMA)
    if warm:
        await warm_up(reader)
    return writer, reader


async def warm_up(client: SceneClient) -> None:
    """Fill both indexes of the table in the client's process, once the last mark is gone."""
    for query in ("SELECT 1", RATE, "SELECT rate FROM currency WHERE code = 'a'"):
        await client.run(query)
        await asyncio.sleep(0.3)


async def calls(cluster: Cluster, work: Awaitable[object], sender: int = FAR) -> list[str]:
    """The calls to leaders and to the controller that a node makes during some work, apart from its lease."""
    seen: list[str] = []

    def note(parcel: Parcel) -> bool:
        if not isinstance(parcel.call, Renew):
            seen.append(type(parcel.call).__name__)
        return False

    watch = cluster.hold(Call, sender=sender, when=note)
    await work
    watch.release()
    return seen
