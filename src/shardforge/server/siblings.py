"""Shares counters between the processes of a machine through shared memory.

The parent allocates the memory before it forks, including a slot for a stand-in, which maps it by descriptor. Each
process writes only its own counters, and a parent writes only those of a child that has exited. So there is no lock
that a killed process could leave held.
"""

from __future__ import annotations

import mmap
import os
import platform
from collections.abc import Sequence
from typing import NamedTuple

from shardforge.ports import MachineMemory
from shardforge.shard.copies.boards import PAGE_BYTES
from shardforge.storage.private_files import create_in_memory

ORDERED_PROCESSORS = ("x86_64", "amd64")
"""On these processors, cores see each other's writes in order. Others need memory barriers, which Python lacks."""

_FIELDS = 4
_SESSIONS, _INCARNATION, _NODE, _METRICS_PORT = range(_FIELDS)


class SharedFile(NamedTuple):
    """Describes a machine's shared memory: the counters of all processes, followed by their pages."""

    processes: int
    has_pages: bool
    descriptor: int | None = None
    """An anonymous file, which stays open for the life of the process. With None, only forks can share the memory."""

    @property
    def pages_start(self) -> int:
        """The offset of the first page."""
        return -(-self.processes * _FIELDS * 8 // mmap.PAGESIZE) * mmap.PAGESIZE

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self.pages_start + self.has_pages * self.processes * PAGE_BYTES


def _anonymous_file(size: int) -> int | None:
    """Create a file that takes no space in /dev/shm and has no name. Returns None if the system does not allow that."""
    descriptor = None
    try:
        descriptor = create_in_memory("shardforge")
        os.ftruncate(descriptor, size)
    except OSError:
        if descriptor is not None:
            os.close(descriptor)
        return None
    return descriptor


class Siblings:
    """One process's view of the machine's processes."""

    def __init__(self, file: SharedFile, numbers: memoryview, index: int, pages: Sequence[memoryview]) -> None:
        self.file = file
        self.memory = MachineMemory(pages, index) if pages else None
        """The shared pages through which the processes read each other's replicas. None if that is not supported."""
        self._all = numbers
        self._own = numbers[index * _FIELDS : (index + 1) * _FIELDS]

    @classmethod
    def for_each_of(cls, count: int, *, with_pages: bool = True) -> Sequence[Siblings]:
        """Allocate the shared memory, and return a view for each of `count` processes."""
        file = SharedFile(count, with_pages and count > 1 and platform.machine().lower() in ORDERED_PROCESSORS)
        return cls.sharing(file._replace(descriptor=_anonymous_file(file.size)))

    @classmethod
    def sharing(cls, file: SharedFile) -> Sequence[Siblings]:
        """Map the shared memory, and return a view for each process."""
        memory = memoryview(mmap.mmap(-1 if file.descriptor is None else file.descriptor, file.size, trackfd=False))
        numbers = memory[: file.processes * _FIELDS * 8].cast("q")
        pages = [memory[start : start + PAGE_BYTES] for start in range(file.pages_start, file.size, PAGE_BYTES)]
        return [cls(file, numbers, index, pages) for index in range(file.processes)]

    def last(self) -> Siblings:
        """Return a view of the last process's counters, which are the stand-in's."""
        return Siblings(self.file, self._all, self.file.processes - 1, ())

    def note_sessions(self, count: int) -> None:
        """Publish this process's session count."""
        self._own[_SESSIONS] = count

    def other_sessions(self) -> int:
        """Return the total session count of the other processes."""
        return sum(self._all[_SESSIONS::_FIELDS]) - self._own[_SESSIONS]

    def note_incarnation(self, incarnation: int) -> None:
        """Publish the number under which this process is currently registered as a member of the cluster."""
        self._own[_INCARNATION] = incarnation

    def note_metrics_port(self, node: int, port: int) -> None:
        """Publish the port on which an additional process serves its metrics."""
        self._own[_NODE], self._own[_METRICS_PORT] = node, port

    def metrics_ports(self) -> dict[int, int]:
        """Return the published metrics ports, by node."""
        pairs = zip(self._all[_NODE::_FIELDS], self._all[_METRICS_PORT::_FIELDS], strict=True)
        return {node: port for node, port in pairs if port}

    def ended(self) -> int:
        """Clear the counters of the process that this view belongs to, and return its incarnation, or 0.

        The parent calls this after that process has exited.
        """
        incarnation = self._own[_INCARNATION]
        self._own[_SESSIONS] = self._own[_INCARNATION] = 0
        return incarnation
