"""Counts the messages in a large cluster without faults, to show which process would be its bottleneck.

The replicas are spread out from the start. Every node has the same clients, which pick rows uniformly from all shards.
A message is counted for both its sender and its receiver. A call and its response are two messages. The Raft messages
in one frame count as one, regardless of how many groups they belong to.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise

from shardforge.cluster.placement import META_VOTERS
from shardforge.encoding.keys import colocated_boundary
from shardforge.ids import NodeId, ShardId
from shardforge.shard.state.descriptor import ShardDescriptor, Span, initial_shards
from shardforge.sim.cluster import FACTOR, STEADY, SimNode, end_all
from shardforge.sim.network import Parcel
from shardforge.sim.run import HEAL_SECONDS, play
from shardforge.sim.world import World

HASHES = 1 << 16
ACCOUNTS = 1_000_000
CLIENTS = 2
"""The number of clients per node. They have no think time between transactions."""
PHASE_SECONDS = 0.5
TICK_SECONDS = 0.1
_READ = "SELECT balance FROM account WHERE id = $1::int"
_ADD = """INSERT INTO account VALUES ($1::int, $2::int)
    ON CONFLICT (id) DO UPDATE SET balance = account.balance + excluded.balance"""


@dataclass(slots=True)
class Phase:
    """The message counts for one interval of virtual time."""

    name: str
    seconds: float
    transactions: int
    controller: NodeId | None
    messages: Counter[tuple[NodeId, str]]

    @property
    def methods(self) -> list[str]:
        """The kinds of message, most frequent first."""
        return sorted({method for _, method in self.messages}, key=lambda method: (-self.count(method), method))

    def by_node(self, method: str = "") -> Counter[NodeId]:
        """How many messages of a kind, or of all kinds, each node has sent and received."""
        counts: Counter[NodeId] = Counter()
        for (node, kind), count in self.messages.items():
            counts[node] += count if method in ("", kind) else 0
        return counts

    def count(self, method: str = "") -> int:
        """Return the number of messages of one kind, or of all kinds."""
        return self.by_node(method).total() // 2

    def busiest(self, method: str = "") -> tuple[NodeId, float]:
        """Return the node with the most messages, and its share of the counts.

        The share is at most 0.5, because each message counts for both its sender and its receiver.
        """
        counts = self.by_node(method)
        [(node, count)] = counts.most_common(1)
        return node, count / counts.total()


@dataclass(slots=True)
class Traffic:
    """The result of `measure`."""

    phases: list[Phase] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)


def measure(seed: int, nodes: int, shards: int) -> Traffic:
    """Start a cluster, leave it idle, and then put it under load."""
    traffic = Traffic()
    traffic.violations += play(seed, lambda: _Measurement(traffic, seed, nodes, shards).run())
    return traffic


def _spread_shards(count: int, nodes: int) -> list[ShardDescriptor]:
    """Return shards with equal ranges of shard key hashes. Each node shares its Raft groups with many other nodes."""
    voters = META_VOTERS if nodes >= META_VOTERS else min(nodes, FACTOR)
    meta, data = initial_shards(1, [NodeId(node + 1) for node in range(voters)])
    bounds = [data.span.start, *(colocated_boundary(n * HASHES // count) for n in range(1, count)), data.span.end]
    shards = [meta]
    for number, (start, end) in enumerate(pairwise(bounds)):
        stride = 1 + number // nodes % max(1, nodes // FACTOR)
        members = {NodeId(1 + (number + replica * stride) % nodes) for replica in range(FACTOR)}
        shards.append(ShardDescriptor(ShardId(number + 1), Span(start, end), voters=tuple(sorted(members))))
    return shards


class _Measurement:
    def __init__(self, traffic: Traffic, seed: int, nodes: int, shards: int) -> None:
        self._traffic = traffic
        self._world = World(seed)
        spread = _spread_shards(shards, nodes)
        self._nodes = [SimNode(self._world, n + 1, nodes, shards=spread, settings=STEADY) for n in range(nodes)]
        self._began = 0.0
        self._transactions = 0
        self._messages: Counter[tuple[NodeId, str]] = Counter()
        self._world.intercept = self._count

    def _count(self, parcel: Parcel) -> bool:
        call = parcel.call
        kind = parcel.method if call is None else type(call).__name__
        self._messages.update(((parcel.sender, kind), (parcel.to, kind)))
        return False

    async def run(self) -> None:
        """Run the phases in order."""
        try:
            async with asyncio.timeout(HEAL_SECONDS):
                await self._start()
                self._end_phase("start")
                await asyncio.sleep(PHASE_SECONDS)
                self._end_phase("rest")
                await asyncio.gather(*(node.begin(self._run_client(node)) for node in self._nodes * CLIENTS))
                self._end_phase("load")
        except TimeoutError:
            self._traffic.violations.append(f"the cluster did not do its work within {HEAL_SECONDS:g} s")
        finally:
            await end_all(self._nodes)

    async def _start(self) -> None:
        for node in self._nodes:
            node.start()
        while not all(node.serves for node in self._nodes):  # noqa: ASYNC110 - polls several nodes from outside
            await asyncio.sleep(TICK_SECONDS)
        session = self._nodes[0].session()
        await session.execute("CREATE TABLE account (id int PRIMARY KEY, balance int) WITH (shard_key = 'id')")
        await session.close()
        await asyncio.sleep(PHASE_SECONDS)

    async def _run_client(self, node: SimNode) -> None:
        """Read a row, change a row, and transfer between two rows, in turn."""
        session, loop = node.session(), asyncio.get_running_loop()
        while loop.time() < self._began + PHASE_SECONDS:
            read, changed, *pair = self._world.random.sample(range(ACCOUNTS), 4)
            await session.execute(_READ, (read,))
            await session.execute(_ADD, (changed, 0))
            await session.execute("BEGIN")
            await session.execute(_ADD, (min(pair), -1))
            await session.execute(_ADD, (max(pair), 1))
            await session.execute("COMMIT")
            self._transactions += 3
        await session.close()

    def _end_phase(self, name: str) -> None:
        now = asyncio.get_running_loop().time()
        phase = Phase(name, now - self._began, self._transactions, self._nodes[0].believed, self._messages)
        self._traffic.phases.append(phase)
        self._began, self._messages = now, Counter()
