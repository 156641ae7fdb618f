"""Three machines of two processes: nodes 1 and 4, 2 and 5, 3 and 6. Nodes 1 to 3 have the replicas, and 1 leads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from shardforge.ids import META_SHARD
from shardforge.rpc.calls import unpack
from shardforge.shard.copies.copy import Copy
from shardforge.shard.leader.reclaim import LOCK_RECLAIM
from shardforge.sim.network import Parcel
from tests.sim.scenes import Cluster, Held, SceneClient, run_scene, until

BY_KEY = "SELECT n FROM t WHERE id = 1"
SCAN = "SELECT sum(n) FROM t WHERE id BETWEEN 1 AND 200"
ADD = "UPDATE t SET n = n + 1 WHERE id = 1"
TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 0) WITH (sharding = 'range')"
SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ"


class Stage:
    """Table `t` has the rows 1 to 3, all with n = 0. The `writer` is at node 1."""

    def __init__(self, cluster: Cluster, writer: SceneClient) -> None:
        self.cluster, self.writer = cluster, writer

    def copy_at(self, node: int) -> Copy | None:
        return self.cluster[node].services.client.router.shard_of(b"r").copy

    async def reader(self, node: int) -> SceneClient:
        """A client whose process has a copy, and has the row 1 in its cache."""
        client = await self.cluster.session(node)
        async with asyncio.timeout(10):
            while self.copy_at(node) is None:
                await client.run("SELECT n FROM t WHERE id > 2")
                await asyncio.sleep(0.01)
        return client

    async def warm_reader(self, node: int) -> SceneClient:
        client = await self.reader(node)
        await client.run(*3 * (SCAN, BY_KEY))
        return client

    def keep_unaware(self, node: int) -> Held:
        """A node hears of no new tenure of a data shard."""

        def is_about_data(parcel: Parcel) -> bool:
            return unpack(parcel.body, LOCK_RECLAIM.takes)[1].descriptor.id != META_SHARD

        return self.cluster.hold(LOCK_RECLAIM, to=node, count=None, when=is_about_data)

    async def opened(self, held: Held, *others: int) -> None:
        """Return when shard 1 takes commits at a node other than these. Its reclaim waits for nobody."""

        def is_open() -> bool:
            held.time_out()
            nodes = [node for node in self.cluster.nodes if node.running and node.id not in others]
            return any(leader.open for node in nodes if (leader := node.services.leaders.led.get(1)))

        await until(is_open)

    async def declare_dead(self, node: int) -> None:
        """A process is off the roster, and hears nothing any more. It still sees the shared memory."""
        membership = self.cluster[node].store.membership
        self.cluster.cut(node)
        membership.give_up_lease()
        await self.cluster[1].services.oracle.report_exit(membership.incarnation)


Scene = Callable[[Stage], Awaitable[None]]


def play(scene: Scene, *, machines: int = 3, processes: int = 2, **how: object) -> None:
    async def staged(cluster: Cluster) -> None:
        writer = await cluster.session(1)
        await writer.run(TABLE, "INSERT INTO t VALUES (1), (2), (3)")
        await asyncio.sleep(0.1)
        await scene(Stage(cluster, writer))

    run_scene(staged, nodes=machines * processes, processes=processes, shards=1, **how)
