"""What the processes of a machine know of each other without a message, in memory that they share.

The parent makes the memory before it forks. Each process writes only its own numbers, and the parent only those of a
process that has ended, so there is no lock that a killed process could keep.
"""

from __future__ import annotations

import mmap
import platform
from collections.abc import Sequence

from shardforge.ports import MachineMemory
from shardforge.shard.copies.boards import PAGE_BYTES

ORDERED_PROCESSORS = ("x86_64", "amd64")
"""Their cores see each other's writes in order. Others need barriers, which Python cannot set."""

_FIELDS = 4
_SESSIONS, _INCARNATION, _NODE, _METRICS_PORT = range(_FIELDS)


class Siblings:
    """The machine's processes, as one of them sees them."""

    def __init__(self, numbers: memoryview, place: int, pages: Sequence[memoryview] = ()) -> None:
        self.memory = MachineMemory(pages, place) if pages else None
        """The pages by which the processes read each other's replicas, if they can."""
        self._all = numbers
        self._own = numbers[place * _FIELDS : (place + 1) * _FIELDS]

    @classmethod
    def for_each_of(cls, count: int) -> Sequence[Siblings]:
        """The views of `count` processes, in new memory."""
        numbers = memoryview(mmap.mmap(-1, count * _FIELDS * 8)).cast("q")
        shares = count > 1 and platform.machine().lower() in ORDERED_PROCESSORS
        # Memory without a name takes no room in /dev/shm, and no process but a fork can reach it.
        pages = [memoryview(mmap.mmap(-1, PAGE_BYTES)) for _ in range(count if shares else 0)]
        return [cls(numbers, place, pages) for place in range(count)]

    def note_sessions(self, count: int) -> None:
        """Note how many sessions this process has."""
        self._own[_SESSIONS] = count

    def other_sessions(self) -> int:
        """How many sessions the other processes have."""
        return sum(self._all[_SESSIONS::_FIELDS]) - self._own[_SESSIONS]

    def note_incarnation(self, incarnation: int) -> None:
        """Note the number under which this process is in the cluster's roster."""
        self._own[_INCARNATION] = incarnation

    def note_metrics_port(self, node: int, port: int) -> None:
        """Note where a further process answers for its metrics."""
        self._own[_NODE], self._own[_METRICS_PORT] = node, port

    def metrics_ports(self) -> dict[int, int]:
        """The ports that were noted, by node."""
        pairs = zip(self._all[_NODE::_FIELDS], self._all[_METRICS_PORT::_FIELDS], strict=True)
        return {node: port for node, port in pairs if port}

    def ended(self) -> int:
        """Free the sessions of this process, which has ended; its number in the roster, or 0."""
        incarnation = self._own[_INCARNATION]
        self._own[_SESSIONS] = self._own[_INCARNATION] = 0
        return incarnation
