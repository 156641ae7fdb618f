"""The folders of one shard's engine: `data.1`, `data.2` and so on, of which metadata.toml names the one that counts.

RocksDB finds its files by path until its last reader has gone. An open cursor keeps it alive long after the engine was
closed. So no path is given to RocksDB twice in one process. Format 1 had one folder, `data`.
"""

from __future__ import annotations

import os
import shutil
import threading
from itertools import count
from pathlib import Path
from typing import Final

from shardforge.storage.files import Files, write_whole

FIRST_FOLDER: Final = "data"
"""What format 1 called it, where metadata.toml names none."""
_READY: Final = "data.ready"
"""In format 1: a snapshot that was about to replace `data`."""
_UNSHARED: Final = ("LOCK", "LOG", "IDENTITY")
"""What RocksDB makes anew."""

_given: set[Path] = set()
"""The folders that this process has given to an engine."""
_claiming: Final = threading.Lock()


def new_folder(shard: Path) -> Path:
    """Where another engine of the shard can be: nothing is there, and no engine of this process was."""
    numbers = count(1)
    while (path := shard / f"{FIRST_FOLDER}.{next(numbers)}") in _given or path.exists():
        pass
    return path


def claimed_folder(shard: Path) -> Path:
    """The same for a replica that runs: two threads may each make an engine for it at the same moment."""
    with _claiming:
        path = new_folder(shard)
        give(path)
    return path


def give(path: Path) -> None:
    """An engine is about to have the folder."""
    _given.add(path)


def was_given(path: Path) -> bool:
    """Whether an engine of this process had the folder, and may still have readers."""
    return path in _given


def interrupted(shard: Path) -> str | None:
    """The folder that a node of format 1 was putting in the place of `data` when it stopped."""
    return _READY if (shard / _READY).exists() else None


def moved(files: Files, source: Path, target: Path) -> None:
    """Make `target` the engine's folder, durably, from one whose engine is closed, but may still have readers.

    RocksDB never changes a finished SST file, so a second name does; the others are small and copied.
    """
    target.mkdir(mode=0o700)
    for file in source.iterdir():
        try:
            if file.suffix == ".sst":
                os.link(file, target / file.name)
            elif not file.name.startswith(_UNSHARED):
                write_whole(files, target / file.name, files.read(file))
        except FileNotFoundError:
            if file.exists():  # else it is obsolete: RocksDB removes such files as long as the engine has readers
                raise
    files.sync_folder(target)
    files.sync_folder(target.parent)


def remove_others(shard: Path, kept: Path) -> None:
    """Remove what stops and crashes left beside the folder that counts."""
    for path in shard.glob(f"{FIRST_FOLDER}*"):
        if path != kept:
            shutil.rmtree(path)


def remove(path: Path) -> None:
    """Remove a closed engine's folder. Its readers go on with the files that they have open."""
    shutil.rmtree(path, ignore_errors=True)  # what stays is removed at the next start
