"""Proves that a backup continues a standby cluster's history of commits. PURE.

A standby applies only the changes in each of the primary's backups. That is wrong if the histories have diverged, for
example because the primary's disks were reverted, or because another cluster has started to write to the backup
destination (a *take-over*). So without a proof, the standby compares all its rows with the backup.

The proof is based on the *witness* (`Record.witness`), the end timestamp of the last backup that the standby took rows
from. A backup continues the history if its manifest refers to the witness, directly or through other manifests.
Timestamps have microsecond resolution, so two histories never end a backup at the same timestamp.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum

from shardforge.backup.archive import Backup
from shardforge.backup.lineage import includes, remembers
from shardforge.backup.standby.record import Record
from shardforge.ids import Timestamp


class Doubt(Enum):
    """The reasons for a standby to compare its rows with a backup. The values are shown to operators."""

    GAP = "no backup has just the changes since the standby's position"
    UPGRADED = "an earlier release has applied backups without checking their history"
    ASKED = "an operator has asked for it"
    FORKED = "the primary's history does not continue the standby's"
    RECOVERED = "the standby was recovered, and may lack rows"

    @property
    def is_break(self) -> bool:
        """Whether the standby may be serving data that the primary does not have, until the comparison is done."""
        return self not in (Doubt.GAP, Doubt.UPGRADED)


def own_doubt(record: Record, cluster_id: str) -> Doubt | None:
    """Return why the standby's rows may not match its recorded progress, or None. `cluster_id` is the standby's."""
    if record.resync:
        return Doubt.ASKED
    if record.verified_as:
        return None if record.verified_as == cluster_id else Doubt.RECOVERED
    return Doubt.UPGRADED if record.applied and not record.promoting else None


def followed_backups(backups: Sequence[Backup], record: Record) -> list[Backup]:
    """Return the backups that a standby may apply: those of its primary, and of the primary's successors."""
    if record.cluster or not backups:
        return _lineage_backups(backups, record.cluster)
    if not record.applied:
        return _lineage_backups(backups, backups[-1].cluster)
    # The standby has followed release 0.4.0. An upgraded primary continues its chain, whereas another cluster starts
    # with a full backup.
    first = next((backup for backup in backups if backup.cluster), None)
    if first is None or (first.full and first.since == first.until):
        return [backup for backup in backups if not backup.cluster]
    return _lineage_backups(backups, first.cluster)


def _lineage_backups(backups: Sequence[Backup], cluster: str) -> list[Backup]:
    """Return the backups of a cluster and its successors, and those of release 0.4.0, which have no cluster id."""
    return [backup for backup in backups if not cluster or not backup.cluster or descends(backup, cluster)]


def descends(backup: Backup, cluster: str) -> bool:
    """Whether a backup belongs to a cluster, or to one that has inherited its data."""
    return bool(cluster) and cluster in (backup.cluster, *backup.lineage.ancestors)


def continues(backup: Backup, record: Record, listed: Sequence[Backup]) -> bool:
    """Whether a backup's history includes every commit that the standby has.

    `listed` are the backups whose chains lead back to a full one. A cluster considers no others when it is admitted to
    a destination.
    """
    witness = record.witness
    if _is_taken_over(backup, record):
        return False
    may_be_take_over = backup.full and not backup.beside  # release 0.5.0 records no lineage
    if not witness:  # `own_doubt` forces a comparison for such a record, except before a promotion
        return not (may_be_take_over and any(backup.since < one.until <= record.applied for one in listed))
    if remembers(backup, witness):
        return True
    if may_be_take_over:
        return False
    # Release 0.5.0 records no overlaps. But it refuses to back up after a clone of its cluster has done so, so having
    # the same lineage as the witness is proof enough.
    if backup.overlaps is None:
        return any(one.lineage == backup.lineage and includes(one, witness) for one in listed)
    return _descends_from(backup, witness, listed)


def _descends_from(backup: Backup, witness: Timestamp, listed: Sequence[Backup]) -> bool:
    """Whether the manifests lead from a backup to the witness, through any number of intermediate backups."""
    ends = {backup.after, backup.since, *(backup.overlaps or ())}
    for one in sorted(listed, key=lambda one: -one.until):
        if witness < one.until < backup.until and one.until in ends:
            if remembers(one, witness):
                return True
            ends.update((one.after, one.since, *(one.overlaps or ())))
    return False


def doubt_about(backup: Backup, record: Record, listed: Sequence[Backup]) -> Doubt:
    """Return the reason for a comparison when the standby needs the whole state of a backup."""
    # Only overlapping backups show a fork. A later one may lack a proof just because the witness's backup was pruned.
    overlapping = (one for one in listed if one.since <= record.applied < one.until)
    is_contradicted = any(not continues(one, record, listed) for one in overlapping)
    return Doubt.FORKED if is_contradicted or _is_taken_over(backup, record) else Doubt.GAP


def _is_taken_over(backup: Backup, record: Record) -> bool:
    is_foreign = bool(record.cluster) and backup.cluster not in ("", record.cluster)
    return is_foreign or backup.lineage.began > (record.witness or record.applied or record.landing)
