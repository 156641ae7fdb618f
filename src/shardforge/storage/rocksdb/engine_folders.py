"""Manages a shard's engine directories: `data`, and `data.1`, `data.2` and so on while a replacement is being built.

An engine is replaced, for example by a snapshot from another node, in these steps:

    data.7/ is durable  ->  metadata.toml names it  ->  data/ is removed  ->  data.7/ becomes data/

The second step is the commit point. After a crash, the next start completes the remaining steps. The first releases of
format 2 kept the numbered names, so their directories are renamed to `data` in the same way.

RocksDB opens and deletes files by path for as long as an instance has readers, and an open cursor can outlive the
engine by a long time. An old instance could thus touch the files of the engine that has replaced it. So each instance
gets its own path, which leads through an empty directory called its *anchor* (unrelated to a transaction's anchor):
`data/open.3/..`. Once the anchor is removed, the instance can access only the files that it already has open.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from shardforge.storage.files import OS_FILES, Files, matching

DATA: Final = "data"
_READY: Final = "data.ready"
"""The name that format 1 used for a snapshot that was about to replace `data`."""
_ANCHOR: Final = "open"
_ANCHOR_IN_PATH: Final = re.compile(rf"/{_ANCHOR}\.\d+/\.\.")

_numbers: Final = count(1)
"""Ensures that one process never reuses a name."""


def new_folder(shard: Path) -> Path:
    """Return an unused directory name for another engine of the shard."""
    while (path := shard / f"{DATA}.{next(_numbers)}").exists():
        pass
    return path


def new_anchor(folder: Path) -> Path:
    """Create the anchor for a RocksDB instance, and its directory if necessary. Removes earlier instances' anchors."""
    for earlier in matching(OS_FILES, folder, f"{_ANCHOR}.*"):
        remove_anchor(earlier)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    anchor = folder / f"{_ANCHOR}.{next(_numbers)}"
    anchor.mkdir(mode=0o700)
    return anchor


def remove_anchor(anchor: Path) -> None:
    """Cut off an instance's access to its directory."""
    with suppress(FileNotFoundError):  # removed with the directory, or by a later instance
        anchor.rmdir()


def remove_logs(folder: Path) -> None:
    """Delete RocksDB's own WAL files. They omit writes that no mirror needed, so they must not be used for recovery."""
    for log in matching(OS_FILES, folder, "*.log"):
        log.unlink(missing_ok=True)


def link_flushed(folder: Path, copy: Path, is_open: Callable[[], bool]) -> bool:
    """Hard-link an instance's flushed state into `copy`, without syncing. If its files change, undo and return False.

    RocksDB adds a file to the manifest only when it is complete, and deletes it only after the manifest has dropped it.
    So if the manifest did not grow meanwhile, every file that it names was linked. `is_open` reports whether the
    directory still belongs to the instance.
    """
    copy.mkdir(mode=0o700)
    with suppress(FileNotFoundError):
        current = (folder / "CURRENT").read_bytes()
        manifest = folder / current.decode("ascii", "replace").strip()
        manifest_data = manifest.read_bytes()
        for file in matching(OS_FILES, folder, "*.sst"):
            with suppress(FileNotFoundError):  # it was no longer in the manifest
                (copy / file.name).hardlink_to(file)
        if manifest.stat().st_size == len(manifest_data) and (folder / "CURRENT").read_bytes() == current and is_open():
            (copy / manifest.name).write_bytes(manifest_data)
            (copy / "CURRENT").write_bytes(current)
            return True
    shutil.rmtree(copy)
    return False


def without_anchors(text: str) -> str:
    """Remove the anchors from the paths in a RocksDB message."""
    return _ANCHOR_IN_PATH.sub("", text)


def interrupted(files: Files, shard: Path) -> str | None:
    """Return the directory with which a format 1 node was replacing `data` when it stopped, if any."""
    return _READY if files.exists(shard / _READY) else None


def put_in_place(files: Files, folder: Path) -> None:
    """Durably rename the directory that metadata.toml names to `data`. If it is missing, it was already renamed."""
    if files.exists(folder):
        with suppress(FileNotFoundError):
            files.remove_folder(folder.with_name(DATA))
        files.rename(folder, folder.with_name(DATA))
    files.sync_folder(folder.parent)


def remove_others(files: Files, shard: Path) -> None:
    """Remove the other engine directories that shutdowns and crashes have left next to `data`."""
    for path in matching(files, shard, f"{DATA}.*"):
        files.remove_folder(path)


def remove(path: Path) -> None:
    """Remove a closed engine's directory. Its readers continue with the files that they have open."""
    shutil.rmtree(path, ignore_errors=True)  # leftovers are removed at the next start
