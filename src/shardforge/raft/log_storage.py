"""Defines the read-only interface through which the Raft core reads the persisted log.

The *host*, which embeds the core and does its I/O, writes the log when the core sends it a storage-append message. It
maintains this invariant: by the time it delivers that message's responses, the message's entries, hard state and
snapshot are durable and visible through these methods.
"""

from __future__ import annotations

from typing import Protocol

from shardforge.raft.messages import ConfState, Entry, HardState, Snapshot


class LogStorage(Protocol):
    """The durable log of one voter. Entry `first_index() - 1` is compacted away but keeps its term."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the persisted state. Called once, at startup. The membership is the one as of `Config.applied`."""
        ...

    def first_index(self) -> int:
        """The index of the oldest entry that `entries` can return, or last_index() + 1 if the log is empty."""
        ...

    def last_index(self) -> int:
        """The index of the newest entry, or first_index() - 1 if the log is empty."""
        ...

    def term(self, index: int) -> int | None:
        """The term at an index from first_index() - 1 to last_index(), or None outside that range."""
        ...

    def entries(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Return the entries with low <= index < high, limited to `bytes_max` of data but at least one entry.

        The caller requests only entries that are still in the log.
        """
        ...

    def snapshot(self) -> Snapshot | None:
        """Return a snapshot at or above first_index() - 1 for a lagging follower, or None if the caller must retry
        later.
        """
        ...
