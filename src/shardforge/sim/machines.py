"""Simulates machines that run several processes, each of which is a node of the cluster.

Such a process can read another's replica locally instead of over RPC. It does so through a *mirror*, a read-only
instance of the other's storage engine, and each process publishes its state in a page of shared memory. Here the pages
are byte arrays, and the mirror of an in-memory engine is a snapshot that is refreshed on request.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from shardforge.ids import NodeId, ShardId
from shardforge.ports import MachineMemory
from shardforge.shard.copies.boards import BOARDS
from shardforge.shard.host.host import Host
from shardforge.shard.sharing.machine import Machine
from shardforge.shard.sharing.mirrors import Mirroring
from shardforge.sim.disks import SimDisk, SimRocksDisk
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.memory import MemoryEngine, MemorySnapshot, MemoryWalk

PAGE_BYTES: Final = BOARDS * 4096
"""The size of each process's shared memory. It is small, so that its ring buffer wraps while a reader is paused."""
MIRRORS_BYTES: Final = 1 << 30


def first_process(node: int, machines: int) -> NodeId:
    """Return the first process on a node's machine. First processes have the lowest ids."""
    return NodeId((node - 1) % machines + 1)


class SimMachine:
    """The state of a machine that outlives its processes."""

    def __init__(self, processes: int, clock_rate: float) -> None:
        self.clock_rate = clock_rate
        self.hosts: dict[NodeId, Host] = {}
        """The most recent `Host` (set of replicas) of each process. A crashed process's files remain readable."""
        self.reads = 0
        """The number of reads through this machine's mirrors."""
        self._pages = [memoryview(bytearray(PAGE_BYTES)) for _ in range(processes)]

    def mirroring(self, index: int, name: int, disk: SimDisk, host: Host) -> Mirroring:
        """Attach a starting process to its shared memory page, whose index is `index`.

        The process opens a mirror on its second read of a shard.
        """
        self.hosts[host.node] = host
        machine = Machine(host.node, MachineMemory(self._pages, index), name)
        opener = disk.open_mirror if isinstance(disk, SimRocksDisk) else self._open
        return Mirroring(machine, opener, MIRRORS_BYTES, misses=1)

    @contextmanager
    def crashing(self, index: int) -> Iterator[None]:
        """Preserve a killed process's page, undoing any changes that the simulator's teardown makes to it."""
        page = bytes(self._pages[index])
        yield
        self._pages[index][:] = page

    def _open(self, owner: NodeId, shard: ShardId, _name: str) -> MemoryMirror:
        replica = self.hosts[owner].find(shard)
        if replica is None:
            raise DamageError(f"node {owner} has no files of shard {shard}")
        return MemoryMirror(replica.machine.engine, self)


class MemoryMirror:
    """A `MirrorEngine` over a memory engine.

    It sees the engine's writes only after `catch_up`, and only if the engine exposes its writes to mirrors at that
    time.
    """

    def __init__(self, primary: Engine, machine: SimMachine) -> None:
        assert isinstance(primary, MemoryEngine)
        self.damage: DamageError | None = None
        self.files = 0
        self._machine = machine
        self._primary = primary
        self._pairs = primary.pairs
        self._state = self._snapshot()

    def _snapshot(self) -> MemorySnapshot:
        if self._primary.closed or self._primary.pairs is not self._pairs:
            self.damage = DamageError("the engine was replaced")
            raise self.damage
        return self._primary.snapshot()

    def catch_up(self) -> bool:
        """Catch up to the engine's current state."""
        state = self._snapshot()
        if self._primary.is_showing:
            self._state = state
        return True

    def get(self, key: bytes) -> bytes | None:
        """The value under exactly `key`."""
        return self._state.get(key)

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """The first pair of the span."""
        self._machine.reads += 1
        return self._state.first(start, end)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """The pairs of the span in ascending or descending key order."""
        return self._state.scan(start, end, reverse=reverse)

    first_stub = first
    scan_stubs = scan

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """The keys of the span, in order."""
        return (key for key, _ in self.scan(start, end))

    def walk(self, end: bytes, *, thorough: bool = False) -> MemoryWalk:
        """Return an iterator over the state as of the last catch-up."""
        self._machine.reads += 1
        return _MirrorWalk(self._state, lambda: self._state)

    def memory(self) -> int:
        """Return 0, because the mirror uses no memory of its own."""
        return 0

    def close(self) -> None:
        """Do nothing. The snapshot is freed when the last scan releases it."""


class _MirrorWalk(MemoryWalk):
    def __init__(self, state: MemorySnapshot, present: Callable[[], MemorySnapshot]) -> None:
        super().__init__(state)
        self._present = present

    def is_current(self) -> bool:
        return self._state is self._present()

    def close(self) -> None:
        """Do nothing, because the mirror owns the snapshot."""
