"""Keeps the files of damaged replicas for a while in the data directory's folder `damaged/`, for operators.

The folder has a bound: the oldest replicas go first, and of the newest one the largest files, but not those that were
damaged. Nothing else reads it, so all of it may be deleted at any time.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from shardforge.storage.files import Files, make_durable_folder, matching, write_whole

FOLDER: Final = "damaged"
REASON: Final = "damage.txt"
BYTES_MAX: Final = 256 << 20


def put_aside(files: Files, shard: Path, damaged: Path, reason: str) -> Path:
    """Move a replica's closed folder to `damaged`, with the reason in a file; after a crash it is here or there.

    After a failure it may be called again.
    """
    if not files.exists(shard):
        files.sync_folder(shard.parent)
        return damaged
    target = _free_name(files, damaged, shard.name)
    files.rename(shard, target)
    files.sync_folder(shard.parent)
    files.sync_folder(damaged)
    write_whole(files, target / REASON, f"{reason}\n".encode())
    shrink(files, damaged, BYTES_MAX)
    return target


def link_aside(files: Files, folder: Path, damaged: Path, name: str, reason: str) -> None:
    """Give a folder's files second names in `damaged`, with the reason beside them."""
    target = _free_name(files, damaged, name)
    files.make_folder(target)
    for file in files.entries(folder):
        with suppress(FileNotFoundError):  # an engine that still runs here has removed it
            if not files.status(file).is_folder:
                files.link(file, target / file.name)
    write_whole(files, target / REASON, f"{reason}\n".encode())
    shrink(files, damaged, BYTES_MAX)


def _free_name(files: Files, damaged: Path, name: str) -> Path:
    make_durable_folder(files, damaged)
    return next(path for number in count(1) if not files.exists(path := damaged / f"{name}.{number}"))


def shrink(files: Files, damaged: Path, bytes_max: int) -> None:
    """Delete what is kept beyond `bytes_max` bytes."""
    kept = sorted(matching(files, damaged, "*"), key=lambda path: files.status(path).modified_ns)
    sizes = {path: sum(_sizes(files, path).values()) for path in kept}
    for path in kept[:-1] if bytes_max else kept:
        if sum(sizes.values()) <= bytes_max:
            return
        files.remove_folder(path)
        del sizes[path]
    if bytes_max and kept:
        _thin(files, kept[-1], sizes[kept[-1]] - bytes_max)


def _thin(files: Files, replica: Path, spare: int) -> None:
    """Delete files of `spare` bytes, those last that the reason names."""
    sizes, note = _sizes(files, replica), replica / REASON
    reason = files.read(note).decode() if sizes.pop(note, 0) else ""
    for path in sorted(sizes, key=lambda path: (path.name in reason, -sizes[path])):
        if spare <= 0:
            return
        spare -= sizes[path]
        files.remove(path)


def _sizes(files: Files, folder: Path) -> dict[Path, int]:
    """The sizes of all files below a folder."""
    sizes: dict[Path, int] = {}
    for path in matching(files, folder, "*"):
        status = files.status(path)
        sizes |= _sizes(files, path) if status.is_folder else {path: status.size}
    return sizes
