"""How a node divides its limit of open files, and so how many shards it has room for.

    limit = clients, other nodes and temporary files + shards * (OTHER_FILES + data_files)

RocksDB closes the data files that were used longest ago to keep within `data_files`. That number is fixed when a shard
is opened, so every shard counts with all of it.
"""

from __future__ import annotations

import resource
from collections.abc import Collection
from math import isqrt
from typing import Final, NamedTuple

from shardforge.errors import StorageError
from shardforge.storage.space import Pressure

OTHER_FILES: Final = 8
"""What a shard keeps open besides data files."""
DATA_FILES_MIN: Final = 10
"""RocksDB takes no lower bound."""
DATA_FILES_MAX: Final = 246
SPARE_FILES: Final = 1000
"""For other nodes, workers and temporary files."""
LOW_SHARE: Final = 0.8
"""A node warns when it has this share of the shards that it has room for."""
REMEDY: Final = "Raise the hard limit of open files (ulimit -n, or LimitNOFILE of systemd), and restart the node."
_UNLIMITED: Final = 1 << 20


class FileBudget(NamedTuple):
    """A limit of open files, the data files that each shard may keep open, and the shards that fit."""

    limit: int
    data_files: int
    shards: int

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
    for_shards = limit - min(limit // 2, clients + SPARE_FILES)
    data_files = min(DATA_FILES_MAX, max(DATA_FILES_MIN, isqrt(for_shards) // 3 - OTHER_FILES))
    return FileBudget(limit, data_files, for_shards // (OTHER_FILES + data_files))


def budget_of_process(clients: int) -> FileBudget:
    """Divide the limit that this process has now."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return budget_of(_UNLIMITED if limit == resource.RLIM_INFINITY else limit, clients)


def no_room(nodes: Collection[int]) -> StorageError:
    """The error for one more shard on nodes that have all they have room for."""
    message = f"node {min(nodes)} has no room for another shard within its limit of open files"
    return StorageError(message, "53000", hint=REMEDY)
