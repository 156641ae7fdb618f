"""Scripted scenes on a simulated cluster, in virtual time.

    async def scene(cluster):
        client = await cluster.session(2)
        await client.run("CREATE TABLE t (id int PRIMARY KEY)")
        await cluster.lead(1, 3)
        held = cluster.hold(OnePhaseCommit, answers=True)
        insert = client.start(f"INSERT INTO t VALUES ({cluster.ids_in(1)[0]})")
        await held.caught()
        await cluster.crash(3)
        assert await insert == "ok"

    run_scene(scene)

Nodes and data shards count from 1, and shard 0 is the meta shard. Tables are hashed. Nodes 1 to 3 begin with a replica
of every shard, and node 1 leads them all. Shards that are given as descriptors are led by their first voters.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from shardforge.encoding.keys import bucket_boundary, bucket_of
from shardforge.errors import DatabaseError
from shardforge.rpc.calls import Method
from shardforge.scheduler.yielding import preemptible
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.sim.cluster import STEADY, SimNode, end_all, founding_shards
from shardforge.sim.driver import Driver
from shardforge.sim.network import Parcel
from shardforge.sim.run import play
from shardforge.sim.world import World
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids

SCENE_SECONDS_MAX = 300


def now() -> float:
    return asyncio.get_running_loop().time()


async def until(holds: Callable[[], Any], seconds: float = 20) -> None:
    """Wait for a condition. Raises TimeoutError."""
    end = now() + seconds
    while not holds():
        if now() > end:
            raise TimeoutError(f"the condition did not hold within {seconds} s")
        await asyncio.sleep(0.005)


class SceneClient:
    """A client's connection to one node."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver

    async def rows(self, sql: str, *params: Any) -> list[tuple[Any, ...]]:
        return (await self.driver.execute(sql, params))[0]

    async def value(self, sql: str, *params: Any) -> Any:
        [(value,)] = await self.rows(sql, *params)
        return value

    async def run(self, *statements: str) -> None:
        for sql in statements:
            await self.driver.execute(sql)

    async def outcome(self, *statements: str) -> str:
        """The SQLSTATE of the first statement that fails, or "ok"."""
        try:
            await self.run(*statements)
        except DatabaseError as error:
            return error.sqlstate
        return "ok"

    def start(self, *statements: str) -> asyncio.Task[str]:
        """Run `outcome` beside the scene."""
        return asyncio.create_task(self.outcome(*statements))

    def close(self) -> None:
        self.driver.close()


class Held:
    """Messages that were taken out of the network. Their callers' time limits go on running."""

    def __init__(self, wanted: Callable[[Parcel], bool], count: int | None) -> None:
        self.parcels: list[Parcel] = []
        self._wanted = wanted
        self._left = float("inf") if count is None else count

    def takes(self, parcel: Parcel) -> bool:
        if self._left <= 0 or not self._wanted(parcel):
            return False
        self._left -= 1
        self.parcels.append(parcel)
        return True

    async def caught(self, count: int = 1) -> None:
        await until(lambda: len(self.parcels) >= count)

    def time_out(self) -> None:
        """Tell the callers now that no answer has come. The messages stay here, and are late when they are released."""
        for parcel in self.parcels:
            parcel.time_out()

    def release(self) -> None:
        """Deliver the messages, and take no more."""
        parcels, self.parcels, self._left = self.parcels, [], 0
        for parcel in parcels:
            asyncio.get_running_loop().call_soon(parcel.deliver)

    def drop(self) -> None:
        """Lose the messages, tell their callers, and take no more."""
        self.time_out()
        self.parcels, self._left = [], 0


