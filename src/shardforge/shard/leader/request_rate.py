"""The load of a shard at its leader: the requests, and the nodes that sent them.

Each key that is read, locked or written at the leader is a request. Reads of a copy elsewhere cost it nothing.
The node makes rates of the counts when it reports (`node/meter.py`).
PURE.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from shardforge.ids import NodeId
from shardforge.shard.leader.work_sample import WorkSample


class RequestRate:
    """The requests of one tenure."""

    def __init__(self) -> None:
        self.requests = 0
        self.callers: dict[NodeId, int] = {}
        """The number of requests from each other node."""
        self.sample: WorkSample | None = None
        """It is there only while a split is being considered."""

    def count(self, key: bytes) -> None:
        """Count the read or the lock of a key."""
        self.requests += 1
        if self.sample is not None:
            self.sample.add_requests([key])

    def count_all(self, keys: Sequence[bytes]) -> None:
        """Count the same for each key."""
        self.requests += len(keys)
        if self.sample is not None:
            self.sample.add_requests(keys)

    def count_commit(self, keys: Sequence[bytes], locked: Iterable[bytes]) -> None:
        """Count the keys that a transaction writes."""
        self.requests += len(keys)
        if self.sample is not None:
            self.sample.add_commit(keys, locked)

    def called(self, node: NodeId, requests: int) -> None:
        """Note a call from another node."""
        self.callers[node] = self.callers.get(node, 0) + requests

    def restart(self) -> None:
        """Count from zero again."""
        self.requests = 0
        self.callers = {}
