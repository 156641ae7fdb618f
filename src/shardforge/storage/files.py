"""The port for files: all that the data directory and the Raft log ask of a file system.

Durable means: `sync` returned for the file's bytes, and `sync_folder` for its name. `OsFiles` is the real one.
The simulator's (`sim/files.py`) loses in a crash what is not durable.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import shutil
import stat
import threading
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from itertools import takewhile
from pathlib import Path
from secrets import token_hex
from typing import BinaryIO, Final, NamedTuple, Protocol

from shardforge.errors import StorageError
from shardforge.ports import Blocking
from shardforge.storage.private_files import create_file, create_folder, open_private

FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""On macOS, fsync leaves the bytes in the drive's cache. This command of fcntl empties the cache too."""
INODES_MIN: Final = 16
"""A disk that can name fewer new files is full."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_ZEROS: Final = 1 << 20


class NoSpaceError(StorageError):
    """The disk is full, and nothing was lost by it: the same call may be made again when there is room."""

    default_sqlstate = "53100"


class Status(NamedTuple):
    """What the file system notes about a file or folder. `allocated` is the bytes that it takes of the disk."""

    is_folder: bool
    size: int
    allocated: int
    modified_ns: int


class Measure(NamedTuple):
    """A disk's space in bytes, as the system reports it. The reserve counts as used."""

    free: int
    total: int


