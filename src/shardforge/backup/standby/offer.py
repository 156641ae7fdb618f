"""Determines which backups at a destination a standby can apply (the *offer*), and what keeps it from advancing. PURE.

`follower` computes the offer from each listing, and `steps` chooses a backup from it. A backup is refused if it is
corrupt or was made by a newer release.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from shardforge import __version__
from shardforge.backup.archive import Backup, Survey, id_of, timeline_of
from shardforge.backup.header import FORMAT
from shardforge.backup.standby.history import followed_backups
from shardforge.backup.standby.record import Record
from shardforge.backup.state import shown
from shardforge.ids import Timestamp

RESYNC_HINT = "To replace the standby's rows with those in the backups, run `shardforge standby follow --resync`."


class Offer(NamedTuple):
    """The backups of a standby's primary and its successors, oldest first."""

    backups: Sequence[Backup]
    refused: Mapping[str, str]
    """The reason why each refused backup cannot be applied, keyed by folder."""

    def with_state(self) -> set[str]:
        """Return the folders of the backups with a complete chain. The others can still provide their own changes."""
        ids, folders = {""}, set()
        for backup in sorted(self.backups, key=lambda backup: backup.after):
            if backup.base in ids and backup.folder not in self.refused:
                ids.add(backup.id)
                folders.add(backup.folder)
        return folders

    def linked(self) -> list[Backup]:
        """Return the backups with a complete chain, whether or not this standby can apply them."""
        folders = Offer(self.backups, {}).with_state()
        return [backup for backup in self.backups if backup.folder in folders]


def readable(survey: Survey) -> list[Backup]:
    """Return the backups whose own files are complete. A standby does not need bases that it has already applied."""
    folders = (survey.folders[name] for name in {name.partition("/")[0] for name in survey.unusable})
    orphans = [
        backup
        for folder in folders
        for backup in folder.backups
        if backup.folder in survey.unusable and backup.folder not in folder.faults
    ]
    return sorted([*survey.usable, *orphans], key=lambda backup: (backup.until, backup.folder))


def offer_of(survey: Survey, record: Record, damaged: Mapping[str, str]) -> Offer:
    """Compute the offer. `damaged` holds the read errors of corrupt backups, keyed by folder."""
    backups = followed_backups(readable(survey), record)
    too_new = {
        backup.folder: f"it was made by release {backup.version}, so upgrade this standby, which runs {__version__}"
        for backup in backups
        if backup.format > FORMAT or _major_minor(backup.version) > _major_minor(__version__)
    }
    return Offer(backups, {**damaged, **too_new})


def _major_minor(release: str) -> list[int]:
    """Return the major and minor version. Only a release that raises one of them introduces new storage formats."""
    return [int(number) for number in re.findall(r"\d+", release)[:2]]


def hindrance(survey: Survey, offer: Offer, record: Record, *, can_advance: bool) -> str:
    """Return why a standby may lack commits that were backed up. Empty if it lacks none, or will get them in time.

    `can_advance` is whether the standby could apply a backup now if it had no configured delay.
    """
    backups = offer.backups
    newest = max(backups[-1].until if backups else record.applied, record.applied)
    if fault := _fault(survey, offer, newest if can_advance else record.applied, newest):
        return fault
    if survey.usable and survey.usable[-1].until > newest:
        return f"another cluster, {survey.usable[-1].cluster}, has taken over the destination. {RESYNC_HINT}"
    if record.applied and not backups:  # an unmounted folder looks like an empty one
        return "the destination no longer has any backups"
    if backups and backups[-1].until < (seen := max(record.newest, record.applied)):
        return f"backup {id_of(seen)} is missing or corrupt, and the destination has no later one"
    if record.promoting and record.promote_to_us > (backups[-1].time_us if backups else record.applied_us):
        return f"the destination has no backup up to {shown(record.promote_to_us)}"  # another node may see more
    if backups and not record.applied and not record.promoting:
        first_us = min(timeline_of([backup]).time_of(backup.first) for backup in backups)
        return f"no backup is as old as the delay yet: the first recovery point is {shown(first_us)}"
    return ""


def _fault(survey: Survey, offer: Offer, reached: Timestamp, newest: Timestamp) -> str:
    """Describe the backup that keeps a standby from advancing past `reached`."""
    is_behind = reached < newest
    faults = {**survey.unusable, **offer.refused}
    later = [folder for folder in faults if folder.partition("/")[0] > id_of(reached)]
    if folder := min(later, default=max(faults, default="") if is_behind else ""):
        return f"backup {folder} cannot be applied: {faults[folder]}"
    return "no full backup leads to the later backups" if is_behind else ""
