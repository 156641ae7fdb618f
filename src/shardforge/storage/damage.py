"""Bytes on disk that are not what was written there, or cannot be read at all, told apart from every other failure.

A replica whose files are damaged is rebuilt from the other nodes. So whoever finds damage raises `DamageError`, naming
the file; nothing else may raise it.
"""

from __future__ import annotations

import errno
from typing import Final

from shardforge.errors import StorageError

UNREADABLE: Final = frozenset(
    number for number, name in errno.errorcode.items() if name in ("EIO", "ENOENT", "EUCLEAN", "EBADMSG")
)
"""The errors of a read when the disk or the file system has lost the file. Only Linux has EUCLEAN."""


class DamageError(StorageError):
    """A file's content cannot be trusted, or cannot be read."""

    default_sqlstate = "XX001"


def unreadable(error: OSError, doing: str) -> DamageError | None:
    """The damage that made a read fail; None when it failed for another reason."""
    if error.errno in UNREADABLE:
        return DamageError(f"data is damaged: could not {doing}: {error.strerror}")
    return None
