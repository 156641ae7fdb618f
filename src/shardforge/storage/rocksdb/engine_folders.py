"""The folders of one shard's engine: `data`, and `data.1`, `data.2` and so on while another engine is being made.

    data.7/ is durable  ->  metadata.toml names it  ->  data/ is removed  ->  data.7/ becomes data/

The second step decides, and a start finishes the others. The first releases of format 2 kept the numbered names, so
their folders get the name `data` in the same way.

RocksDB finds and removes files by path for as long as an instance has readers, which an open cursor may be long after
the engine was closed. So each instance gets a path of its own that leads through an empty folder, its *anchor*:
`data/open.3/..`. Once the anchor is removed, the instance reaches only the files that it has open.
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
"""Format 1's name for a snapshot that was about to replace `data`."""
_ANCHOR: Final = "open"
_DETOUR: Final = re.compile(rf"/{_ANCHOR}\.\d+/\.\.")

_numbers: Final = count(1)
"""No name is given twice in one process."""


def new_folder(shard: Path) -> Path:
    """A free name for the folder of another engine of the shard."""
    while (path := shard / f"{DATA}.{next(_numbers)}").exists():
        pass
    return path


def new_anchor(folder: Path) -> Path:
    """Make the anchor for an instance of RocksDB, and the folder if need be. Earlier instances lose their anchors."""
    for earlier in matching(OS_FILES, folder, f"{_ANCHOR}.*"):
        remove_anchor(earlier)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    anchor = folder / f"{_ANCHOR}.{next(_numbers)}"
    anchor.mkdir(mode=0o700)
    return anchor


def remove_anchor(anchor: Path) -> None:
    """Cut an instance off from its folder."""
    with suppress(FileNotFoundError):  # it went with the folder, or another instance has opened that
        anchor.rmdir()


def remove_logs(folder: Path) -> None:
    """Remove RocksDB's own logs. They lack the writes that no mirror wanted, so nothing may be recovered from them."""
    for log in matching(OS_FILES, folder, "*.log"):
        log.unlink(missing_ok=True)


def link_flushed(folder: Path, copy: Path, is_open: Callable[[], bool]) -> bool:
    """Make a copy of what an instance has in files, without a sync. False: its files changed, and there is no copy.

    RocksDB lists a file only when it is whole, and removes it only after the list says so.
    So a list that has not grown meanwhile names only files that were linked. `is_open`: the folder is still its own.
    """
    copy.mkdir(mode=0o700)
    with suppress(FileNotFoundError):
        current = (folder / "CURRENT").read_bytes()
        manifest = folder / current.decode("ascii", "replace").strip()
        listed = manifest.read_bytes()
        for file in matching(OS_FILES, folder, "*.sst"):
            with suppress(FileNotFoundError):  # it was on the list no more
                (copy / file.name).hardlink_to(file)
        if manifest.stat().st_size == len(listed) and (folder / "CURRENT").read_bytes() == current and is_open():
            (copy / manifest.name).write_bytes(listed)
            (copy / "CURRENT").write_bytes(current)
            return True
    shutil.rmtree(copy)
    return False


def without_anchors(text: str) -> str:
    """A message of RocksDB with the files' plain paths."""
    return _DETOUR.sub("", text)


def interrupted(files: Files, shard: Path) -> str | None:
    """The folder that a node of format 1 was putting in the place of `data` when it stopped."""
    return _READY if files.exists(shard / _READY) else None


def put_in_place(files: Files, folder: Path) -> None:
    """Give the name `data` to the folder that metadata.toml names, durably. A folder that is gone has it already."""
    if files.exists(folder):
        with suppress(FileNotFoundError):
            files.remove_folder(folder.with_name(DATA))
        files.rename(folder, folder.with_name(DATA))
    files.sync_folder(folder.parent)


def remove_others(files: Files, shard: Path) -> None:
    """Remove the folders that stops and crashes left beside `data`."""
    for path in matching(files, shard, f"{DATA}.*"):
        files.remove_folder(path)


def remove(path: Path) -> None:
    """Remove a closed engine's folder. Its readers go on with the files that they have open."""
    shutil.rmtree(path, ignore_errors=True)  # what stays is removed at the next start
