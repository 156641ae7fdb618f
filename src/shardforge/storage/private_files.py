"""Creates files and directories that only their owner can read, and never overwrites an existing file.

It is used for the files that operators see. Libraries such as RocksDB choose their own modes, so their files are kept
in private directories, and the program sets `UMASK`. All calls block, and raise OSError.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO, Final

FILE_MODE: Final = 0o600
FOLDER_MODE: Final = 0o700
UMASK: Final = 0o077
_STEM_BYTES_MAX: Final = 230
"""File systems allow names of 255 bytes, which must also leave room for a number and a suffix."""
_SPECIAL: Final = re.compile(r"[\x00-\x1f\x7f%./\\]")
_MFD_CLOEXEC: Final = 1


def open_private(path: str | Path, flags: int) -> int:
    """Like `os.open`, but a new file is private. It can also be passed as the `opener` of `open`."""
    return os.open(path, flags, FILE_MODE)


def create_file(path: Path) -> BinaryIO:
    """Open a new file for writing. Raises FileExistsError if the name is taken, even by a dangling link."""
    return open(path, "xb", opener=open_private)


def create_folder(path: Path, *, exist_ok: bool = False) -> None:
    """Create a private directory and any missing parents."""
    path.mkdir(FOLDER_MODE, parents=True, exist_ok=exist_ok)


class OutputFolder:
    """A new directory whose files are named after database objects.

    Those names are untrusted: any role can choose them.
    """

    def __init__(self, path: Path) -> None:
        """Create the directory. Raises FileExistsError."""
        create_folder(path)
        self.path = path

    def create(self, folders: Sequence[str], names: Sequence[str], suffix: str = "") -> tuple[Path, BinaryIO]:
        """Open the new file FOLDER/.../NAME.NAME...SUFFIX, and return its relative path too.

        Distinct names can still collide when they are truncated, or where the file system ignores case.
        The later file then gets a number.
        """
        folder = Path()
        for name in folders:
            folder /= _stem([name])
            create_folder(self.path / folder, exist_ok=True)
        stem, numbers = _stem(names), count(2)
        path = folder / f"{stem}{suffix}"
        while True:
            with suppress(FileExistsError):
                return path, create_file(self.path / path)
            path = folder / f"{stem}~{next(numbers)}{suffix}"


def _stem(names: Sequence[str]) -> str:
    """Join names into one path component. Separators and control characters are percent-encoded, as in a URL."""
    escaped = ".".join(_SPECIAL.sub(lambda found: f"%{ord(found[0]):02X}", name) for name in names)
    return escaped.encode()[:_STEM_BYTES_MAX].decode(errors="ignore")


def create_in_memory(name: str) -> int:
    """Create an empty file that has no path, and return its descriptor. Raises OSError, always so outside Linux.

    It calls memfd_create through ctypes, because portable Python builds such as conda-forge's lack that function.
    """
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    descriptor: int = -1 if create is None else create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        number = errno.ENOSYS if create is None else ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
