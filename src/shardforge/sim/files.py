"""Simulates an in-memory file system that can crash, fill up, fail and corrupt data, modelled on Pebble's `vfs.MemFS`.

A crash keeps everything that was synced. The seed decides how much unsynced state survives, independently for each file
and directory:

    a directory    its entries as of some point since its last sync
    a file         its writes up to some point since its last sync, and sometimes single sectors of later writes

A failed sync discards its pending writes, as on Linux: reads still return them, but no later sync persists them.
"""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Final, Literal

from shardforge.storage.files import Measure, Status

DISK_BYTES: Final = 1 << 30
SECTOR_BYTES: Final = 64
"""A sector is written atomically. It is small enough that a single log entry can be torn."""
LOSE_ALL_PROBABILITY: Final = 0.5
"""The fraction of crashes that lose all unsynced data."""

Operation = Literal["grow", "overwrite", "sync", "create", "rename", "remove", "sync_folder"]
type Fails = Callable[[Operation], int | None]
"""A callback that runs before each modification and sync. It returns an errno to fail the operation."""
type _Write = tuple[int, bytes | None]
"""An offset and the bytes written there. None truncates the file at that offset."""


@dataclass(slots=True, eq=False)
class _File:
    inode: int
    data: bytearray = field(default_factory=bytearray)
    synced: bytearray = field(default_factory=bytearray)
    unsynced: list[_Write] = field(default_factory=list)
    allocated: int = 0
    written_to: int = 0
    locked_by: int = -1

    def change(self, offset: int, written: bytes | None) -> None:
        _apply(self.data, offset, written)
        self.unsynced.append((offset, written))

    def store(self) -> None:
        for offset, written in self.unsynced:
            _apply(self.synced, offset, written)
        self.unsynced.clear()


@dataclass(slots=True, eq=False)
class _Folder:
    inode: int
    names: dict[str, _File | _Folder] = field(default_factory=dict)
    earlier: list[dict[str, _File | _Folder]] = field(default_factory=list)
    """The entries before each change since the last sync."""

    def change(self, names: dict[str, _File | _Folder | None]) -> None:
        self.earlier.append(self.names)
        self.names = {name: node for name, node in {**self.names, **names}.items() if node is not None}

    def walk(self) -> Iterator[_File | _Folder]:
        yield self
        for node in self.names.values():
            yield from node.walk() if isinstance(node, _Folder) else (node,)


