"""Translates rocksdict's exceptions into this project's errors."""

from __future__ import annotations

import re
from typing import Final

import rocksdict

from shardforge.errors import StorageError
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError, EngineError
from shardforge.storage.files import NoSpaceError
from shardforge.storage.rocksdb.engine_folders import without_anchors

_UNREADABLE: Final = re.compile(
    r"(pread|read|reading).*(Input/output error|Structure needs cleaning|Bad message|No such file)", re.DOTALL
)
"""How RocksDB says that a file of its own is gone, or that the disk does not give it back."""
_FOLDERS: Final = re.compile(r"(?<!\S)(?:/[^:]*|\S*)/(?!output error)")
"""The folders of a path, whose names may be any words. Only an absolute path shows where one with spaces begins."""
_LIST: Final = re.compile(r"Corruption.*(MANIFEST|CURRENT)", re.DOTALL)
"""How it says that it cannot tell which files there are."""
_CLOSING: Final = "Already mutably borrowed"
"""How rocksdict says that another thread is closing the instance."""
_CANCELLED: Final = "Shutdown in progress"
"""How RocksDB ends a call when another thread stops the instance's background work, to retire or to close it."""


def is_about_list(error: Exception) -> bool:
    """Whether it cannot be told which files there are."""
    return _LIST.search(str(error)) is not None


def is_cancelled(error: Exception) -> bool:
    """Whether a call has failed only because another thread has stopped the instance meanwhile."""
    return str(error).startswith(_CANCELLED)


def failure(error: Exception, doing: str) -> StorageError:
    """rocksdict raises bare Exceptions whose text begins with RocksDB's status."""
    text = without_anchors(str(error))
    if isinstance(error, rocksdict.DbClosedError) or text == _CLOSING or is_cancelled(error):
        return EngineClosedError()
    words = _FOLDERS.sub("", text)
    if "Corruption" in words or _UNREADABLE.search(words):
        return DamageError(f"data is damaged: {text}")
    if "No space left" in text:
        return NoSpaceError("could not write data: No space left on device", detail=text)
    return EngineError(f"could not {doing}: {text}")
