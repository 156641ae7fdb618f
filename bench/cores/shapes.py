"""The shapes of clusters, as the command line gives them."""

from __future__ import annotations

from typing import NamedTuple


class Shape(NamedTuple):
    """The number of machines, and of processes on each. Stand-ins for reserved processes do not count."""

    machines: int
    processes: int

    @classmethod
    def parse(cls, text: str) -> Shape:
        """From MACHINES or MACHINESxPROCESSES. Raises ValueError."""
        machines, _, processes = text.partition("x")
        shape = cls(int(machines), int(processes or 1))
        if min(shape) < 1:
            raise ValueError(f"{text} has no process")
        return shape
