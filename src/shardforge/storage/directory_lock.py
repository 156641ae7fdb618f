"""The lock by which at most one process uses a data directory."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from shardforge.errors import StorageError


def take_lock(path: Path) -> int:
    """A descriptor that holds the directory's lock; the file names the process, for people."""
    descriptor = os.open(path / "cluster" / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        holder = os.read(descriptor, 20).decode(errors="replace").strip() or "unknown"
        os.close(descriptor)
        raise StorageError(
            f'data directory "{path}" is in use by another server (process {holder})',
            "55006",
        ) from error
    os.ftruncate(descriptor, 0)
    os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    return descriptor
