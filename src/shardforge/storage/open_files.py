"""How a node divides its limit of open files, and so how many shards it has room for.

    limit = clients, other nodes and temporary files + shards * (OTHER_FILES + data_files) + the pool

RocksDB closes the data files that were used longest ago to keep within a shard's number. That number is fixed when the
shard is opened, so every shard counts with all of it. Large shards get more from the *pool*, and so do mirrors, which
keep all their files open.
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
"""What a shard keeps open besides data files."""
DATA_FILES_MIN: Final = 10
"""RocksDB takes no lower bound."""
DATA_FILES_MAX: Final = 246
SPARE_FILES: Final = 1000
"""For other nodes, workers and temporary files. Up to half of them go into the pool."""
MIRROR_FILES: Final = SPARE_FILES // 2
"""Shards leave so many of the pool to mirrors."""
GROWTH_FILES_MAX: Final = 4000
"""The files of a shard of the default size, if loads have written all of it."""
LOW_SHARE: Final = 0.8
"""A node warns when it has this share of the shards that it has room for."""
REMEDY: Final = "Raise the hard limit of open files (ulimit -n, or LimitNOFILE of systemd), and restart the node."
_UNLIMITED: Final = 1 << 20


class FileBudget(NamedTuple):
    """A limit of open files, the data files that any shard may keep open, the shards that fit, and the pool."""

    limit: int
    data_files: int
    shards: int
    pool: int = 0

    def pressure(self, shards: int) -> Pressure:
        """How near a node with this number of shards is to the limit."""
        if shards >= self.shards:
            return Pressure.FULL
        return Pressure.LOW if shards >= LOW_SHARE * self.shards else Pressure.OK

    def warning(self, shards: int) -> str:
        """What the log says of a node that is near the limit, or beyond it."""
        follows = "it takes no more" if shards >= self.shards else "soon it takes no more"
        room = f"its limit of {self.limit} open files has room for {self.shards}"
        return f"this node has {shards} shards, and {room}: {follows}, and its shards are not split then. {REMEDY}"


def budget_of(limit: int, clients: int) -> FileBudget:
    """Divide a limit. A higher one gives both more shards and more files to each."""
    spare = min(limit // 2, clients + SPARE_FILES)
    for_shards = limit - spare
    share = OTHER_FILES + min(DATA_FILES_MAX, max(DATA_FILES_MIN, isqrt(for_shards) // 3 - OTHER_FILES))
    shards, data_files = for_shards // share, max(DATA_FILES_MIN, share // 2 - OTHER_FILES)
    pool = for_shards - shards * (OTHER_FILES + data_files) + min(spare, SPARE_FILES) // 2
    return FileBudget(limit, data_files, shards, pool)


class FilePool:
    """The open data files of one process. Any thread may use it."""

    def __init__(self, data_files: int = DATA_FILES_MAX, size: int = MIRROR_FILES) -> None:
        self.data_files = data_files
        """The files that a shard may keep open besides those that it takes from the pool."""
        self.left = self._size = size
        self._lock = Lock()

    def take_for_shard(self, files: int) -> int:
        """Take files for a shard that has so many, and return their number.

        A shard may double. The first few may also grow large from nothing, but all of those leave half of the pool.
        """
        with self._lock:
            growth = min(GROWTH_FILES_MAX, (self.left - self._size // 2) // 4)
            wanted = max(growth, self.data_files, 2 * files - self.data_files)
            taken = max(0, min(wanted, self.left - MIRROR_FILES))
            self.left -= taken
            return taken

    def try_take(self, count: int) -> bool:
        """Take exactly so many files, if they are left. A negative count gives files back."""
        with self._lock:
            if count > self.left:
                return False
            self.left -= count
            return True

    def give_back(self, count: int) -> None:
        """Return files that were taken."""
        self.try_take(-count)


def budget_of_process(clients: int) -> FileBudget:
    """Divide the limit that this process has now."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return budget_of(_UNLIMITED if limit == resource.RLIM_INFINITY else limit, clients)


def no_room(nodes: Collection[int]) -> StorageError:
    """The error for one more shard on nodes that have all they have room for."""
    message = f"node {min(nodes)} has no room for another shard within its limit of open files"
    return StorageError(message, "53000", hint=REMEDY)
