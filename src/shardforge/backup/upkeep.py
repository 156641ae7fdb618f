"""Implements `backup verify` and `backup prune`, and reports which encryption keys are still needed.

Verification reads the stored backups back and checks them. Pruning deletes the backups that are not needed to restore
any time within the retention period. A *recovery point* is a time that can be restored, and a *chain* is a full backup
with the incremental backups that build on it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from shardforge.backup.archive import Archive, Backup, Survey, chain
from shardforge.backup.checking import problem_of
from shardforge.backup.gauge import Progress, silent
from shardforge.backup.header import check_header
from shardforge.backup.keys import Key, name_of
from shardforge.backup.merging import remove_superseded


class Verified(NamedTuple):
    """The result of verifying a backup."""

    backup: str
    problem: str
    """Empty if the backup is intact."""


async def verify(archive: Archive, only: str = "", progress: Progress = silent) -> list[Verified]:
    """Read all backups, or the chain of the backup `only`, and verify checksums and counts.

    If a backup is merged and deleted in the meantime, the merged backup is read instead.
    """
    problems: dict[str, str] = {}
    done = 0
    while True:
        usable, unusable, *_ = await archive.survey()
        selected = [backup for backup in usable if only in ("", backup.id)]
        selected = selected or [backup for backup in usable if backup.stands_for(only)]
        to_verify = {one.folder: one for backup in selected for one in chain(usable, backup)}
        unread = [backup for folder, backup in sorted(to_verify.items()) if folder not in problems]
        total = done + sum(backup.size for backup in unread)
        for backup in unread:
            problems[backup.folder] = await problem_of(archive, backup, progress, done, total)
            done += backup.size
            progress(done, total)
        if not any(problems[backup.folder] for backup in unread):
            found = [Verified(name, why) for name, why in unusable.items() if only in ("", name.partition("/")[0])]
            return sorted(found + [Verified(backup.id, problems[folder]) for folder, backup in to_verify.items()])


def expendable(backups: Sequence[Backup], since: int, bases: Collection[str] = ()) -> list[Backup]:
    """Return the backups that no recovery point from the time `since` on needs, newest first.

    The last full backup is always kept. So are the chains of `bases`, the bases of unfinished backups.
    """
    needed: set[str] = set()
    for position, backup in reversed(list(enumerate(backups))):
        last = position == len(backups) - 1
        # The state at `since` is that of the last backup before it.
        is_wanted = last or backups[position + 1].time_us > since or any(map(backup.stands_for, bases))
        if is_wanted and backup.id not in needed:
            needed.update(one.id for one in chain(backups, backup))
    return [backup for backup in reversed(backups) if backup.id not in needed]


async def prune(archive: Archive, since: int) -> list[str]:
    """Delete the backups that no recovery point from the time `since` on needs, and return their ids.

    A backup is deleted before its base. An unusable backup is kept until a usable one that is older than `since`
    supersedes it, because its manifest may still be repaired. The whole destination is listed only if the cached
    listing shows something to delete.
    """
    if not any(await _doomed(archive, await archive.known(), since)):
        return []
    survey = await archive.survey()
    old, removed, leftovers = await _doomed(archive, survey, since)
    kept = (backup.id for backup in survey.usable if backup.full and backup not in old)
    if not any(f"{full}/header" in survey.folders[full].names.sizes for full in kept):
        await check_header(archive.place, archive.header)  # its last copy may be about to be deleted
    await remove_superseded(archive, survey, old)  # else the parts of a merged backup would become usable again
    for name in leftovers:
        await archive.discard_unfinished(name)
    for name in sorted(removed, key=lambda name: name in survey.unusable):  # unusable ones last: deleting them may fail
        await archive.remove(name)
    return removed


async def _doomed(archive: Archive, survey: Survey, since: int) -> tuple[list[Backup], list[str], list[str]]:
    """Return what `prune` deletes, as three lists.

    They are the expendable usable backups, the names of those and of the obsolete unusable backups, and the folders
    that interrupted deletions have left behind.
    """
    unfinished = await archive.unfinished(survey)
    bases = {started.base for started in unfinished.values() if started is not None}
    superseded = max((backup.id for backup in survey.usable if backup.full and backup.time_us <= since), default="")
    old = expendable(survey.usable, since, bases)
    removed = [backup.id for backup in old] + [name for name in survey.unusable if name < superseded]
    leftovers = [name for name, started in unfinished.items() if started is None]
    spared = (name for name, folder in survey.folders.items() if folder.names.is_unfinished and name not in unfinished)
    return old, sorted(removed, reverse=True), leftovers + [name for name in spared if name < superseded]


def key_lines(survey: Survey, keys: Sequence[Key]) -> list[str]:
    """Return one line for each key in the key file and each missing key, stating whether it is still needed."""
    needs: dict[str, set[str]] = {}
    for backup in survey.usable:
        needs[backup.id] = needs.get(backup.base, set()) | {backup.key}
    read = {one.folder: one for folder in survey.folders.values() for one in folder.backups}
    for backup in read.values():
        needs.setdefault(backup.id, set()).add(backup.key)  # it may be unusable only because another key is missing
    # The key of a manifest in cold storage is unknown.
    unread = max(survey.unusable.keys() - read.keys() - survey.locked.keys(), default="").partition("/")[0]
    unused_text = f"may be needed up to backup {unread}, which cannot be read" if unread else "is not needed here"
    lines = []
    for key in keys:
        last = max((name for name, needed in needs.items() if key.id in needed), default="")
        use = f"is needed up to backup {last}" if last else unused_text
        lines.append(f"{name_of(key.id)}, in line {key.line} of the key file, {'writes' if key is keys[0] else use}")
    missing = {why: name for name, why in survey.locked.items()}
    return lines + [f"{why}: up to backup {name.partition('/')[0]}" for why, name in missing.items()]
