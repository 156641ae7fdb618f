"""The load of a shard at its leader: the requests, the nodes that sent them, and the keys of the latest ones.

The node makes rates of the counts when it reports (`node/meter.py`).
PURE.
"""

from __future__ import annotations

from typing import Final

from shardforge.ids import NodeId

SAMPLE: Final = 512


class RequestRate:
    """The requests of one tenure."""

    def __init__(self) -> None:
        self.requests = 0
        self.callers: dict[NodeId, int] = {}
        """The number of requests from each other node."""
        self._keys: list[bytes] = []
        self._oldest = 0

    def asked(self, key: bytes, count: int = 1) -> None:
        """Note a request for a key, which stands for `count` requests."""
        self.requests += count
        if len(self._keys) < SAMPLE:
            self._keys.append(key)
        else:
            self._keys[self._oldest] = key
            self._oldest = (self._oldest + 1) % SAMPLE

    def called(self, node: NodeId, requests: int) -> None:
        """Note a call from another node."""
        self.callers[node] = self.callers.get(node, 0) + requests

    def sample(self) -> list[bytes]:
        """The keys of the latest requests, the oldest first."""
        return self._keys[self._oldest :] + self._keys[: self._oldest]

    def restart(self) -> None:
        """Count from zero again. The sample stays."""
        self.requests = 0
        self.callers = {}
