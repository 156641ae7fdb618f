"""The record of an unfinished backup, and what it proves about the process that makes it.

The record is no lock. Any number of backups may be made at once, so one whose maker may be alive is only left alone.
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

OTHERS_SECONDS: Final = 7 * 86400
"""A backup that another machine has not finished is removed after this long."""
NOBODY: Final = 0
"""The process of a backup that was given up. Any machine may go on with it."""


class Started(msgspec.Struct, frozen=True):
    """The record of a backup that has begun."""

    wanted: Wanted
    base: str
    """The backup that it continues, whose state is that at `wanted.after`; empty: it stands alone."""
    hold: str
    """The name under which the cluster keeps what it needs."""
    size_bytes: int
    """About how much is to be read."""
    host: str = ""
    process: int = 0
    """The id of the process that makes the backup."""
    timeline: tuple[Segment, ...] = ()
    cluster: str = ""
    """These two are as in `Backup`."""
    keep_seconds: float = 0.0
    """For how long the cluster is to keep every change afterwards, whoever finishes the backup."""
    scheduled: bool = False
    """Whether the process is the cluster's controller. The next controller need not wait for it."""
    beside: bool = False
    """Whether it is a full backup beside the incremental ones of a series."""
    claim: int = 0
    """The number of the claim under which such a backup has begun."""
    lineage: Lineage = Lineage()
    key: str = ORIGINAL
    namespace: str = ""
    birth: str = ""
    """These two tell the process from others with the same host name and id. Release 0.5.0 names neither."""
    by_command: bool = False
    """Whether the process makes this one backup, and no series."""

    def signed(self, own: Process, *, scheduled: bool, by_command: bool) -> Started:
        """The record for the time in which a process makes the backup."""
        named = replace(self, host=own.host, process=own.pid, namespace=own.namespace)
        return replace(named, birth=own.birth_of(own.pid) or "", scheduled=scheduled, by_command=by_command)


class Maker(Enum):
    """What is known of the process that has signed a backup."""

    RUNNING = auto()
    UNKNOWN = auto()
    GONE = auto()
    LONG_GONE = auto()
    """The backup is so old that nobody will come back for it."""


def maker_of(started: Started, own: Process, *, is_making: bool, controls: str | None) -> Maker:
    """`is_making`: this process works on the backup. `controls`: the cluster whose controller it is."""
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
    return Maker.LONG_GONE if maker is not Maker.RUNNING and age_us >= OTHERS_SECONDS * 1_000_000 else maker
