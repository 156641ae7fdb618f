"""Defines `Files`, the file system interface that the data directory and the Raft log use, and helpers on top of it.

A file is durable once `sync` has returned for its contents and `sync_folder` for its directory entry. `OsFiles` is the
real implementation. The simulator's (`sim/files.py`) loses non-durable data in a crash.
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
"""On macOS, fsync leaves data in the drive's cache. This fcntl command flushes that cache too."""
INODES_MIN: Final = 16
"""A disk with fewer free inodes than this counts as full."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_ZEROS: Final = 1 << 20


class NoSpaceError(StorageError):
    """The disk is full. No data was lost, so the same call can be retried when there is free space."""

    default_sqlstate = "53100"


class Status(NamedTuple):
    """The metadata of a file or directory. `allocated` is the disk space that it occupies, in bytes."""

    is_folder: bool
    size: int
    allocated: int
    modified_ns: int


class Measure(NamedTuple):
    """A disk's space in bytes, as the operating system reports it. ShardForge's `reserve` file counts as used."""

    free: int
    total: int


class Files(Protocol):
    """File operations by descriptor and by path. All of them raise OSError."""

    def open(self, path: Path, *, create: bool = False) -> int:
        """Open a file for reading and writing, and return its descriptor. With `create`, the file must not exist."""

    def write(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`."""

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        """Preallocate a range, extending the file with zeros. Syncs are cheaper within a preallocated range."""

    def truncate(self, descriptor: int, size: int) -> None:
        """Set the file's size."""

    def sync(self, descriptor: int) -> None:
        """Make the file's contents and size durable."""

    def close(self, descriptor: int) -> None:
        """Close a descriptor."""

    def read(self, path: Path, offset: int = 0, size: int | None = None) -> bytes:
        """Read up to `size` bytes from `offset`, or the whole remainder by default."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file, replacing any existing `target`."""

    def remove(self, path: Path) -> None:
        """Remove a file."""

    def discard(self, path: Path) -> None:
        """Remove a large file. Its space may be freed asynchronously."""

    def sync_folder(self, path: Path) -> None:
        """Make the directory's entries durable."""

    def make_folder(self, path: Path) -> None:
        """Create a directory and any missing parents."""

    def remove_folder(self, path: Path) -> None:
        """Remove a directory recursively."""

    def link(self, source: Path, target: Path) -> None:
        """Create a hard link."""

    def exists(self, path: Path) -> bool:
        """Whether a file or directory exists at this path."""

    def entries(self, folder: Path) -> list[Path]:
        """List a directory's entries, sorted by name."""

    def status(self, path: Path) -> Status:
        """Return the metadata of a file or directory."""

    def identity(self, path: Path) -> str:
        """Return an identifier that no other file has, not even a copy on another machine."""

    def measure(self, path: Path) -> Measure:
        """Return the free and total space of the disk that holds a directory."""

    def lock(self, path: Path) -> int:
        """Lock a file, write the process id to it, and return its descriptor.

        Raises BlockingIOError if it is locked.
        """


