"""Shares counters between the processes of a machine through shared memory.

The parent allocates the memory before it forks. Each process writes only its own counters, and the parent writes only
those of a process that has exited. So there is no lock that a killed process could leave held.
"""

from __future__ import annotations

import mmap
import platform
from collections.abc import Sequence

from shardforge.ports import MachineMemory
from shardforge.shard.copies.boards import PAGE_BYTES

ORDERED_PROCESSORS = ("x86_64", "amd64")
"""On these processors, cores see each other's writes in order. Others need memory barriers, which Python lacks."""

_FIELDS = 4
_SESSIONS, _INCARNATION, _NODE, _METRICS_PORT = range(_FIELDS)


class Siblings:
    """One process's view of the machine's processes."""

    def __init__(self, numbers: memoryview, index: int, pages: Sequence[memoryview] = ()) -> None:
        self.memory = MachineMemory(pages, index) if pages else None
        """The shared pages through which the processes read each other's replicas. None if that is not supported."""
        self._all = numbers
        self._own = numbers[index * _FIELDS : (index + 1) * _FIELDS]

    @classmethod
    def for_each_of(cls, count: int) -> Sequence[Siblings]:
        """Allocate the shared memory, and return a view for each of `count` processes."""
        numbers = memoryview(mmap.mmap(-1, count * _FIELDS * 8)).cast("q")
        shares_pages = count > 1 and platform.machine().lower() in ORDERED_PROCESSORS
        # Anonymous memory takes no space in /dev/shm, and only forked processes can access it.
        pages = [memoryview(mmap.mmap(-1, PAGE_BYTES)) for _ in range(count if shares_pages else 0)]
        return [cls(numbers, index, pages) for index in range(count)]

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