class SimFiles:
    """Implements `storage.files.Files` for one disk, from one start of its machine to the next crash."""

    def __init__(self, name: str, randomness: random.Random) -> None:
        self.name = name
        self.random = randomness
        self.fails: Fails = lambda _: None
        self.mount = Path("/")
        """The prefix of all paths."""
        self._numbers = count(1)
        self._root = _Folder(0)
        self._open: dict[int, _File] = {}
        self._used = 0
        self._capacity = DISK_BYTES

    # ---- faults ----------------------------------------------------------------------------------

    def after_crash(self, name: str) -> SimFiles:
        """Return a new file system with what would survive on this one if the power failed now."""
        found = SimFiles(name, self.random)
        found._numbers = self._numbers
        found._root = self._surviving_folder(self._root, loses_all=self.random.random() < LOSE_ALL_PROBABILITY)
        found._count_used()
        return found

    def _surviving_folder(self, folder: _Folder, *, loses_all: bool) -> _Folder:
        versions, survivor = [*folder.earlier, folder.names], _Folder(folder.inode)
        for name, node in (versions[0] if loses_all else self.random.choice(versions)).items():
            if isinstance(node, _Folder):
                survivor.names[name] = self._surviving_folder(node, loses_all=loses_all)
            else:
                data = node.synced.copy() if loses_all else self._torn(node)
                survivor.names[name] = _File(
                    node.inode, data, data.copy(), [], node.allocated, min(len(data), node.written_to)
                )
        return survivor

    def _torn(self, file: _File) -> bytearray:
        data, intact_count = file.synced.copy(), self.random.randint(0, len(file.unsynced))
        for write in file.unsynced[:intact_count]:
            _apply(data, *write)
        for offset, written in file.unsynced[intact_count : self.random.randint(intact_count, len(file.unsynced))]:
            for at in range(-(offset % SECTOR_BYTES), len(written or b""), SECTOR_BYTES):
                if written and self.random.getrandbits(1):
                    _apply(data, offset + max(at, 0), written[max(at, 0) : at + SECTOR_BYTES])
        return data

    def fill(self, free: int | None) -> None:
        """Simulate another program filling all but `free` bytes of the disk. None frees the space again."""
        self._capacity = DISK_BYTES if free is None else self._used + free

    def flip(self, path: Path, offset: int) -> None:
        """Flip one bit of a durable byte."""
        file = self._file(path)
        file.data[offset] = file.synced[offset] = file.synced[offset] ^ 1 << self.random.randrange(8)

    def write_back(self, path: Path) -> None:
        """Persist a file's data without a sync, as the kernel's writeback does after a few seconds."""
        self._file(path).store()

    def check(self, operation: Operation) -> None:
        """Raise OSError if the operation should fail now."""
        if code := self.fails(operation):
            raise _error(code)

    # ---- descriptors -----------------------------------------------------------------------------

    def open(self, path: Path, *, create: bool = False) -> int:
        """Open a file and return a descriptor. Descriptors are never reused."""
        descriptor = next(self._numbers)
        if create:
            self._add(path, _File(descriptor))
        self._open[descriptor] = self._file(path)
        return descriptor

    def lock(self, path: Path) -> int:
        """Return a descriptor that holds the file's lock."""
        if self.exists(path) and self._file(path).locked_by in self._open:
            raise _error(errno.EWOULDBLOCK, path)
        descriptor = self.open(path, create=not self.exists(path))
        self._open[descriptor].locked_by = descriptor
        return descriptor

    def write(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write at an offset. A failed write may be partially applied."""
        file = self._opened(descriptor)
        self._allocate(file, offset + len(data))
        if code := self.fails("grow" if offset + len(data) > file.written_to else "overwrite"):
            end = offset + self.random.randint(0, len(data))
            data = data[: max(0, end - end % SECTOR_BYTES - offset)]
        file.change(offset, data)
        if code:
            raise _error(code)
        file.written_to = max(file.written_to, offset + len(data))

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        """Preallocate space. Only the first few zeroed sectors are readable, so a large reservation uses no memory."""
        self.check("grow")
        file = self._opened(descriptor)
        self._allocate(file, offset + size)
        file.change(offset + min(size, 64 * SECTOR_BYTES), b"")

    def truncate(self, descriptor: int, size: int) -> None:
        """Truncate a file."""
        self.check("overwrite")
        file = self._opened(descriptor)
        file.change(size, None)
        file.allocated = size
        self._count_used()

    def sync(self, descriptor: int) -> None:
        """Make a file's bytes durable."""
        file = self._opened(descriptor)
        if code := self.fails("sync"):
            file.synced, file.unsynced = self._torn(file), []
            raise _error(code)
        file.store()

    def close(self, descriptor: int) -> None:
        """Release a descriptor."""
        del self._open[descriptor]

    def _opened(self, descriptor: int) -> _File:
        if descriptor not in self._open:
            raise _error(errno.EBADF)
        return self._open[descriptor]

    def _allocate(self, file: _File, size: int) -> None:
        if (growth := size - file.allocated) > 0:
            if self._used + growth > self._capacity:
                raise _error(errno.ENOSPC)
            self._used, file.allocated = self._used + growth, size

    def _count_used(self) -> None:
        self._used = sum({node.inode: node.allocated for node in self._root.walk() if isinstance(node, _File)}.values())

    # ---- names -----------------------------------------------------------------------------------

    def read(self, path: Path, offset: int = 0, size: int | None = None) -> bytes:
        """Read what was written, synced or not."""
        return bytes(self._file(path).data[offset : None if size is None else offset + size])

    def make_folder(self, path: Path) -> None:
        """Create a directory and its parents."""
        if not self.exists(path):
            self.make_folder(path.parent)
            self._add(path, _Folder(next(self._numbers)))

    def link(self, source: Path, target: Path) -> None:
        """Create a hard link."""
        self._add(target, self._file(source))

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file or directory. The rename is crash-atomic only within one directory."""
        node, replaced = self._node(source), self._find(target)
        source_folder, target_folder = self._folder(source.parent), self._folder(target.parent)
        if isinstance(replaced, _Folder) and replaced.names:
            raise _error(errno.ENOTEMPTY, target)
        self.check("rename")
        if source_folder is target_folder:
            source_folder.change({source.name: None, target.name: node})
        else:
            source_folder.change({source.name: None})
            target_folder.change({target.name: node})
        if replaced is not None:
            self._count_used()

    def remove(self, path: Path) -> None:
        """Remove a file, or a directory and its entries one at a time."""
        if isinstance(self._node(path), _Folder):
            for entry in self.entries(path):
                self.remove(entry)
        self.check("remove")
        self._folder(path.parent).change({path.name: None})
        self._count_used()

    discard = remove_folder = remove

    def sync_folder(self, path: Path) -> None:
        """Make a directory's entries durable."""
        self.check("sync_folder")
        self._folder(path).earlier.clear()

    def exists(self, path: Path) -> bool:
        """Whether the path exists."""
        return self._find(path) is not None

    def entries(self, folder: Path) -> list[Path]:
        """Return the entries of a directory, sorted by name."""
        return [folder / name for name in sorted(self._folder(folder).names)]

    def status(self, path: Path) -> Status:
        """Return the status of a file or directory. The creation order serves as the timestamp."""
        node = self._node(path)
        if isinstance(node, _Folder):
            return Status(True, 0, 0, node.inode)
        return Status(False, len(node.data), node.allocated, node.inode)

    def inode(self, path: Path) -> int:
        """Return a number that identifies a file or directory across renames, crashes and copies."""
        return self._node(path).inode

    def inodes(self) -> set[int]:
        """Return the inode numbers of all files and directories."""
        return {node.inode for node in self._root.walk()}

    def identity(self, path: Path) -> str:
        """Return the disk's name and the file's inode number."""
        return f"{self.name}/{self.inode(path)}"

    def measure(self, path: Path) -> Measure:
        """Return the disk's free and total space."""
        return Measure(max(0, self._capacity - self._used), DISK_BYTES)

    def _add(self, path: Path, node: _File | _Folder) -> None:
        if self.exists(path):
            raise _error(errno.EEXIST, path)
        self.check("create")
        self._folder(path.parent).change({path.name: node})

    def _find(self, path: Path) -> _File | _Folder | None:
        node: _File | _Folder | None = self._root
        for name in path.parts[len(self.mount.parts) :]:
            node = node.names.get(name) if isinstance(node, _Folder) else None
        return node

    def _node(self, path: Path) -> _File | _Folder:
        if (node := self._find(path)) is None:
            raise _error(errno.ENOENT, path)
        return node

    def _file(self, path: Path) -> _File:
        if not isinstance(node := self._node(path), _File):
            raise _error(errno.EISDIR, path)
        return node

    def _folder(self, path: Path) -> _Folder:
        if not isinstance(node := self._node(path), _Folder):
            raise _error(errno.ENOTDIR, path)
        return node


def _apply(data: bytearray, offset: int, written: bytes | None) -> None:
    if written is None:
        del data[offset:]
        return
    if offset > len(data):
        data.extend(bytes(offset - len(data)))
    data[offset : offset + len(written)] = written


def _error(code: int, path: Path | None = None) -> OSError:
    return OSError(code, os.strerror(code), path and str(path))
