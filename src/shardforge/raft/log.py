"""Presents the Raft log as a durable prefix in `LogStorage` plus an in-memory tail.

    first_index ..   | offset ..         stable ..        handed ..     last_index
    LogStorage only  | durable, cached   being written    not yet passed to the host
                     | for applying

The *host* is the code that embeds the Raft member, and writes and applies its entries. Entries stay in the tail until
they are durable and have been passed to the state machine, so normally nothing is read back from storage.

Invariants: applied <= applying <= committed <= last_index, and offset <= stable <= handed. Committed entries are never
replaced. The tail shadows any stored entries at or above `offset`, which may be about to be overwritten.

Source: etcd-io/raft log and log_unstable.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge import limits
from shardforge.raft.log_storage import LogStorage
from shardforge.raft.messages import Entry, EntryKind, Snapshot

_PAGE_BYTES = limits.declare(__name__, "_PAGE_BYTES", 1 << 20, small=300)
_KEPT_MAX = limits.declare(__name__, "_KEPT_MAX", 4096, small=4)
"""The maximum number of durable entries that stay in memory while they wait to be applied."""


def data_size(entries: Sequence[Entry]) -> int:
    """The total bytes of data in the entries. All size limits use this measure."""
    return len(entries[0].data) if len(entries) == 1 else sum([len(entry.data) for entry in entries])


class RaftLog:
    """The log's entries, and the indexes up to which they are committed, being applied and applied."""

    __slots__ = (
        "_applying_bytes",
        "_applying_bytes_max",
        "_applying_paused",
        "_entries",
        "_handed",
        "_offset",
        "_snapshot",
        "_snapshot_handed",
        "_stable",
        "_storage",
        "applied",
        "applying",
        "committed",
    )

    def __init__(self, storage: LogStorage, applying_bytes_max: int) -> None:
        self._storage = storage
        self._entries: list[Entry] = []
        self._offset = storage.last_index() + 1
        self._handed = self._stable = self._offset
        self._snapshot: Snapshot | None = None
        self._snapshot_handed = False
        self.committed = self.applying = self.applied = storage.first_index() - 1
        self._applying_bytes_max = applying_bytes_max
        self._applying_bytes = 0
        self._applying_paused = False

    # Reading.

    @property
    def first_index(self) -> int:
        """The index of the oldest entry that can be read."""
        return self._snapshot.index + 1 if self._snapshot is not None else self._storage.first_index()

    @property
    def last_index(self) -> int:
        """The index of the newest entry."""
        return self._offset + len(self._entries) - 1

    @property
    def last_term(self) -> int:
        """The newest entry's term."""
        entries = self._entries
        return entries[-1].term if entries else self._known_term(self._offset - 1)

    def term(self, index: int) -> int | None:
        """The term of the entry at `index`, or None if that entry is compacted or does not exist yet."""
        position = index - self._offset
        if position >= 0:
            return self._entries[position].term if position < len(self._entries) else None
        if self._snapshot is not None:
            return self._snapshot.term if index == self._snapshot.index else None
        return self._storage.term(index)

    def _known_term(self, index: int) -> int:
        term = self.term(index)
        assert term is not None, f"no term at {index}"
        return term

    def matches(self, index: int, term: int) -> bool:
        """Whether the entry at `index` has this term, which implies that the logs are identical up to it."""
        return self.term(index) == term

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Whether a log that ends at this index and term is at least as up to date as this one."""
        return (term, index) >= (self.last_term, self.last_index)

    def slice(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Return the entries with low <= index < high, limited to `bytes_max` of data but at least one entry."""
        if low >= high:
            return []
        offset = self._offset
        if low >= offset:
            return limit_size(self._entries[low - offset : high - offset], bytes_max)
        entries = self._storage.entries(low, min(high, offset), bytes_max)
        if high > offset and len(entries) == offset - low:
            entries = limit_size([*entries, *self._entries[: high - offset]], bytes_max)
        return entries

    def entries_from(self, index: int, bytes_max: int) -> list[Entry]:
        """Return the entries from `index` onward, limited as in `slice`."""
        return self.slice(index, self.last_index + 1, bytes_max)

    def conflict_hint(self, index: int, term: int) -> tuple[int, int]:
        """Find the largest (index, term), at or below the given one, that the other log could share.

        Terms never decrease along a log, so the other log cannot contain an entry with a larger term. A returned term
        of 0 means that the term is unknown.
        """
        while index > 0:
            local_term = self.term(index)
            if local_term is None:
                return index, 0
            if local_term <= term:
                return index, local_term
            index -= 1
        return 0, 0

    def has_unapplied_conf_change(self) -> bool:
        """Whether a membership change is committed but not yet applied."""
        low = self.applied + 1
        while low <= self.committed:
            page = self.slice(low, self.committed + 1, _PAGE_BYTES)
            if any(entry.kind is EntryKind.CONF_CHANGE for entry in page):
                return True
            low = page[-1].index + 1
        return False

    # Appending and committing.

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing any existing ones at or after the first one's index."""
        first = entries[0].index
        assert first > self.committed, f"entry {first} would replace a committed one ({self.committed})"
        offset = self._offset
        if first == offset + len(self._entries):
            self._entries.extend(entries)
        elif first <= offset:
            self._entries = list(entries)
            self._offset = self._stable = self._handed = first
        else:
            self._entries = [*self._entries[: first - offset], *entries]
            self._handed = min(self._handed, first)
            self._stable = min(self._stable, first)

    def append_after(self, index: int, term: int, entries: Sequence[Entry], commit: int) -> int | None:
        """Append the leader's entries if the log matches at `index`. Returns the last matching index, or None."""
        if not self.matches(index, term):
            return None
        for position, entry in enumerate(entries):
            if not self.matches(entry.index, entry.term):
                self.append(entries[position:])
                break
        last_match = index + len(entries)
        self.commit_to(min(commit, last_match))
        return last_match

    def commit_to(self, index: int) -> None:
        """Advance the commit index to `index`. It never decreases."""
        if index > self.committed:
            assert index <= self.last_index, f"commit {index} is beyond the log's end {self.last_index}"
            self.committed = index

    # Persisting the tail.

    @property
    def has_unstable(self) -> bool:
        """Whether any entry is not known to be durable."""
        return self._stable < self._offset + len(self._entries)

    def next_unstable(self) -> list[Entry]:
        """The entries that have not yet been passed to storage."""
        handed = self._handed - self._offset
        return self._entries[handed:] if handed else self._entries[:]

    def next_snapshot(self) -> Snapshot | None:
        """The snapshot that has not yet been passed to storage, if any."""
        return None if self._snapshot_handed else self._snapshot

    def accept_unstable(self) -> None:
        """Record that the tail has been passed to storage."""
        self._handed = self._offset + len(self._entries)
        self._snapshot_handed = self._snapshot is not None

    def stable_to(self, index: int, term: int) -> None:
        """Record that the tail is durable up to `index`, unless that entry has been replaced in the meantime."""
        position = index - self._offset
        entries = self._entries
        if index >= self._stable and position < len(entries) and entries[position].term == term:
            self._stable = index + 1
            if self._handed < self._stable:
                self._handed = self._stable
            if position > _KEPT_MAX:
                self._evict_to(index)

    def _evict_to(self, index: int) -> None:
        """Evict the durable entries up to `index` from memory."""
        count = min(index + 1, self._stable) - self._offset
        if count > 0:
            del self._entries[:count]
            self._offset += count

    # Snapshots.

    @property
    def has_snapshot(self) -> bool:
        """Whether a received snapshot is not known to be durable yet."""
        return self._snapshot is not None

    def snapshot(self) -> Snapshot | None:
        """A snapshot to send."""
        return self._snapshot if self._snapshot is not None else self._storage.snapshot()

    def restore(self, snapshot: Snapshot) -> None:
        """Reset the log to a received snapshot, discarding the entries after it."""
        self._snapshot = snapshot
        self._snapshot_handed = False
        self._entries = []
        self._offset = self._stable = self._handed = snapshot.index + 1
        self.committed = snapshot.index

    def snapshot_stable(self, index: int) -> None:
        """Record that the snapshot at `index` is durable."""
        if self._snapshot is not None and self._snapshot.index == index:
            self._snapshot = None
            self._snapshot_handed = False

    # Applying.

    def _appliable(self, *, allow_unstable: bool) -> int:
        stable = self._stable - 1
        return self.committed if allow_unstable or self.committed <= stable else stable

    def has_work(self, *, allow_unstable: bool) -> bool:
        """Whether anything is ready to be passed to storage or to the state machine."""
        if self._handed < self._offset + len(self._entries):
            return True
        if self._snapshot is not None:
            return not self._snapshot_handed
        if self.applying >= self.committed or self._applying_paused:
            return False
        return allow_unstable or self.applying < self._stable - 1

    def next_committed(self, *, allow_unstable: bool) -> list[Entry]:
        """The next committed entries to apply, within the limit on bytes being applied."""
        if self.applying >= self.committed or self._applying_paused or self._snapshot is not None:
            return []
        high = self._appliable(allow_unstable=allow_unstable) + 1
        return self.slice(self.applying + 1, high, self._applying_bytes_max - self._applying_bytes)

    def accept_applying(self, entries: Sequence[Entry], *, allow_unstable: bool) -> None:
        """Record that committed entries have been passed to the state machine."""
        self.applying = entries[-1].index
        self._applying_bytes += data_size(entries)
        self._applying_paused = self._applying_bytes >= self._applying_bytes_max or self.applying < self._appliable(
            allow_unstable=allow_unstable
        )
        self._evict_to(self.applying)

    def applied_to(self, index: int, size: int) -> None:
        """Record that the state machine has applied everything up to `index`."""
        assert self.applied <= index <= self.committed, f"applied {index} outside of what is committed"
        self.applied = index
        if self.applying < index:
            self.applying = index
        self._applying_bytes = self._applying_bytes - size if self._applying_bytes > size else 0
        self._applying_paused = self._applying_bytes >= self._applying_bytes_max


def limit_size(entries: list[Entry], bytes_max: int) -> list[Entry]:
    """The longest prefix whose data fits in `bytes_max`. The first entry is included even if it does not fit."""
    if len(entries) <= 1:
        return entries
    size = 0
    for position, entry in enumerate(entries):
        size += len(entry.data)
        if size > bytes_max and position:
            return entries[:position]
    return entries
