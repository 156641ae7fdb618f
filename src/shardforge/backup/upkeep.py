"""Looking after backups: whether they are whole, and which are not needed any more."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from shardforge.backup.archive import Archive, Backup, chain
from shardforge.backup.gauge import Progress, silent
from shardforge.backup.merging import remove_superseded
from shardforge.errors import DatabaseError


class Verified(NamedTuple):
    """The result of verifying a backup."""

    backup: str
    problem: str
    """Empty: it is whole."""


async def verify(archive: Archive, only: str = "", progress: Progress = silent) -> list[Verified]:
    """Read all backups, or `only` one and those that it continues, and compare checksums and counts.

    Where a backup is merged and removed meanwhile, the merged one is read in its place.
    """
    problems: dict[str, str] = {}
    done = 0
    while True:
        usable, unusable, *_ = await archive.survey()
        asked = [backup for backup in usable if not only or backup.stands_for(only)]
        wanted = {one.folder: one for backup in asked for one in chain(usable, backup)}
        unread = [backup for folder, backup in sorted(wanted.items()) if folder not in problems]
        total = done + sum(backup.size for backup in unread)
        for backup in unread:
            problems[backup.folder] = await _problem(archive, backup, progress, done, total)
            done += backup.size
            progress(done, total)
        if not any(problems[backup.folder] for backup in unread):
            found = [Verified(name, why) for name, why in unusable.items() if only in ("", name.partition("/")[0])]
            return sorted(found + [Verified(backup.id, problems[folder]) for folder, backup in wanted.items()])


async def _problem(archive: Archive, backup: Backup, progress: Progress, done: int, total: int) -> str:
    """Read a backup, and return the first thing that is wrong with it."""
    problem = ""
    for file in backup.files:
        try:
            where = f"{backup.id}/{file.name}"
            count = 0
            for block in (await archive.index(where, file.size)).blocks:
                count += len(await archive.pairs(where, block))
                progress(done + block.offset + block.length, total)
            if count != file.count:
                problem = problem or f"{where} has {count} versions, not {file.count}"
        except DatabaseError as error:
            problem = problem or error.message
        done += file.size
    return problem


def expendable(backups: Sequence[Backup], since: int, bases: Collection[str] = ()) -> list[Backup]:
    """The backups that no moment from the time `since` on needs, the newest first; the last full one always stays.

    `bases`: the backups that unfinished ones continue.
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
    """Remove what is not needed to restore moments from the time `since` on; returns the ids.

    A backup that continues another goes before that. An unusable one stays until a usable one that is older than
    `since` has superseded it: its manifest may yet be repaired.
    """
    bases = {started.base for started in (await archive.unfinished()).values() if started is not None}
    survey = await archive.survey()
    usable, unusable = survey.usable, survey.unusable
    superseded = max((backup.id for backup in usable if backup.full and backup.time_us <= since), default="")
    old = expendable(usable, since, bases)
    await remove_superseded(archive, survey, old)  # else the parts of a merged backup would take its place again
    gone = [backup.id for backup in old] + [name for name in unusable if name < superseded]
    for name in sorted(gone, reverse=True):
        await archive.remove(name)
    return sorted(gone, reverse=True)
