"""The shapes of clusters."""

from __future__ import annotations

from typing import NamedTuple


class Shape(NamedTuple):
    """How many machines a cluster has, how many processes each of them, and how many shards of rows."""

    machines: int
    processes: int
    shards: int
    """0: it begins with one, and splits and spreads it by itself."""

    @classmethod
    def parse(cls, text: str) -> Shape:
        """From MACHINES:SHARDS or MACHINESxPROCESSES:SHARDS. SHARDS may be "auto"."""
        nodes, shards = text.split(":")
        machines, _, processes = nodes.partition("x")
        return cls(int(machines), int(processes or 1), 0 if shards == "auto" else int(shards))
