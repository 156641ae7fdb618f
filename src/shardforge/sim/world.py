"""Simulates the environment of the nodes: network conditions, clock drift and jumps, slow or failing disks, and pauses.

Faults change the fields of the `World`, and the simulated networks, disks and clocks consult them on each operation.
Every random choice comes from the world's single generator. Every delivered frame is hashed into `World.trace`, so
comparing the traces of two runs with the same seed shows whether they were identical.
"""

from __future__ import annotations

import asyncio
import errno
import random
import zlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from shardforge.backup.archive import Archive
from shardforge.cluster.key import ClusterKey
from shardforge.ids import NodeId
from shardforge.ports import Synced
from shardforge.sim.files import Fails, Operation, SimFiles
from shardforge.sim.true_time import TrueTime

if TYPE_CHECKING:
    from shardforge.sim.machines import SimMachine
    from shardforge.sim.network import Parcel, SimNetwork


SLOWNESS = 100
"""The slowdown factor of a slow disk."""
LOOK_SECONDS = 0.1
"""The interval at which a delayed disk call checks whether the disk has recovered."""
RETRANSMISSION_SECONDS = 0.2
"""TCP's initial retransmission timeout. It doubles with each further loss."""


@dataclass(slots=True)
class Weather:
    """The current conditions of the network and the disks."""

    loss: float = 0.0
    duplicates: float = 0.0
    delay_seconds: float = 0.001
    spike: float = 0.0
    """The fraction of frames that take up to a hundred times longer, and so are reordered."""
    late: float = 0.0
    """The fraction of calls that arrive after their callers have timed out."""
    disk_seconds: float = 0.0005
    worker_faults: float = 0.0
    """The fraction of calls in which a bulk worker dies, or finds its disk full or failing."""


class World:
    """The shared environment of one simulated cluster."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.cluster_id = f"simulated-{seed}"
        self.key = ClusterKey()
        """The newest cluster key that a member has stored."""
        self.time = TrueTime()
        self.weather = Weather()
        self.places: dict[str, Callable[[], Awaitable[Archive]]] = {}
        """Functions that open the backup archives that a cluster writes or follows, by destination name."""
        self.networks: dict[str, SimNetwork] = {}
        """The running processes by address.

        A clone has its original's id, and shares the faults injected for that id.
        """
        self.apart: set[frozenset[str]] = set()
        """Pairs of addresses that cannot communicate."""
        self.intercept: Callable[[Parcel], bool] = lambda _parcel: False
        """Called for every message. Returning True removes it from the network, for a test scenario to deliver."""
        self.watchers: list[Callable[[Parcel], None]] = []
        """Read-only observers that see every message before `intercept` does."""
        self.cut: set[tuple[NodeId, NodeId]] = set()
        """The (from, to) pairs whose messages are dropped."""
        self.blocked: set[tuple[NodeId, NodeId]] = set()
        """The (from, to) pairs in which `from` cannot open a connection.

        Its frames and calls are lost, but it can still respond to calls from the other side.
        """
        self.avoided: set[NodeId] = set()
        """The nodes to which clients send no new requests."""
        self.listeners: list[Callable[[], Any]] = []
        """For each node, a function that returns a new connection to it, or None if it is not running."""
        self.slow: set[NodeId] = set()
        """Nodes whose disks are slow."""
        self.disk_delays: dict[NodeId, float] = {}
        """The extra latency of each disk call, by node."""
        self.distances: dict[NodeId, float] = {}
        """The extra latency of each message to or from a node."""
        self.losses: dict[NodeId, float] = {}
        """The packet loss rate of each node's links. This delays messages but does not lose them."""
        self.stall_seconds_max = float("inf")
        """The maximum delay caused by a packet that is lost repeatedly."""
        self.broken: dict[NodeId, int] = {}
        """The errno with which each broken disk fails all changes. ENOSPC fails only operations that need space."""
        self.bugs: list[str] = []
        """The internal errors that stopped replicas. They are recorded here because a restart would hide them."""
        self.failing: dict[NodeId, Fails] = {}
        """The callbacks that fail individual disk operations, by node."""
        self.machines: dict[NodeId, SimMachine] = {}
        """The machines that run several processes, by the id of their first process."""
        self.trace = 0
        self.deliveries = 0
        self._paused: dict[NodeId, asyncio.Event] = {}
        self._stalled_until: dict[tuple[NodeId, NodeId], float] = {}

    def note(self, what: bytes) -> None:
        """Hash an event into the trace."""
        now = asyncio.get_running_loop().time()
        self.trace = zlib.crc32(b"%.9f %s" % (now, what), self.trace)

    def delay(self) -> float:
        """Return a random latency for one frame."""
        weather = self.weather
        latency = weather.delay_seconds * (0.5 + self.random.random())
        if weather.spike and self.random.random() < weather.spike:
            latency *= self.random.uniform(1, 100)
        return latency

    def transit(self, sender: NodeId, receiver: NodeId) -> float:
        """Return the latency of a message from one node to another."""
        latency = self.delay()
        if self.distances:
            latency += max(self.distances.get(sender, 0.0), self.distances.get(receiver, 0.0))
        return latency + self._stall(sender, receiver) if self.losses else latency

    def _stall(self, sender: NodeId, receiver: NodeId) -> float:
        """Return how long a message waits for the retransmission of a lost packet, its own or an earlier one."""
        now, loss = asyncio.get_running_loop().time(), max(self.losses.get(sender, 0.0), self.losses.get(receiver, 0.0))
        until, pause = self._stalled_until.get((sender, receiver), 0.0), RETRANSMISSION_SECONDS
        if until <= now:
            until = now
            while self.random.random() < loss:
                until, pause = min(until + pause, now + self.stall_seconds_max), 2 * pause
            self._stalled_until[sender, receiver] = until
        return until - now

    def arrives(self, sender: NodeId, receiver: NodeId) -> bool:
        """Whether a frame in flight is delivered."""
        if (sender, receiver) in self.cut:
            return False
        return not self.weather.loss or self.random.random() >= self.weather.loss

    def disk_error(self, node: NodeId, operation: Operation) -> int | None:
        """Return the errno with which a node's disk fails an operation now, or None."""
        code = self.broken.get(node)
        if code and (code != errno.ENOSPC or operation in ("grow", "create")):
            return code
        return self.failing[node](operation) if node in self.failing else None

    # ---- pauses ----------------------------------------------------------------------------------

    def pause(self, node: NodeId) -> None:
        """Pause a node. Time passes, but the node processes nothing."""
        self._paused.setdefault(node, asyncio.Event())

    def resume(self, node: NodeId) -> None:
        """Resume a paused node."""
        event = self._paused.pop(node, None)
        if event is not None:
            event.set()
            for network in self.networks.values():
                if network.node == node:
                    network.wake()

    def paused(self, node: NodeId) -> bool:
        """Whether the node is paused."""
        return node in self._paused

    async def while_paused(self, node: NodeId) -> None:
        """Wait until the node is not paused."""
        while (event := self._paused.get(node)) is not None:
            await event.wait()