class Files(Protocol):
    """Operations on files by descriptor and path; each raises OSError."""

    def open(self, path: Path, *, create: bool = False) -> int:
        """A descriptor for reading and writing; with `create` the file must not exist."""

    def write(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`."""

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        """Allocate room and make the file that long, with zeros; syncs are cheaper within it."""

    def truncate(self, descriptor: int, size: int) -> None:
        """Make the file that long."""

    def sync(self, descriptor: int) -> None:
        """Return once the file's bytes and size are on disk."""

    def close(self, descriptor: int) -> None:
        """Release a descriptor."""

    def read(self, path: Path, offset: int = 0, size: int | None = None) -> bytes:
        """Up to `size` bytes (default all) from `offset`."""

    def rename(self, source: Path, target: Path) -> None:
        """Give a file its final name, replacing what has it."""

    def remove(self, path: Path) -> None:
        """Remove a file."""

    def discard(self, path: Path) -> None:
        """Remove a large file. Its space may be free only a moment later."""

    def sync_folder(self, path: Path) -> None:
        """Return once the names in the folder are on disk."""

    def make_folder(self, path: Path) -> None:
        """Make a folder and those above it, as far as they are missing."""

    def remove_folder(self, path: Path) -> None:
        """Remove a folder with all that is in it."""

    def link(self, source: Path, target: Path) -> None:
        """Give a file a second name."""

    def exists(self, path: Path) -> bool:
        """Whether a file or folder has this name."""

    def entries(self, folder: Path) -> list[Path]:
        """The files and folders in a folder, by name."""

    def status(self, path: Path) -> Status:
        """Describe a file or folder."""

    def identity(self, path: Path) -> str:
        """A name that no other file has, not even a copy on another machine."""

    def measure(self, path: Path) -> Measure:
        """The space of the disk that a folder lies on."""

    def lock(self, path: Path) -> int:
        """A descriptor that holds a file's lock. The file names the process. Raises BlockingIOError if it is held."""


class OsFiles:
    """The operating system's files."""

    def open(self, path: Path, *, create: bool = False) -> int:
        """A descriptor for reading and writing; with `create` the file must not exist."""
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        return open_private(path, flags)

    def write(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`."""
        written = os.pwrite(descriptor, data, offset)
        while written < len(data):
            written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        """Allocate room and make the file that long, with zeros; syncs are cheaper within it."""
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(descriptor, offset, size)
            return
        end = offset + size
        for start in range(os.fstat(descriptor).st_size, end, _ZEROS):  # a hole would take no room
            self.write(descriptor, bytes(min(_ZEROS, end - start)), start)

    def truncate(self, descriptor: int, size: int) -> None:
        """Make the file that long."""
        os.ftruncate(descriptor, size)

    def sync(self, descriptor: int) -> None:
        """Return once the file's bytes and size are on disk."""
        sync_data(descriptor)

    def close(self, descriptor: int) -> None:
        """Release a descriptor."""
        os.close(descriptor)

    def read(self, path: Path, offset: int = 0, size: int | None = None) -> bytes:
        """Up to `size` bytes (default all) from `offset`."""
        with path.open("rb") as file:
            file.seek(offset)
            return file.read(-1 if size is None else size)

    def rename(self, source: Path, target: Path) -> None:
        """Give a file its final name, replacing what has it."""
        source.replace(target)

    def remove(self, path: Path) -> None:
        """Remove a file."""
        path.unlink()

    def discard(self, path: Path) -> None:
        """Remove a large file. A thread closes it last, and waits while the kernel frees its space: 40 ms for 64 MB."""
        held = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self.remove(path)
        finally:
            threading.Thread(target=os.close, args=(held,), name="discard").start()

    def sync_folder(self, path: Path) -> None:
        """Return once the names in the folder are on disk."""
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            sync_whole(descriptor)
        finally:
            os.close(descriptor)

    def make_folder(self, path: Path) -> None:
        """Make a folder and those above it, as far as they are missing."""
        create_folder(path, exist_ok=True)

    def remove_folder(self, path: Path) -> None:
        """Remove a folder with all that is in it."""
        shutil.rmtree(path)

    def link(self, source: Path, target: Path) -> None:
        """Give a file a second name."""
        os.link(source, target)

    def exists(self, path: Path) -> bool:
        """Whether a file or folder has this name. `Path.exists` would also say no if the disk fails."""
        try:
            path.stat()
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def entries(self, folder: Path) -> list[Path]:
        """The files and folders in a folder, by name."""
        return sorted(folder.iterdir())

    def status(self, path: Path) -> Status:
        """Describe a file or folder."""
        found = path.stat()
        return Status(stat.S_ISDIR(found.st_mode), found.st_size, found.st_blocks * 512, found.st_mtime_ns)

    def identity(self, path: Path) -> str:
        """A name that no other file has, not even a copy on another machine."""
        found = path.stat()
        return f"{BOOT_ID.read_text(encoding='ascii').strip()}/{found.st_dev}/{found.st_ino}"

    def measure(self, path: Path) -> Measure:
        """The space of the disk that a folder lies on."""
        found = os.statvfs(path)
        names_left = not found.f_files or found.f_favail >= INODES_MIN  # some file systems do not count inodes
        return Measure(found.f_bavail * found.f_frsize if names_left else 0, found.f_blocks * found.f_frsize)

    def lock(self, path: Path) -> int:
        """A descriptor that holds a file's lock. The file names the process. Raises BlockingIOError if it is held."""
        descriptor = open_private(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        except OSError:
            os.close(descriptor)
            raise
        return descriptor


OS_FILES: Final[Files] = OsFiles()


def sync_whole(descriptor: int) -> None:
    """Return once a file or folder is on disk, with all that the file system notes about it."""
    if FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, FULL_SYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # some network file systems lack it
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Return once a file's bytes and size are on disk."""
    if FULL_SYNC is None and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync_whole(descriptor)


@contextlib.contextmanager
def whole_file(path: Path) -> Iterator[BinaryIO]:
    """Write a private file, which gets its name only once it is complete and on disk. Raises FileExistsError."""
    if os.path.lexists(path):  # only saves the work: the link decides
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
    partial = path.with_name(f".{token_hex(8)}.partial")
    try:
        with create_file(partial) as file:
            yield file
            file.flush()
            sync_whole(file.fileno())
        path.hardlink_to(partial)  # a rename would replace a file that has appeared meanwhile
    finally:
        partial.unlink(missing_ok=True)
    OS_FILES.sync_folder(path.parent)


def matching(files: Files, folder: Path, pattern: str) -> list[Path]:
    """The entries of a folder whose names match a shell's pattern; none if the folder is missing.

    Raises OSError where `Path.glob` would find nothing, as when the process has no descriptor left.
    """
    try:
        return [path for path in files.entries(folder) if fnmatchcase(path.name, pattern)]
    except FileNotFoundError, NotADirectoryError:
        return []


def make_durable_folder(files: Files, path: Path) -> None:
    """Make a folder and those above it, as far as they are missing, durably."""
    missing = list(takewhile(lambda folder: not files.exists(folder), (path, *path.parents)))
    files.make_folder(path)
    for folder in missing:
        files.sync_folder(folder.parent)


def write_whole(files: Files, path: Path, data: bytes) -> None:
    """Make `path` hold exactly `data`, durably: a crash leaves the old content or the new."""
    draft = path.with_name(path.name + ".draft")
    with contextlib.suppress(FileNotFoundError):
        files.remove(draft)
    descriptor = files.open(draft, create=True)
    try:
        files.write(descriptor, data, 0)
        files.sync(descriptor)
    finally:
        files.close(descriptor)
    files.rename(draft, path)
    files.sync_folder(path.parent)


def no_space() -> NoSpaceError:
    """The error of a write that finds no room."""
    return NoSpaceError("could not write data: No space left on device")


def repeatable(error: StorageError) -> StorageError:
    """The error of a call that may be made again: if the disk is full, its caller can wait for room."""
    return NoSpaceError(error.message) if error.sqlstate == NoSpaceError.default_sqlstate else error


def is_full(error: OSError) -> bool:
    """Whether a file operation failed because there is no room."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


async def off_loop[T](blocking: Blocking, call: Callable[[], T], doing: str) -> T:
    """The result of a call that uses the disk, made on a thread. Raises: its `failure`."""
    try:
        return await blocking.run(call)
    except OSError as error:
        raise failure(error, doing) from error


def failure(error: OSError, doing: str) -> StorageError:
    """The error that a client gets when a file operation fails."""
    if is_full(error):
        return StorageError(f"could not {doing}: {error.strerror}", "53100")
    return StorageError(f"could not {doing}: {error.strerror or error}", "58030")
