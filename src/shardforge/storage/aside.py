"""Preserves the files of corrupt replicas in the data directory's `damaged/` folder, for operators to inspect.

The folder's size is limited. The oldest replicas are deleted first, and then the largest files of the newest one, with
the corrupt files last. Nothing else reads the folder, so it may be deleted at any time.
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
    """Atomically move a closed replica's directory into `damaged`, and write the reason to a file in it.

    This can be retried after a failure.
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
    """Hard-link a directory's files into `damaged`, and write the reason to a file next to them."""
    target = _free_name(files, damaged, name)
    files.make_folder(target)
    for file in files.entries(folder):
        with suppress(FileNotFoundError):  # an engine that is still running has removed it
            if not files.status(file).is_folder:
                files.link(file, target / file.name)
    write_whole(files, target / REASON, f"{reason}\n".encode())
    shrink(files, damaged, BYTES_MAX)


def _free_name(files: Files, damaged: Path, name: str) -> Path:
    make_durable_folder(files, damaged)
    return next(path for number in count(1) if not files.exists(path := damaged / f"{name}.{number}"))


def shrink(files: Files, damaged: Path, bytes_max: int) -> None:
    """Delete preserved files until they take at most `bytes_max` bytes."""
    replicas = sorted(matching(files, damaged, "*"), key=lambda path: files.status(path).modified_ns)
    sizes = {path: sum(_sizes(files, path).values()) for path in replicas}
    for path in replicas[:-1] if bytes_max else replicas:
        if sum(sizes.values()) <= bytes_max:
            return
        files.remove_folder(path)
        del sizes[path]
    if bytes_max and replicas:
        _delete_largest(files, replicas[-1], sizes[replicas[-1]] - bytes_max)


def _delete_largest(files: Files, replica: Path, excess_bytes: int) -> None:
    """Delete at least `excess_bytes` bytes of files, largest first. Files that the reason mentions are deleted last."""
    sizes, reason_file = _sizes(files, replica), replica / REASON
    reason = files.read(reason_file).decode() if sizes.pop(reason_file, 0) else ""
    for path in sorted(sizes, key=lambda path: (path.name in reason, -sizes[path])):
        if excess_bytes <= 0:
            return
        excess_bytes -= sizes[path]
        files.remove(path)


def _sizes(files: Files, folder: Path) -> dict[Path, int]:
    """Return the sizes of all files under a directory, recursively."""
    sizes: dict[Path, int] = {}
    for path in matching(files, folder, "*"):
        status = files.status(path)
        sizes |= _sizes(files, path) if status.is_folder else {path: status.size}
    return sizes
