"""Persists the recovery point: the newest timestamp up to which a node has every commit of the cluster.

`shardforge recover` removes all later commits from the replicas. The timestamp cannot be derived from the logs, because
commits are not logged in timestamp order, and an idle shard looks the same as a lagging one.

A node that holds all shards therefore polls the leaders (`stale_reads`) for a *closed timestamp*, at or below which no
more commits can occur, and for the log index that it requires of each shard. Once the local replicas have applied those
indexes, `PointKeeper` writes the point to a file, at most twice per second.

Invariant: replicas that contain the recorded entries have every commit up to the recorded timestamp.
"""

from __future__ import annotations

import logging
import zlib
from functools import partial
from typing import Final

import msgspec

from shardforge.ids import ShardId, Timestamp
from shardforge.ports import Blocking, Clock
from shardforge.shard.host.host import Host
from shardforge.storage.layout import DataDirectory
from shardforge.txn.stale.closed import Closed

NAME: Final = "recovery.point"
INTERVAL_NS: Final = 450_000_000

log = logging.getLogger("shardforge.node")


class RecoveryPoint(msgspec.Struct, frozen=True, array_like=True):
    """The content of the file."""

    cluster_id: str
    timestamp: Timestamp
    entries: dict[ShardId, tuple[int, int]]
    """The term and the index of the entry that each shard needs."""
    is_binding: bool = False
    """Whether a recovery has started to remove the commits after this point.

    A rerun must finish with the same point, even if the partly recovered replicas now seem to need no cut.
    """


def write_point(directory: DataDirectory, point: RecoveryPoint) -> None:
    """Overwrite the file in place, which needs one sync and no free space. Blocks. Raises OSError."""
    files, path, data = directory.files, directory.path / "cluster" / NAME, msgspec.msgpack.encode(point)
    descriptor = files.open(path, create=not files.exists(path))
    try:
        files.write(descriptor, zlib.crc32(data).to_bytes(4) + len(data).to_bytes(4) + data, 0)
        files.sync(descriptor)
    finally:
        files.close(descriptor)


def read_point(directory: DataDirectory) -> RecoveryPoint | None:
    """Return the directory's point, or None if it is missing, torn, or from before a recovery."""
    try:
        stored = directory.files.read(directory.path / "cluster" / NAME)
    except OSError:
        return None
    data = stored[8 : 8 + int.from_bytes(stored[4:8])]
    if not data or zlib.crc32(data) != int.from_bytes(stored[:4]):
        return None
    point = msgspec.msgpack.decode(data, type=RecoveryPoint)
    return point if point.cluster_id == directory.identity.cluster_id else None


class PointKeeper:
    """Keeps one node's recovery point up to date."""

    def __init__(
        self, host: Host, directory: DataDirectory | None, cluster_id: str, clock: Clock, blocking: Blocking
    ) -> None:
        self._host = host
        self._directory = directory
        self._cluster_id = cluster_id
        self._clock = clock
        self._blocking = blocking
        self._offered: Closed | None = None
        self._kept: Closed | None = None
        self._due_ns = 0

    @property
    def is_behind(self) -> bool:
        """Whether an offered point has yet to be written."""
        return self._offered is not None

    def offer(self, closed: Closed) -> None:
        """Offer the leaders' closed timestamp as the next point, unless it adds nothing new.

        A pending offer is kept until the replicas have applied it. If newer offers replaced it, replicas that always
        lag would never reach any of them.
        """
        written = self._kept
        if self._offered is not None and self._offered.applied.keys() == closed.applied.keys():
            return
        is_known = written is not None and written.applied == closed.applied and written.timestamp >= written.last
        if self._directory is not None and closed.timestamp and not is_known:
            self._offered = closed

    async def keep(self) -> None:
        """Write the pending offer if the replicas have applied it. A failure only leaves an older point, or none."""
        closed, now_ns = self._offered, self._clock.monotonic_ns()
        if closed is None or self._directory is None or now_ns < self._due_ns:
            return
        states = {replica.id: replica.machine.state for replica in self._host.live}
        if any(shard not in states or states[shard].index < index for shard, index in closed.applied.items()):
            return
        entries = {shard: (states[shard].term, states[shard].index) for shard in closed.applied}
        point = RecoveryPoint(self._cluster_id, closed.timestamp, entries)
        self._offered, self._due_ns = None, now_ns + INTERVAL_NS
        try:
            await self._blocking.run(partial(write_point, self._directory, point))
        except OSError as error:
            log.debug("the recovery point is not written: %s", error)
        else:
            self._kept = closed
