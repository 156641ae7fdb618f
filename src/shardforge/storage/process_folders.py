"""Manages the data directories of a machine's additional processes.

A machine can run several processes, each of which is a node. The first uses the top-level data directory, and the
others use its subdirectories `process_2`, `process_3` and so on, or `process_0` for a stand-in. Each of those is a
complete data directory (`layout.py`), and may hold the only replica of a shard.

Invariant: neither `retire` nor `clear_after_leave` deletes a replica, and the latter deletes none of the operator's
files. The audit log of an additional process outlives its directory.
"""

from __future__ import annotations

import itertools
import re
import shutil
from contextlib import closing
from pathlib import Path
from typing import Final

from shardforge.errors import StorageError
from shardforge.storage.files import OS_FILES, Files, failure, matching
from shardforge.storage.layout import CLUSTER_FILE, DataDirectory

_NAME: Final = re.compile(r"process_([02-9]|[1-9][0-9]+)")
_DISPOSABLE: Final = re.compile(r"cluster|shards|reserve|bulk|columns|vectors|spill|process_[0-9]+")
"""The entries that a node creates. Anything else may be the operator's, such as a key or a dictionary."""


def number_of(folder: Path, files: Files = OS_FILES) -> int:
    """Return the number of the process that a data directory belongs to."""
    found = _NAME.fullmatch(folder.name)
    return int(found[1]) if found and files.exists(folder.parent / CLUSTER_FILE) else 1


def machine_directory(folder: Path) -> Path:
    """Return the machine's top-level data directory, given that of any of its processes."""
    return folder if number_of(folder) == 1 else folder.parent


def additional_folders(path: Path, files: Files = OS_FILES) -> dict[int, Path]:
    """Return the directories of the additional processes that have joined a cluster, by number. Raises StorageError."""
    try:
        found = {number_of(folder, files): folder for folder in matching(files, path, "process_*")}
        return {
            number: folder
            for number, folder in sorted(found.items())
            if number != 1 and (holds_replicas(folder, files) or files.exists(folder / CLUSTER_FILE))
        }
    except OSError as error:
        raise failure(error, f'use data directory "{path}"') from error


def holds_replicas(folder: Path, files: Files = OS_FILES) -> bool:
    """Whether a data directory contains any shard."""
    return any(matching(files, folder / "shards", "shard_*[0-9]"))


def is_foreign(folder: Path) -> bool:
    """Whether an additional process's directory predates the new cluster that `shardforge recover` created.

    Raises: StorageError.
    """
    identity, first_identity = DataDirectory.known(folder), DataDirectory.known(folder.parent)
    return identity is not None and first_identity is not None and identity.cluster_id != first_identity.cluster_id


def require_single_process(path: Path, files: Files = OS_FILES) -> None:
    """Raise StorageError 55000 if additional processes have shards here, which a single node would not see."""
    if names := [folder.name for folder in additional_folders(path, files).values() if holds_replicas(folder, files)]:
        raise StorageError(
            f'data directory "{path}" is shared by several processes: there are shards in {", ".join(names)}',
            "55000",
            hint=f"Run `shardforge start --data-dir {path} --processes 1` until these folders are gone.",
        )


def retire(folder: Path) -> Path | None:
    """Delete a removed node's directory, or if it has replicas, rename it and return its new path. Raises OSError."""
    if not holds_replicas(folder):
        remove(folder)
        return None
    preserved = _unused_name(folder, "left")
    _rename(folder, preserved)
    return preserved


def clear_after_leave(path: Path) -> Path | None:
    """Reset the directory of a machine that has left the cluster.

    Returns the path at which its replicas or unknown files are preserved, if it has any. Raises StorageError.
    """
    with closing(DataDirectory.take(path)) as directory:
        directory.clear_founder()  # otherwise a restart after a crash here would recreate the initial shards
        preserved = directory.retire()
    unreadable: list[OSError] = []
    names = (name for _, folders, files in preserved.walk(on_error=unreadable.append) for name in folders + files)
    may_hold_replicas = any(name.startswith("shard_") for name in names) or bool(unreadable)
    if may_hold_replicas or not all(_DISPOSABLE.fullmatch(entry.name) for entry in preserved.iterdir()):
        return preserved
    try:
        remove(preserved)
    except OSError as error:
        raise failure(error, f'remove "{preserved}"') from error
    return None


def remove(folder: Path) -> None:
    """Delete a directory. It is renamed first, so that no process starts on a partial one. Raises OSError."""
    if number_of(folder) != 1 and any(file.stat().st_size for file in folder.glob("logs/audit.log*")):
        _rename(folder / "logs", _unused_name(folder, "logs"))
    removed = folder.with_suffix(".removed")
    shutil.rmtree(removed, ignore_errors=True)  # a crash may have left it
    _rename(folder, removed)
    shutil.rmtree(removed)


def _unused_name(folder: Path, suffix: str) -> Path:
    return next(name for count in itertools.count(1) if not (name := folder.with_suffix(f".{suffix}{count}")).exists())


def _rename(folder: Path, name: Path) -> None:
    OS_FILES.rename(folder, name)
    OS_FILES.sync_folder(name.parent)
