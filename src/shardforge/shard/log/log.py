"""Defines the interface of a shard's Raft log, and an in-memory implementation.

`storage.wal.RaftLog` is the on-disk implementation. `MemoryLog` is used for `storage.engine = "memory"` and in tests.
Like a disk, it can lose writes that were not synced.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol

from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.wal.format import HardState

Entry = tuple[int, int, bytes]
"""(index, term, data)"""


class ShardLog(Protocol):
    """A shard's log. Changes are buffered until `try_write` or `sync`, and may continue while a thread syncs."""

    damage: DamageError | None
    """The first corruption that a read encountered."""

    @property
    def hard_state(self) -> HardState:
        """The most recently set term, vote and commit index."""
        ...

    @property
    def base_index(self) -> int:
        """The index just before the oldest retained entry."""
        ...

    @property
    def last_index(self) -> int:
        """The index of the newest entry, or `base_index` if the log is empty."""
        ...

    @property
    def size(self) -> int:
        """The size of the log in bytes."""
        ...

    @property
    def room(self) -> int:
        """The preallocated bytes, which can be appended even if the disk is full."""
        ...

    def take_room(self, size: int) -> None:
        """Preallocate `size` bytes of `room`.

        Blocks, and must not run concurrently with a sync. Raises NoSpaceError.
        """
        ...

    def term(self, index: int) -> int | None:
        """Return the term of an entry, or of the entry at `base_index`."""
        ...

    def read(self, low: int, high: int, *, bytes_max: int = 1 << 62) -> list[Entry]:
        """Return the entries with low <= index < high, limited to `bytes_max` bytes but at least one."""
        ...

    def append(self, entries: Iterable[Entry]) -> None:
        """Append entries. An entry whose index already exists replaces that entry and all later ones."""
        ...

    def append_large(self, index: int, term: int, head: bytes, data: bytes) -> None:
        """Append an entry whose data is `head` followed by `data`, without copying `data`."""
        ...

    def reset(self, index: int, term: int) -> None:
        """Drop the entries that are covered by, or conflict with, a snapshot installed at this index and term."""
        ...

    def set_hard_state(self, term: int, vote: int, commit: int) -> None:
        """Set the Raft state that must be persisted."""
        ...

    def try_write(self) -> int | None:
        """Write the changes if that is fast, and return the file descriptor to sync. After None, call `sync`."""
        ...

    def synced(self, error: OSError | None) -> None:
        """Report the result of syncing the file that `try_write` returned. Raises StorageError."""
        ...

    def sync(self) -> int:
        """Make all changes durable. Blocks, and must not run concurrently with another write or `truncate_prefix`."""
        ...

    def begin_segment(self) -> None:
        """Make everything durable, and start a new segment file."""
        ...

    def truncate_prefix(self, index: int) -> None:
        """Drop durable entries up to `index`."""
        ...

    def checks(self) -> Iterator[Check]:
        """Return integrity checks that together read all files."""
        ...

    def close(self) -> None:
        """Close the log's files."""
        ...


class MemoryLog:
    """An in-memory log. `crash` returns the state that a restart would find."""

    def __init__(self) -> None:
        self._entries: list[Entry] = []
        self._base = (0, 0)
        self._hard = HardState(0, 0, 0)
        self.damage: DamageError | None = None
        """Set by tests to simulate an unreadable log."""
        self._synced = (self._hard, list[Entry](), self._base)

    @property
    def hard_state(self) -> HardState:
        """The most recently set term, vote and commit index."""
        return self._hard

    @property
    def base_index(self) -> int:
        """The index just before the oldest retained entry."""
        return self._base[0]

    @property
    def last_index(self) -> int:
        """The newest entry's index."""
        return self._base[0] + len(self._entries)

    @property
    def size(self) -> int:
        """The total size of the entries in bytes."""
        return sum(len(data) for _, _, data in self._entries)

    @property
    def room(self) -> int:
        """Effectively unlimited."""
        return 1 << 62

    def take_room(self, size: int) -> None:
        """Do nothing: an in-memory log needs no preallocation."""

    def term(self, index: int) -> int | None:
        """Return the term of an entry, or of the entry at `base_index`."""
        base, term = self._base
        if index == base:
            return term
        return self._entries[index - base - 1][1] if base < index <= self.last_index else None

    def read(self, low: int, high: int, *, bytes_max: int = 1 << 62) -> list[Entry]:
        """Return the entries with low <= index < high, limited to `bytes_max` bytes but at least one."""
        if self.damage is not None:
            raise self.damage
        base = self._base[0] + 1
        found: list[Entry] = []
        size = 0
        for entry in self._entries[low - base : high - base]:
            size += len(entry[2])
            if found and size > bytes_max:
                break
            found.append(entry)
        return found

    def append(self, entries: Iterable[Entry]) -> None:
        """Append entries. An entry whose index already exists replaces that entry and all later ones."""
        for entry in entries:
            del self._entries[entry[0] - self._base[0] - 1 :]
            self._entries.append(entry)

    def append_large(self, index: int, term: int, head: bytes, data: bytes) -> None:
        """Append one entry."""
        self.append([(index, term, head + data)])

    def reset(self, index: int, term: int) -> None:
        """Drop the entries that are covered by, or conflict with, a snapshot installed at this index and term."""
        if self.term(index) == term:
            self.truncate_prefix(index)
        else:
            self._entries.clear()
            self._base = (index, term)

    def set_hard_state(self, term: int, vote: int, commit: int) -> None:
        """Set the Raft state that must be persisted."""
        self._hard = HardState(term, vote, commit)

    def try_write(self) -> int | None:
        """Return None, because there is no file. The caller then uses `sync`."""
        return None

    def synced(self, error: OSError | None) -> None:
        """Never called, because `try_write` returns no file."""
        raise AssertionError("memory has no file to sync")

    def sync(self) -> int:
        """Make all changes so far survive `crash`."""
        self._synced = (self._hard, list(self._entries), self._base)
        return self.last_index

    def begin_segment(self) -> None:
        """Just sync, because there are no segment files."""
        self.sync()

    def truncate_prefix(self, index: int) -> None:
        """Drop entries up to `index`."""
        if index > self._base[0]:
            term = self.term(index) or 0
            del self._entries[: index - self._base[0]]
            self._base = (index, term)

    def checks(self) -> Iterator[Check]:
        """Return no checks, because there are no files."""
        return iter(())

    def crash(self) -> MemoryLog:
        """Return the log that a restart would find."""
        log = MemoryLog()
        log._hard, entries, log._base = self._synced
        log._entries = list(entries)
        log._synced = (log._hard, list(entries), log._base)
        return log

    def close(self) -> None:
        """Do nothing."""