class Cluster:
    """The nodes of a scene, by their numbers."""

    def __init__(self, seed: int, nodes: int, shards: int | list[ShardDescriptor], **how: Any) -> None:
        self.world = World(seed)
        voting = nodes // how.get("processes", 1) - how.get("observers", 0)
        self._shards = founding_shards(shards, voting) if isinstance(shards, int) else shards
        how = {"settings": STEADY, "shards": self._shards, **how}
        self.nodes = [SimNode(self.world, number, nodes, **how) for number in range(1, nodes + 1)]
        self._holds: list[Held] = []
        self.world.intercept = lambda parcel: any(held.takes(parcel) for held in self._holds)

    def __getitem__(self, node: int) -> SimNode:
        return self.nodes[node - 1]

    async def begin(self, led: int | None = None) -> None:
        for node in self.nodes:
            node.start()
        for shard in self._shards[:led]:
            await self.lead(shard.id, shard.voters[0])
        await until(lambda: all(node.serves for node in self.nodes) and self[1].controller)

    # ---- clients ---------------------------------------------------------------------------------

    async def session(self, node: int, **login: str) -> SceneClient:
        driver = self[node].connect()
        await driver.log_in(**login)
        return SceneClient(driver)

    def direct(self, node: int) -> Session:
        """A session without a connection. Work beside the scene runs in `cluster[node].begin(...)`."""
        return self[node].session()

    # ---- shards ----------------------------------------------------------------------------------

    @property
    def controller(self) -> int:
        """The node that leads the meta shard, or 0."""
        return self.leader_of(0)

    def leader_of(self, shard: int) -> int:
        """The node that leads a shard in the newest term, or 0."""
        replicas = [(node.host.find(shard), node.id) for node in self.nodes if node.running]
        return max([(one.led_term, node) for one, node in replicas if one and one.led_term], default=(0, 0))[1]

    def ids_in(self, shard: int) -> list[int]:
        """The integers below 1000 that lie in a shard as primary keys."""
        span = self[self.leader_of(shard)].host.find(shard).descriptor.span
        return [key for key in range(1000) if span.start <= boundary_of(key) < span.end]

    async def lead(self, shard: int, node: int) -> None:
        """Let a voter lead a shard. Its reclaim is over at the return, unless the scene keeps it from ending."""

        def arrived() -> bool:
            if (leader := self.leader_of(shard)) not in (0, node):
                self[leader].host.find(shard).group.hand_over(node)
            return leader == node

        await until(arrived)
        await asyncio.sleep(0.03)

    async def split(self, shard: int, at: bytes | None = None) -> int:
        """Split a shard at a key, or amid its buckets. Return the new shard, which has the upper keys."""
        if at is None:
            boundaries = sorted(map(boundary_of, self.ids_in(shard)))
            at = boundaries[len(boundaries) // 2]
        await until(lambda: self.controller and self[self.controller].controller)
        node = self[self.controller]
        child = await node.begin(node.controller.splitting.split(shard, at))
        await until(lambda: self.leader_of(child))
        return child

    # ---- faults ----------------------------------------------------------------------------------

    async def crash(self, node: int) -> None:
        if self[node].running:
            await self[node].crash()

    async def restart(self, *nodes: int) -> None:
        """Crash nodes that still run, start them, and wait until they serve."""
        for node in nodes:
            await self.crash(node)
        for node in nodes:
            self[node].start()
        await until(lambda: all(self[node].serves for node in nodes))

    def pause(self, node: int) -> None:
        self.world.pause(node)

    def resume(self, node: int) -> None:
        self.world.resume(node)

    def cut(self, node: int, *others: int) -> None:
        """Let nothing pass between a node and some others, or all."""
        for other in others or [one.id for one in self.nodes]:
            self.world.cut |= {(node, other), (other, node)}

    def heal(self) -> None:
        self.world.cut.clear()

    def hold(
        self,
        what: Method | type | str,
        *,
        sender: int = 0,
        to: int = 0,
        answers: bool = False,
        count: int | None = 1,
        when: Callable[[Parcel], bool] = lambda _: True,
    ) -> Held:
        """Take the next `count` calls from `sender` to `to` out of the network, or their answers. None takes all.

        `what` is a method, its name, the class of a call to a shard's leader, or "raft".
        """

        def wanted(parcel: Parcel) -> bool:
            if parcel.is_answer != answers or sender not in (0, parcel.sender) or to not in (0, parcel.to):
                return False
            if isinstance(what, type):
                return isinstance(parcel.call, what) and when(parcel)
            return parcel.method == getattr(what, "name", what) and when(parcel)

        self._holds.append(Held(wanted, count))
        return self._holds[-1]


def boundary_of(key: int) -> bytes:
    """The start of the bucket in which an integer lies as a primary key."""
    return bucket_boundary(bucket_of((key,), (oids.INT4,)))


def run_scene(
    scene: Callable[[Cluster], Awaitable[None]],
    *,
    nodes: int = 3,
    shards: int | list[ShardDescriptor] = 2,
    seed: int = 0,
    led: int | None = None,
    **how: Any,
) -> None:
    """Play a scene once all nodes serve. It also fails if a node logs an internal error.

    The first `led` shards, or all, begin with their first voter as leader. `how` goes to `SimNode`.
    """

    async def whole() -> None:
        cluster = Cluster(seed, nodes, shards, **how)
        try:
            async with asyncio.timeout(SCENE_SECONDS_MAX):
                await cluster.begin(led)
                await preemptible(scene(cluster))
        except DatabaseError as error:
            raise RuntimeError(f"the scene met {error!r}") from error
        finally:
            await end_all(cluster.nodes)

    if mistakes := play(seed, whole):
        raise RuntimeError(mistakes)
