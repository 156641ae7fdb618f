"""Reads a stored backup back to check its integrity. Used by `verify`, and by a merge before it replaces its parts."""

from __future__ import annotations

from shardforge.backup.archive import Archive, Backup
from shardforge.backup.gauge import Progress, silent
from shardforge.errors import DatabaseError


async def problem_of(
    archive: Archive,
    backup: Backup,
    progress: Progress = silent,
    done: int = 0,
    total: int = 0,
    *,
    unpacks: bool = True,
) -> str:
    """Read a backup, and return a description of its first problem, or an empty string.

    If `unpacks` is false, blocks are not decompressed and only their checksums are verified, which releases the GIL.
    """
    problem = ""
    for file in backup.files:
        try:
            where = f"{backup.id}/{file.name}"
            count = 0
            for block in (await archive.index(where, file.size)).blocks:
                if unpacks:
                    count += len(await archive.pairs(where, block))
                else:
                    await archive.packed(where, block)
                    count += block.count
                progress(done + block.offset + block.length, total)
            if count != file.count:
                problem = problem or f"{where} has {count} versions, not {file.count}"
        except DatabaseError as error:
            problem = problem or error.message
        done += file.size
    return problem
