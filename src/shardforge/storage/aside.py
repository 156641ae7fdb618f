"""Keeps the files of damaged replicas for a while in the data directory's folder `damaged/`, for operators.

The folder has a bound: the oldest replicas go first, and of the newest one the largest files, but not those that were
damaged. Nothing else reads it, so all of it may be deleted at any time.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from shardforge.storage.files import Files

FOLDER: Final = "damaged"
REASON: Final = "damage.txt"
BYTES_MAX: Final = 256 << 20


def put_aside(files: Files, shard: Path, damaged: Path, reason: str) -> Path:
    """Move a replica's closed folder to `damaged`, with the reason in a file; after a crash it is here or there."""
    damaged.mkdir(mode=0o700, exist_ok=True)
    target = next(path for number in count(1) if not (path := damaged / f"{shard.name}.{number}").exists())
    files.rename(shard, target)
    files.sync_folder(shard.parent)
    files.sync_folder(damaged)
    (target / REASON).write_text(reason + "\n", encoding="utf-8")
    shrink(damaged, BYTES_MAX)
    return target


def link_aside(folder: Path, damaged: Path, name: str, reason: str) -> None:
    """Give a folder's files second names in `damaged`, with the reason beside them."""
    damaged.mkdir(mode=0o700, exist_ok=True)
    target = next(path for number in count(1) if not (path := damaged / f"{name}.{number}").exists())
    target.mkdir(mode=0o700)
    for file in folder.iterdir():
        if file.is_file():
            with suppress(FileNotFoundError):  # an engine that still runs here has removed it
                os.link(file, target / file.name)
    (target / REASON).write_text(reason + "\n", encoding="utf-8")
    shrink(damaged, BYTES_MAX)


def shrink(damaged: Path, bytes_max: int) -> None:
    """Delete what is kept beyond `bytes_max` bytes."""
    if not damaged.exists():
        return
    kept = sorted(damaged.iterdir(), key=lambda path: path.stat().st_mtime_ns)
    sizes = {path: _size(path) for path in kept}
    for path in kept[:-1] if bytes_max else kept:
        if sum(sizes.values()) <= bytes_max:
            return
        shutil.rmtree(path)
        del sizes[path]
    if bytes_max and kept:
        _thin(kept[-1], sizes[kept[-1]] - bytes_max)


def _thin(replica: Path, spare: int) -> None:
    """Delete files of `spare` bytes, those last that the reason names."""
    note = replica / REASON
    reason = note.read_text(encoding="utf-8") if note.exists() else ""
    files = [path for path in replica.rglob("*") if path.is_file() and path != note]
    for path in sorted(files, key=lambda path: (path.name in reason, -path.stat().st_size)):
        if spare <= 0:
            return
        spare -= path.stat().st_size
        path.unlink()


def _size(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