class OsFiles:
    """Implements `Files` on the operating system's file system."""

    def open(self, path: Path, *, create: bool = False) -> int:
        """Open a file for reading and writing, and return its descriptor. With `create`, the file must not exist."""
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        return open_private(path, flags)

    def write(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`."""
        written = os.pwrite(descriptor, data, offset)
        while written < len(data):
            written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        """Preallocate a range, extending the file with zeros. Syncs are cheaper within a preallocated range."""
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(descriptor, offset, size)
            return
        end = offset + size
        for start in range(os.fstat(descriptor).st_size, end, _ZEROS):  # a sparse file would not reserve space
            self.write(descriptor, bytes(min(_ZEROS, end - start)), start)

    def truncate(self, descriptor: int, size: int) -> None:
        """Set the file's size."""
        os.ftruncate(descriptor, size)

    def sync(self, descriptor: int) -> None:
        """Make the file's contents and size durable."""
        sync_data(descriptor)

    def close(self, descriptor: int) -> None:
        """Close a descriptor."""
        os.close(descriptor)

    def read(self, path: Path, offset: int = 0, size: int | None = None) -> bytes:
        """Read up to `size` bytes from `offset`, or the whole remainder by default."""
        with path.open("rb") as file:
            file.seek(offset)
            return file.read(-1 if size is None else size)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file, replacing any existing `target`."""
        source.replace(target)

    def remove(self, path: Path) -> None:
        """Remove a file."""
        path.unlink()

    def discard(self, path: Path) -> None:
        """Remove a large file. A thread does the last close, which blocks while space is freed (40 ms for 64 MB)."""
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self.remove(path)
        finally:
            threading.Thread(target=os.close, args=(descriptor,), name="discard").start()

    def sync_folder(self, path: Path) -> None:
        """Make the directory's entries durable."""
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            sync_whole(descriptor)
        finally:
            os.close(descriptor)

    def make_folder(self, path: Path) -> None:
        """Create a directory and any missing parents."""
        create_folder(path, exist_ok=True)

    def remove_folder(self, path: Path) -> None:
        """Remove a directory recursively."""
        shutil.rmtree(path)

    def link(self, source: Path, target: Path) -> None:
        """Create a hard link."""
        os.link(source, target)

    def exists(self, path: Path) -> bool:
        """Whether a file or directory exists. Unlike `Path.exists`, this raises on a disk error."""
        try:
            path.stat()
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def entries(self, folder: Path) -> list[Path]:
        """List a directory's entries, sorted by name."""
        return sorted(folder.iterdir())

    def status(self, path: Path) -> Status:
        """Return the metadata of a file or directory."""
        found = path.stat()
        return Status(stat.S_ISDIR(found.st_mode), found.st_size, found.st_blocks * 512, found.st_mtime_ns)

    def identity(self, path: Path) -> str:
        """Return an identifier that no other file has, not even a copy on another machine."""
        found = path.stat()
        return f"{BOOT_ID.read_text(encoding='ascii').strip()}/{found.st_dev}/{found.st_ino}"

    def measure(self, path: Path) -> Measure:
        """Return the free and total space of the disk that holds a directory."""
        found = os.statvfs(path)
        has_inodes = not found.f_files or found.f_favail >= INODES_MIN  # some file systems do not count inodes
        return Measure(found.f_bavail * found.f_frsize if has_inodes else 0, found.f_blocks * found.f_frsize)

    def lock(self, path: Path) -> int:
        """Lock a file, write the process id to it, and return its descriptor.

        Raises BlockingIOError if it is locked.
        """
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
    """Make a file or directory durable, including all its metadata."""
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
    """Make a file's contents and size durable."""
    if FULL_SYNC is None and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync_whole(descriptor)


@contextlib.contextmanager
def whole_file(path: Path) -> Iterator[BinaryIO]:
    """Write a private file that appears at `path` only once it is complete and durable. Raises FileExistsError."""
    if os.path.lexists(path):  # fail early; the hard link below is the real check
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
    """Return the entries of a directory that match a glob pattern, or none if the directory is missing.

    Unlike `Path.glob`, this raises OSError on other failures, such as running out of file descriptors.
    """
    try:
        return [path for path in files.entries(folder) if fnmatchcase(path.name, pattern)]
    except FileNotFoundError, NotADirectoryError:
        return []


def make_durable_folder(files: Files, path: Path) -> None:
    """Create a directory and any missing parents, durably."""
    missing = list(takewhile(lambda folder: not files.exists(folder), (path, *path.parents)))
    files.make_folder(path)
    for folder in missing:
        files.sync_folder(folder.parent)


def write_whole(files: Files, path: Path, data: bytes) -> None:
    """Atomically and durably replace the contents of `path`. A crash leaves either the old or the new contents."""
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
    """Return the error for a write to a full disk."""
    return NoSpaceError("could not write data: No space left on device")


def repeatable(error: StorageError) -> StorageError:
    """Convert a disk-full error from a retryable call into NoSpaceError, so that the caller can wait for space."""
    return NoSpaceError(error.message) if error.sqlstate == NoSpaceError.default_sqlstate else error


def is_full(error: OSError) -> bool:
    """Whether a file operation failed because the disk or quota is full."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


async def off_loop[T](blocking: Blocking, call: Callable[[], T], doing: str) -> T:
    """Run a blocking disk operation on a thread, and return its result. An OSError is converted by `failure`."""
    try:
        return await blocking.run(call)
    except OSError as error:
        raise failure(error, doing) from error


def failure(error: OSError, doing: str) -> StorageError:
    """Convert a failed file operation into the error that a client receives."""
    if is_full(error):
        return StorageError(f"could not {doing}: {error.strerror}", "53100")
    return StorageError(f"could not {doing}: {error.strerror or error}", "58030")
