"""Defines `DamageError`, which distinguishes corrupt or unreadable data on disk from all other failures.

A replica with corrupt files is rebuilt from the other nodes. So code that detects corruption must raise `DamageError`
and name the file, and no other failure may raise it.
"""

from __future__ import annotations

import errno
from typing import Final

from shardforge.errors import StorageError

UNREADABLE: Final = frozenset(
    number for number, name in errno.errorcode.items() if name in ("EIO", "ENOENT", "EUCLEAN", "EBADMSG")
)
"""The read errors that mean the disk or file system has lost the file. Only Linux has EUCLEAN."""


class DamageError(StorageError):
    """A file's content cannot be trusted, or cannot be read."""

    default_sqlstate = "XX001"


def unreadable(error: OSError, doing: str) -> DamageError | None:
    """Return a DamageError if a read failed because of corruption, and None if it failed for another reason."""
    if error.errno in UNREADABLE:
        return DamageError(f"data is corrupt: could not {doing}: {error.strerror}")
    return None
