"""Looking after backups: whether they are whole, and which are not needed any more."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from shardforge.backup.archive import Archive, Backup, chain
from shardforge.backup.gauge import Progress, silent
from shardforge.errors import DatabaseError


class Verified(NamedTuple):
    """The result of verifying a backup."""

    backup: str
    problem: str
    """Empty: it is whole."""


async def verify(archive: Archive, only: str = "", progress: Progress = silent) -> list[Verified]:
    """Read all backups, or `only` one and those that it continues, and compare checksums and counts."""
    usable, unusable = await archive.survey()
    wanted = {one.id: one for backup in usable if only in ("", backup.id) for one in chain(usable, backup)}
    total, done = sum(backup.size for backup in wanted.values()), 0
    found = [Verified(name, problem) for name, problem in unusable.items() if only in ("", name)]
    for name, backup in sorted(wanted.items()):
        problem = ""
        for file in backup.files:
            try:
                where = f"{name}/{file.name}"
                count = 0
                for block in (await archive.index(where, file.size)).blocks:
                    count += len(await archive.pairs(where, block))
                    progress(done + block.offset + block.length, total)
                if count != file.count:
                    problem = problem or f"{where} has {count} versions, not {file.count}"
            except DatabaseError as error:
                problem = problem or error.message
            done += file.size
        progress(done, total)
        found.append(Verified(name, problem))
    return sorted(found)


def expendable(backups: Sequence[Backup], since: int, bases: Collection[str] = ()) -> list[Backup]:
    """The backups that no moment from the time `since` on needs, the newest first; the last full one always stays.

    `bases`: the backups that unfinished ones continue.
    """
    needed: set[str] = set()
    for position, backup in enumerate(backups):
        last = position == len(backups) - 1
        # The state at `since` is that of the last backup before it.
        if last or backups[position + 1].time_us > since or backup.id in bases:
            needed.update(one.id for one in chain(backups, backup))
    return [backup for backup in reversed(backups) if backup.id not in needed]


async def prune(archive: Archive, since: int) -> list[str]:
    """Remove what is not needed to restore moments from the time `since` on; returns the ids.

    A backup that continues another goes before that. An unusable one stays until a usable one that is older than
    `since` has superseded it: its manifest may yet be repaired.
    """
    bases = {started.base for started in (await archive.unfinished()).values() if started is not None}
    usable, unusable = await archive.survey()
    superseded = max((backup.id for backup in usable if backup.full and backup.time_us <= since), default="")
    gone = [backup.id for backup in expendable(usable, since, bases)] + [name for name in unusable if name < superseded]
    for name in sorted(gone, reverse=True):
        await archive.remove(name)
    return sorted(gone, reverse=True)
