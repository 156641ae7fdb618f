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
"""Matches RocksDB's messages for one of its files being missing or unreadable."""
_FOLDERS: Final = re.compile(r"(?<!\S)(?:/[^:]*|\S*)/(?!output error)")
"""Matches the directory part of paths, which is stripped so that no directory name is mistaken for an error.

Only absolute paths are matched across spaces.
"""
_CORRUPT_MANIFEST: Final = re.compile(r"Corruption.*(MANIFEST|CURRENT)", re.DOTALL)
"""Matches RocksDB's messages for a corrupt manifest."""
_CLOSING: Final = "Already mutably borrowed"
"""The message of rocksdict when another thread is closing the instance."""
_CANCELLED: Final = "Shutdown in progress"
"""RocksDB's message for a call that is aborted because another thread is retiring or closing the instance."""


def is_manifest_error(error: Exception) -> bool:
    """Whether an error means that the manifest is corrupt, so that the set of files is unknown."""
    return _CORRUPT_MANIFEST.search(str(error)) is not None


def is_cancelled(error: Exception) -> bool:
    """Whether a call failed only because another thread stopped the instance."""
    return str(error).startswith(_CANCELLED)


def failure(error: Exception, doing: str) -> StorageError:
    """Translate an exception from rocksdict, which raises bare Exceptions whose text starts with RocksDB's status."""
    text = without_anchors(str(error))
    if isinstance(error, rocksdict.DbClosedError) or text == _CLOSING or is_cancelled(error):
        return EngineClosedError()
    words = _FOLDERS.sub("", text)
    if "Corruption" in words or _UNREADABLE.search(words):
        return DamageError(f"data is corrupt: {text}")
    if "No space left" in text:
        return NoSpaceError("could not write data: No space left on device", detail=text)
    return EngineError(f"could not {doing}: {text}")
