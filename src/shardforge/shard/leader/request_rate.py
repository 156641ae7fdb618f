"""The load of a shard at its leader: the requests, the nodes that sent them, and the keys of the latest ones.

Each key that is read, locked or written at the leader is a request. Reads of a copy elsewhere cost it nothing.
The node makes rates of the counts when it reports (`node/meter.py`).
PURE.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.ids import NodeId

SAMPLE: Final = 512
GAP_MAX: Final = 15
"""The keys of the sample are 1 to 15 requests apart. A fixed gap could meet the same step of every transaction."""


class RequestRate:
    """The requests of one tenure."""

    def __init__(self) -> None:
        self.requests = 0
        self.callers: dict[NodeId, int] = {}
        """The number of requests from each other node."""
        self._keys: list[bytes] = []
        self._oldest = 0
        self._dice = 1
        self._gap = 1
        """The number of requests for which the next key of the sample stands."""
        self._left = 1
        """How many of them are still to come."""

    def count(self, key: bytes) -> None:
        """Count a request for a key."""
        self._left -= 1
        if not self._left:
            self._take(key)

    def count_all(self, keys: Sequence[bytes]) -> None:
        """Count a request for each key. It looks only at those that join the sample."""
        passed = 0
        while passed + self._left <= len(keys):
            passed += self._left
            self._take(keys[passed - 1])
        self._left -= len(keys) - passed

    def _take(self, key: bytes) -> None:
        self.asked(key, self._gap)
        self._dice = self._dice * 75 % 65537  # Lehmer's generator: the same in every run of the simulator
        self._left = self._gap = 1 + self._dice % GAP_MAX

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
