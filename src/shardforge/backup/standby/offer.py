"""What a place offers to one standby, and why the standby may get no further there. PURE."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from shardforge import __version__
from shardforge.backup.archive import Backup, Survey, id_of, timeline_of
from shardforge.backup.header import FORMAT
from shardforge.backup.standby.history import followed_line
from shardforge.backup.standby.record import Record
from shardforge.backup.state import shown
from shardforge.ids import Timestamp

RESYNC_HINT = "To replace the standby's rows with those of the place, run `shardforge standby follow --resync`."


class Offer(NamedTuple):
    """The backups of a standby's line, in order."""

    backups: Sequence[Backup]
    refused: Mapping[str, str]
    """Why some of them cannot be applied, by their folders."""

    def with_state(self) -> set[str]:
        """The folders of the backups that lead back to a full one. The others still have their own changes."""
        ids, folders = {""}, set()
        for backup in sorted(self.backups, key=lambda backup: backup.after):
            if backup.base in ids and backup.folder not in self.refused:
                ids.add(backup.id)
                folders.add(backup.folder)
        return folders

    def linked(self) -> list[Backup]:
        """The backups that lead back to a full one, whether or not this standby can apply them."""
        folders = Offer(self.backups, {}).with_state()
        return [backup for backup in self.backups if backup.folder in folders]


def readable(survey: Survey) -> list[Backup]:
    """The backups that have all their own files. A standby needs none of those that it has applied already."""
    folders = (survey.folders[name] for name in {name.partition("/")[0] for name in survey.unusable})
    orphans = [
        backup
        for folder in folders
        for backup in folder.backups
        if backup.folder in survey.unusable and backup.folder not in folder.faults
    ]
    return sorted([*survey.usable, *orphans], key=lambda backup: (backup.until, backup.folder))


def offer_of(survey: Survey, record: Record, damaged: Mapping[str, str]) -> Offer:
    """`damaged` says why some backups could not be read, by their folders."""
    line = followed_line(readable(survey), record)
    too_new = {
        backup.folder: f"release {backup.version} has made it, so upgrade this standby, which runs {__version__}"
        for backup in line
        if backup.format > FORMAT or _series(backup.version) > _series(__version__)
    }
    return Offer(line, {**damaged, **too_new})


def _series(release: str) -> list[int]:
    """The major and minor number. Only a release that raises one of them brings new stored forms."""
    return [int(number) for number in re.findall(r"\d+", release)[:2]]


def hindrance(survey: Survey, offer: Offer, record: Record, *, can_advance: bool) -> str:
    """Why a standby may lack commits that were backed up; empty if it lacks none, or gets them in time.

    `can_advance` says whether it would have a step without its delay.
    """
    line = offer.backups
    newest = max(line[-1].until if line else record.applied, record.applied)
    if fault := _fault(survey, offer, newest if can_advance else record.applied, newest):
        return fault
    if survey.usable and survey.usable[-1].until > newest:
        return f"another cluster, {survey.usable[-1].cluster}, has taken the place over. {RESYNC_HINT}"
    if record.applied and not line:  # a folder that is not mounted looks like an empty one
        return "the place has no backups any more"
    if line and line[-1].until < (seen := max(record.newest, record.applied)):
        return f"backup {id_of(seen)} is missing or damaged, and the place has no later one"
    if record.promoting and record.promote_to_us > (line[-1].time_us if line else record.applied_us):
        return f"the place shows no backup up to {shown(record.promote_to_us)}"  # another node may see more of it
    if line and not record.applied and not record.promoting:
        first_us = min(timeline_of([backup]).time_of(backup.first) for backup in line)
        return f"no backup is as old as the delay yet: the first moment is {shown(first_us)}"
    return ""


def _fault(survey: Survey, offer: Offer, reached: Timestamp, newest: Timestamp) -> str:
    """Name the backup that keeps a standby at a moment."""
    is_behind = reached < newest
    faults = {**survey.unusable, **offer.refused}
    later = [folder for folder in faults if folder.partition("/")[0] > id_of(reached)]
    if folder := min(later, default=max(faults, default="") if is_behind else ""):
        return f"backup {folder} cannot be applied: {faults[folder]}"
    return "no full backup leads to the later backups" if is_behind else ""
