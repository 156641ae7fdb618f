"""The environment of simulated nodes: weather, clocks that drift and jump, disks that take time and break, pauses.

Every random choice comes from the world's one generator, and every delivery goes into its trace: equal seeds give equal
traces.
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
"""How many times as long a slow disk takes."""
LOOK_SECONDS = 0.1
"""How often a delayed call looks whether its disk is well again."""
RETRANSMISSION_SECONDS = 0.2
"""TCP sends a lost packet again after so long, and after twice as long if that is lost too."""


@dataclass(slots=True)
class Weather:
    """The current conditions of the network and the disks."""

    loss: float = 0.0
    duplicates: float = 0.0
    delay_seconds: float = 0.001
    spike: float = 0.0
    """The share of frames that take up to a hundred times as long, and so are overtaken."""
    late: float = 0.0
    """The share of calls that arrive after their callers have given up."""
    disk_seconds: float = 0.0005
    worker_faults: float = 0.0
    """The share of calls at which a bulk worker dies, or finds its disk full or failing."""


class World:
    """One simulation's surroundings."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.cluster_id = f"simulated-{seed}"
        self.key = ClusterKey()
        """The newest cluster key that a member has stored."""
        self.time = TrueTime()
        self.weather = Weather()
        self.places: dict[str, Callable[[], Awaitable[Archive]]] = {}
        """Opens the backups that a cluster makes or follows, by the name of their place."""
        self.networks: dict[str, SimNetwork] = {}
        """The running processes, by their addresses. A copy has its original's id, and shares the faults of that id."""
        self.apart: set[frozenset[str]] = set()
        """Pairs of addresses between which nothing passes."""
        self.intercept: Callable[[Parcel], bool] = lambda _parcel: False
        """Sees every message. True takes it out of the network, for a scripted scene to deliver."""
        self.watchers: list[Callable[[Parcel], None]] = []
        """Each sees every message before that, and changes nothing."""
        self.cut: set[tuple[NodeId, NodeId]] = set()
        """(from, to): what is lost on its way."""
        self.blocked: set[tuple[NodeId, NodeId]] = set()
        """(from, to): no connection can be made. Frames and calls are lost, but the other side's calls are answered."""
        self.avoided: set[NodeId] = set()
        """Nodes at which clients begin nothing."""
        self.listeners: list[Callable[[], Any]] = []
        """For each node: a new connection to it, or None while it does not run."""
        self.slow: set[NodeId] = set()
        """Nodes whose disks are slow."""
        self.disk_delays: dict[NodeId, float] = {}
        """The further seconds that each call to a node's disk takes."""
        self.distances: dict[NodeId, float] = {}
        """The further seconds that each message to or from a node takes."""
        self.losses: dict[NodeId, float] = {}
        """The share of packets that the links of a node lose. No message is lost by that, but each may be late."""
        self.stall_seconds_max = float("inf")
        """The longest wait behind a packet that is lost again and again."""
        self.broken: dict[NodeId, int] = {}
        """Nodes whose disks refuse every change, and with which errno. ENOSPC refuses only what takes room."""
        self.bugs: list[str] = []
        """The internal errors that have stopped replicas. The node's next start would hide them."""
        self.failing: dict[NodeId, Fails] = {}
        """Nodes whose disks refuse single operations."""
        self.machines: dict[NodeId, SimMachine] = {}
        """The machines that run several processes, by their first one."""
        self.trace = 0
        self.deliveries = 0
        self._paused: dict[NodeId, asyncio.Event] = {}
        self._stalled_until: dict[tuple[NodeId, NodeId], float] = {}

    def note(self, what: bytes) -> None:
        """Add to the trace."""
        now = asyncio.get_running_loop().time()
        self.trace = zlib.crc32(b"%.9f %s" % (now, what), self.trace)

    def delay(self) -> float:
        """How long a frame takes."""
        weather = self.weather
        taken = weather.delay_seconds * (0.5 + self.random.random())
        if weather.spike and self.random.random() < weather.spike:
            taken *= self.random.uniform(1, 100)
        return taken

    def transit(self, sender: NodeId, receiver: NodeId) -> float:
        """How long a message takes from one node to another."""
        taken = self.delay()
        if self.distances:
            taken += max(self.distances.get(sender, 0.0), self.distances.get(receiver, 0.0))
        return taken + self._stall(sender, receiver) if self.losses else taken

    def _stall(self, sender: NodeId, receiver: NodeId) -> float:
        """The seconds for which a message waits behind a lost packet, which may be its own."""
        now, loss = asyncio.get_running_loop().time(), max(self.losses.get(sender, 0.0), self.losses.get(receiver, 0.0))
        until, pause = self._stalled_until.get((sender, receiver), 0.0), RETRANSMISSION_SECONDS
        if until <= now:
            until = now
            while self.random.random() < loss:
                until, pause = min(until + pause, now + self.stall_seconds_max), 2 * pause
            self._stalled_until[sender, receiver] = until
        return until - now

    def arrives(self, sender: NodeId, receiver: NodeId) -> bool:
        """Whether a frame that is on its way comes through."""
        if (sender, receiver) in self.cut:
            return False
        return not self.weather.loss or self.random.random() >= self.weather.loss

    def disk_error(self, node: NodeId, operation: Operation) -> int | None:
        """The errno with which a node's disk refuses an operation now."""
        code = self.broken.get(node)
        if code and (code != errno.ENOSPC or operation in ("grow", "create")):
            return code
        return self.failing[node](operation) if node in self.failing else None

    # ---- pauses ----------------------------------------------------------------------------------

    def pause(self, node: NodeId) -> None:
        """Let a node stand still: time passes, and it notices nothing."""
        self._paused.setdefault(node, asyncio.Event())

    def resume(self, node: NodeId) -> None:
        """Let it go on where it was."""
        event = self._paused.pop(node, None)
        if event is not None:
            event.set()
            for network in self.networks.values():
                if network.node == node:
                    network.wake()

    def paused(self, node: NodeId) -> bool:
        """Whether the node stands still."""
        return node in self._paused

    async def while_paused(self, node: NodeId) -> None:
        """Return when the node does not stand still."""
        while (event := self._paused.get(node)) is not None:
            await event.wait()


