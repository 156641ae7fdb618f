"""Divides a node's limit on open files, which determines how many shards the node can hold.

    limit = clients, other nodes and temporary files + shards * (OTHER_FILES + data_files) + the pool

RocksDB closes its least recently used data files to stay within a shard's allowance. That allowance is fixed when the
shard is opened, so every shard is charged for all of it. Large shards get extra descriptors from the *pool*. So do
mirrors of other processes' shards, which keep all their files open.
"""

from __future__ import annotations

import resource
from collections.abc import Collection
from math import isqrt
from threading import Lock
from typing import Final, NamedTuple

from shardforge.errors import StorageError
from shardforge.storage.space import Pressure

OTHER_FILES: Final = 8
"""The number of files other than data files that a shard keeps open."""
DATA_FILES_MIN: Final = 10
"""RocksDB does not accept a lower limit."""
DATA_FILES_MAX: Final = 246
SPARE_FILES: Final = 1000
"""Descriptors for connections to other nodes, workers and temporary files. Up to half of them go into the pool."""
MIRROR_FILES: Final = SPARE_FILES // 2
"""The part of the pool that shards must leave for mirrors."""
GROWTH_FILES_MAX: Final = 4000
"""The most descriptors that a shard reserves for growth.

It equals the number of files in a shard of the default size that was written entirely by bulk loads.
"""
LOW_SHARE: Final = 0.8
"""A node logs a warning when it holds this fraction of its maximum number of shards."""
REMEDY: Final = "Raise the hard limit of open files (ulimit -n, or LimitNOFILE of systemd), and restart the node."
_UNLIMITED: Final = 1 << 20


class FileBudget(NamedTuple):
    """The open-file limit, the data files allowed per shard, the maximum number of shards, and the pool's size."""

    limit: int
    data_files: int
    shards: int
    pool: int = 0

    def pressure(self, shards: int) -> Pressure:
        """Return how close a node with this number of shards is to its maximum."""
        if shards >= self.shards:
            return Pressure.FULL
        return Pressure.LOW if shards >= LOW_SHARE * self.shards else Pressure.OK

    def warning(self, shards: int) -> str:
        """Return the log message for a node that is near or beyond its maximum."""
        consequence = "it accepts no more" if shards >= self.shards else "soon it will accept no more"
        room = f"its limit of {self.limit} open files has room for {self.shards}"
        return f"this node has {shards} shards, and {room}: {consequence}, and its shards then cannot split. {REMEDY}"


def budget_of(limit: int, clients: int) -> FileBudget:
    """Divide an open-file limit. A higher limit allows both more shards and more files per shard."""
    spare = min(limit // 2, clients + SPARE_FILES)
    for_shards = limit - spare
    share = OTHER_FILES + min(DATA_FILES_MAX, max(DATA_FILES_MIN, isqrt(for_shards) // 3 - OTHER_FILES))
    shards, data_files = for_shards // share, max(DATA_FILES_MIN, share // 2 - OTHER_FILES)
    pool = for_shards - shards * (OTHER_FILES + data_files) + min(spare, SPARE_FILES) // 2
    return FileBudget(limit, data_files, shards, pool)


class FilePool:
    """Accounts for the open data files of one process. Thread-safe."""

    def __init__(self, data_files: int = DATA_FILES_MAX, size: int = MIRROR_FILES) -> None:
        self.data_files = data_files
        """The number of files that a shard may keep open in addition to those that it reserves from the pool."""
        self.left = self._size = size
        self._lock = Lock()

    def reserve_for_shard(self, files: int) -> int:
        """Reserve descriptors for a shard that has `files` data files, and return the number reserved.

        Each shard gets enough to double its files. The first few shards to be opened also get enough to grow from empty
        to full size, but these larger reservations never take more than half of the pool.
        """
        with self._lock:
            growth = min(GROWTH_FILES_MAX, (self.left - self._size // 2) // 4)
            wanted = max(growth, self.data_files, 2 * files - self.data_files)
            taken = max(0, min(wanted, self.left - MIRROR_FILES))
            self.left -= taken
            return taken

    def try_take(self, count: int) -> bool:
        """Reserve exactly `count` descriptors if they are available. A negative count releases them."""
        with self._lock:
            if count > self.left:
                return False
            self.left -= count
            return True

    def give_back(self, count: int) -> None:
        """Release reserved descriptors."""
        self.try_take(-count)


def budget_of_process(clients: int) -> FileBudget:
    """Divide this process's current open-file limit."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return budget_of(_UNLIMITED if limit == resource.RLIM_INFINITY else limit, clients)


def no_room(nodes: Collection[int]) -> StorageError:
    """Return the error for adding a shard to nodes that already hold their maximum."""
    message = f"node {min(nodes)} has no room for another shard within its limit of open files"
    return StorageError(message, "53000", hint=REMEDY)
