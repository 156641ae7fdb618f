"""What a manifest says about the history that its backup belongs to. Restores and standbys go by it. PURE.

A cluster id does not name a history: a cluster keeps its id when a snapshot of its disks is put back.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from shardforge.ids import Timestamp

if TYPE_CHECKING:
    from shardforge.backup.archive import Backup

_END: Final = struct.Struct(">Q")


class Lineage(msgspec.Struct, frozen=True):
    """The history under which a cluster writes to a place. Each take-over begins a new one."""

    began: Timestamp = Timestamp(0)
    """Earlier backups may have commits that this history lacks, so no backup continues them."""
    ancestors: tuple[str, ...] = ()
    """The ids of the clusters whose data this one has inherited, by `recover` or as a promoted standby."""

    def inherited(self, owner: str, now: Timestamp) -> Lineage:
        """The lineage of a cluster that goes on with the data of this history, whose cluster was `owner`."""
        return Lineage(now, tuple(sorted({*self.ancestors, owner} - {""})))


def ends_of(parts: Sequence[Backup]) -> bytes:
    """`Backup.ends` of the backup that some parts are merged into. They are packed, because there may be thousands."""
    if any(part.level and not part.ends for part in parts):
        return b""
    return b"".join(part.ends or _END.pack(part.until) for part in parts)


def overlaps_of(parts: Sequence[Backup]) -> tuple[Timestamp, ...] | None:
    """`Backup.overlaps` of the backup that some parts are merged into."""
    if any(part.overlaps is None for part in parts):
        return None
    return tuple(sorted({end for part in parts for end in part.overlaps or ()}))


def with_lineage(backup: Backup, listed: Sequence[Backup]) -> Backup:
    """Give a lineage to a take-over of release 0.5.0. It shows by the backups of the history that it has replaced."""
    if backup.overlaps is not None or not backup.full or backup.beside or backup.lineage.began:
        return backup
    spanned = (one for one in listed if backup.since <= one.until < backup.until)
    return replace(backup, lineage=Lineage(backup.until)) if any(_replaces(backup, one) for one in spanned) else backup


def _replaces(full: Backup, earlier: Backup) -> bool:
    """Whether a full backup is of another history than one that it spans."""
    if full.cluster and earlier.cluster not in ("", full.cluster):
        return True
    # The cluster's own backup is overlapped too, if it was still under way at the moment of the full one.
    return earlier.until > full.since and earlier.time_us + earlier.seconds * 1e6 < full.time_us


def remembers(backup: Backup, until: Timestamp) -> bool:
    """Whether a backup's own manifest proves that the backup which has ended at a timestamp is of its history."""
    return until in (backup.after, backup.since, *(backup.overlaps or ())) or includes(backup, until)


def includes(backup: Backup, until: Timestamp) -> bool:
    """Whether a backup is the one that has ended at a timestamp, or was merged from it."""
    if not backup.level or not backup.since < until < backup.until:
        return until == backup.until
    return not backup.ends or (until,) in _END.iter_unpack(backup.ends)  # release 0.5.0 does not name the parts