class SimClock:
    """`ports.Clock` of one node: it runs `rate` times as fast as the world. Its wall time is true, but may jump."""

    def __init__(self, world: World, node: NodeId, rate: float, wall_offset_us: int) -> None:
        self._world = world
        self._node = node
        self._rate = rate
        self.wall_offset_us = wall_offset_us
        self._waited_ns = self._full_until_ns = 0

    def monotonic_ns(self) -> int:
        """Nanoseconds of this clock since the world began."""
        return int(asyncio.get_running_loop().time() * self._rate * 1e9)

    def wall_us(self) -> int:
        """This node's wall clock."""
        return self._world.time.now_us() + self.wall_offset_us

    def busy_ns(self) -> tuple[int, int]:
        """Work takes no virtual time, so the node is busy only while its core is said to be full."""
        return 0, self._waited_ns - max(0, self._full_until_ns - self.monotonic_ns())

    def spent(self) -> tuple[int, int]:
        """A simulated node has one thread, and its files are in memory."""
        return self.busy_ns()[0], 0

    def fill_core(self, seconds: float) -> None:
        """Let the next seconds, and no more, count as time in which the node waits for its core."""
        self._waited_ns = self.busy_ns()[1] + int(seconds * 1e9)
        self._full_until_ns = self.monotonic_ns() + int(seconds * 1e9)

    async def sleep(self, seconds: float) -> None:
        """Wait, by this clock."""
        await asyncio.sleep(seconds / self._rate)
        await self._world.while_paused(self._node)


class SimBlocking:
    """`ports.Threads` of one node: a call takes the disk's time, and happens somewhere within it."""

    def __init__(self, world: World, node: NodeId, files: SimFiles) -> None:
        self._world = world
        self._node = node
        self._files = files

    async def run[T](self, call: Callable[[], T]) -> T:
        """Make the call. A crash before its moment means that it never happened."""
        world = self._world
        taken = world.weather.disk_seconds * (0.5 + world.random.random())
        if self._node in world.slow:
            taken *= SLOWNESS
        share = world.random.random()
        await asyncio.sleep(taken * share)
        waited = 0.0
        while waited < (delay := world.disk_delays.get(self._node, 0.0)):
            await asyncio.sleep(min(LOOK_SECONDS, delay - waited))
            waited += LOOK_SECONDS
        result = call()
        await asyncio.sleep(taken * (1 - share))
        await world.while_paused(self._node)
        return result

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        """The same of syncs. They share one call, because tasks are a simulation's chief cost."""
        errors: dict[int, OSError] = {}

        def sync() -> None:
            for descriptor in descriptors:
                try:
                    self._files.sync(descriptor)
                except OSError as error:
                    errors[descriptor] = error

        asyncio.create_task(self.run(sync)).add_done_callback(lambda task: None if task.cancelled() else done(errors))

    def close(self) -> None:
        """There are no threads to end."""