class SimClock:
    """Implements `ports.Clock` for one node, at `rate` times the world's speed.

    Its wall time is true unless it jumps.
    """

    def __init__(self, world: World, node: NodeId, rate: float, wall_offset_us: int) -> None:
        self._world = world
        self._node = node
        self._rate = rate
        self.wall_offset_us = wall_offset_us
        self._waited_ns = self._full_until_ns = 0

    def monotonic_ns(self) -> int:
        """Return this clock's nanoseconds since the start of the simulation."""
        return int(asyncio.get_running_loop().time() * self._rate * 1e9)

    def wall_us(self) -> int:
        """This node's wall clock."""
        return self._world.time.now_us() + self.wall_offset_us

    def busy_ns(self) -> tuple[int, int]:
        """Return the time spent running, which is always 0, and the time spent waiting for a core (see `fill_core`)."""
        return 0, self._waited_ns - max(0, self._full_until_ns - self.monotonic_ns())

    def spent(self) -> tuple[int, int]:
        """Return the CPU time of all threads and the bytes read from disk. Both are 0 for a simulated node."""
        return self.busy_ns()[0], 0

    def fill_core(self, seconds: float) -> None:
        """Count exactly the next `seconds` as time that the node spends waiting for its core."""
        self._waited_ns = self.busy_ns()[1] + int(seconds * 1e9)
        self._full_until_ns = self.monotonic_ns() + int(seconds * 1e9)

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds` as measured by this clock."""
        await asyncio.sleep(seconds / self._rate)
        await self._world.while_paused(self._node)


class SimBlocking:
    """Implements `ports.Threads` for one node, without real threads.

    A blocking call takes the disk's latency in virtual time, and runs at a random point within that time.
    """

    def __init__(self, world: World, node: NodeId, files: SimFiles) -> None:
        self._world = world
        self._node = node
        self._files = files

    async def run[T](self, call: Callable[[], T]) -> T:
        """Run the call. If the node crashes before the chosen point, the call never happens."""
        world = self._world
        latency = world.weather.disk_seconds * (0.5 + world.random.random())
        if self._node in world.slow:
            latency *= SLOWNESS
        share = world.random.random()
        await asyncio.sleep(latency * share)
        waited = 0.0
        while waited < (delay := world.disk_delays.get(self._node, 0.0)):
            await asyncio.sleep(min(LOOK_SECONDS, delay - waited))
            waited += LOOK_SECONDS
        result = call()
        await asyncio.sleep(latency * (1 - share))
        await world.while_paused(self._node)
        return result

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        """Like `run`, for file syncs. All files share one call, because tasks are the main cost of a simulation."""
        errors: dict[int, OSError] = {}

        def sync() -> None:
            for descriptor in descriptors:
                try:
                    self._files.sync(descriptor)
                except OSError as error:
                    errors[descriptor] = error

        asyncio.create_task(self.run(sync)).add_done_callback(lambda task: None if task.cancelled() else done(errors))

    def close(self) -> None:
        """Do nothing, because there are no threads."""
