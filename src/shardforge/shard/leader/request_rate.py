"""Counts a shard's requests at its leader, in total and by sending node.

Each key that is read, locked or written at the leader counts as one request. Reads of other replicas do not count,
because they cost the leader nothing. The node converts the counts to rates when it reports them (`node/meter.py`).

PURE.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from shardforge.ids import NodeId
from shardforge.shard.leader.work_sample import WorkSample


class RequestRate:
    """The request counters of one leader."""

    def __init__(self) -> None:
        self.requests = 0
        self.callers: dict[NodeId, int] = {}
        """The number of requests from each other node."""
        self.sample: WorkSample | None = None
        """A sample of the requested keys. Set only while a split is being considered, or tenants are being ranked."""

    def count(self, key: bytes) -> None:
        """Count a read or lock of one key."""
        self.requests += 1
        if self.sample is not None:
            self.sample.add_requests([key])

    def count_all(self, keys: Sequence[bytes]) -> None:
        """Count a read or lock of each key."""
        self.requests += len(keys)
        if self.sample is not None:
            self.sample.add_requests(keys)

    def count_commit(self, keys: Sequence[bytes], locked: Iterable[bytes]) -> None:
        """Count the keys that a transaction writes."""
        self.requests += len(keys)
        if self.sample is not None:
            self.sample.add_commit(keys, locked)

    def called(self, node: NodeId, requests: int) -> None:
        """Attribute requests to the node that sent them."""
        self.callers[node] = self.callers.get(node, 0) + requests

    def restart(self) -> None:
        """Reset the counters."""
        self.requests = 0
        self.callers = {}
