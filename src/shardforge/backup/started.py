"""Defines the record of an unfinished backup, and infers from it whether the backup's process is running.

The record is the file `started` in the backup's folder. It is written first, and has everything that another process
needs to resume the backup.

The record is not a lock. Any number of backups may run concurrently, so a backup whose process may be alive is simply
left alone.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.keys import ORIGINAL
from shardforge.backup.lineage import Lineage
from shardforge.backup.process import Process
from shardforge.shard.timeline.timeline import Segment, Timeline
from shardforge.txn.feeds.history import Wanted

ABANDONED_SECONDS: Final = 7 * 86400
"""The age at which an unfinished backup of another machine is removed."""
NOBODY: Final = 0
"""The pid recorded for an abandoned backup. Any machine may resume it."""


class Started(msgspec.Struct, frozen=True):
    """The record of a backup that has started."""

    wanted: Wanted
    base: str
    """The id of the base backup, which provides the state at `wanted.after`. Empty for a full backup."""
    hold: str
    """The name of the backup's protected timestamp."""
    size_bytes: int
    """The approximate amount of data to read."""
    host: str = ""
    process: int = 0
    """The id of the process that makes the backup."""
    timeline: tuple[Segment, ...] = ()
    cluster: str = ""
    """`timeline` and `cluster` are as in `Backup`."""
    keep_seconds: float = 0.0
    """How long the cluster must retain every change afterwards, whichever process finishes the backup."""
    scheduled: bool = False
    """Whether the process is the cluster's controller. The next controller need not wait for it."""
    beside: bool = False
    """Whether this is a full backup that runs concurrently with periodic incremental backups."""
    claim: int = 0
    """The number of the destination's ownership claim (`ownership`) when a concurrent full backup started."""
    lineage: Lineage = Lineage()
    key: str = ORIGINAL
    namespace: str = ""
    birth: str = ""
    """`namespace` and `birth` distinguish processes with the same host name and pid. Release 0.5.0 records neither."""
    by_command: bool = False
    """Whether the process makes only this backup, rather than backups at intervals."""

    def signed(self, own: Process, *, scheduled: bool, by_command: bool) -> Started:
        """Return the record with `own` as the process that makes the backup."""
        named = replace(self, host=own.host, process=own.pid, namespace=own.namespace)
        return replace(named, birth=own.birth_of(own.pid) or "", scheduled=scheduled, by_command=by_command)


class Maker(Enum):
    """The state of the process that is recorded in an unfinished backup."""

    RUNNING = auto()
    UNKNOWN = auto()
    GONE = auto()
    LONG_GONE = auto()
    """The backup is so old that its process will not resume it."""


def maker_of(started: Started, own: Process, *, is_making: bool, controls: str | None) -> Maker:
    """Determine the state of the process that makes a backup.

    `own` is the calling process, and `is_making` is whether it is working on this backup. `controls` is the id of the
    cluster whose controller it is, or None.
    """
    is_inherited = started.scheduled and started.cluster == controls
    if started.process == NOBODY or is_inherited:
        maker = Maker.GONE
    elif started.host != own.host or started.namespace not in ("", own.namespace):
        maker = Maker.UNKNOWN
    elif started.process == own.pid:
        maker = Maker.RUNNING if is_making else Maker.GONE
    elif (birth := own.birth_of(started.process)) is not None and not (birth and started.birth):
        maker = Maker.UNKNOWN
    else:
        maker = Maker.RUNNING if birth == started.birth else Maker.GONE
    age_us = own.wall_us() - Timeline(started.timeline).time_of(started.wanted.until)
    return Maker.LONG_GONE if maker is not Maker.RUNNING and age_us >= ABANDONED_SECONDS * 1_000_000 else maker
