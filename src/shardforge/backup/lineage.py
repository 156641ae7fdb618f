"""Determines from manifests which history a backup belongs to. Restores and standbys rely on this. PURE.

A *history* is one unbroken sequence of commits. A cluster id does not identify it, because a cluster keeps its id when
its disks are reverted to a snapshot. So each manifest records a `Lineage`, and the end timestamps of earlier backups of
the same history. A *take-over*, in which a cluster replaces the previous owner of a backup destination, starts a new
lineage.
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
    """The history under which a cluster writes to a destination. Each take-over starts a new one."""

    began: Timestamp = Timestamp(0)
    """The start of the history. Earlier backups may have commits that it lacks, so they are never used as a base."""
    ancestors: tuple[str, ...] = ()
    """The ids of the clusters whose data this one has inherited, through `recover` or as a promoted standby."""

    def inherited(self, owner: str, now: Timestamp) -> Lineage:
        """Return the lineage of a cluster that inherits the data of this history, whose cluster was `owner`."""
        return Lineage(now, tuple(sorted({*self.ancestors, owner} - {""})))


def ends_of(parts: Sequence[Backup]) -> bytes:
    """Compute `Backup.ends` for a merge of `parts`. The timestamps are packed, because there may be thousands."""
    if any(part.level and not part.ends for part in parts):
        return b""
    return b"".join(part.ends or _END.pack(part.until) for part in parts)


def overlaps_of(parts: Sequence[Backup]) -> tuple[Timestamp, ...] | None:
    """Compute `Backup.overlaps` for a merge of `parts`."""
    if any(part.overlaps is None for part in parts):
        return None
    return tuple(sorted({end for part in parts for end in part.overlaps or ()}))


def with_lineage(backup: Backup, listed: Sequence[Backup]) -> Backup:
    """Return the backup, with a lineage added if it is a take-over by release 0.5.0, which recorded none.

    A take-over is recognized as a full backup that spans a `listed` backup of another history.
    """
    if backup.overlaps is not None or not backup.full or backup.beside or backup.lineage.began:
        return backup
    spanned = (one for one in listed if backup.since <= one.until < backup.until)
    return replace(backup, lineage=Lineage(backup.until)) if any(_replaces(backup, one) for one in spanned) else backup


def _replaces(full: Backup, earlier: Backup) -> bool:
    """Whether a full backup belongs to a different history than an earlier backup that it spans."""
    if full.cluster and earlier.cluster not in ("", full.cluster):
        return True
    # An earlier backup of the same history can be spanned too, but only if it was still running at `full.time_us`.
    return earlier.until > full.since and earlier.time_us + earlier.seconds * 1e6 < full.time_us


def remembers(backup: Backup, until: Timestamp) -> bool:
    """Whether a backup's manifest proves that the backup which ended at `until` belongs to the same history."""
    return until in (backup.after, backup.since, *(backup.overlaps or ())) or includes(backup, until)


def includes(backup: Backup, until: Timestamp) -> bool:
    """Whether a backup is the one that ended at `until`, or a merge that includes it."""
    if not backup.level or not backup.since < until < backup.until:
        return until == backup.until
    return not backup.ends or (until,) in _END.iter_unpack(backup.ends)  # release 0.5.0 does not record the parts
