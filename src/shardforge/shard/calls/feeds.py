"""Defines the calls that a change feed uses to follow a leader's commits and to catch up on earlier ones.

A *watch* is a buffer at the leader that collects a *hint* (commit timestamp and key) for each write to the watched
spans. The feed fetches the hints with `Pull`, and then the old and new values with `ReadChanges`. `VersionsIn` finds
the commits that the watch missed. A timestamp is *closed* once no more commits can appear at or before it.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import Bounds, NodeId, Timestamp
from shardforge.shard.calls.messages import Answer, Call, Done
from shardforge.shard.state.terms import Mark


class Pull(Call["Pulled"], frozen=True, tag=40):
    """Fetches the hints that a watcher has not received yet. Duplicate and delayed calls are harmless."""

    node: NodeId
    watcher: int
    spans: Sequence[Bounds]
    """The watched spans, in key order."""
    infix: bytes
    """Only keys that contain these bytes are recorded."""
    hints_max: int
    watch: int
    taken: int
    """The number of hints that the watcher has already received from `watch`."""
    timestamp: Timestamp
    pending_max: int | None
    """If None, the leader waits for pending commits that may commit at or before `timestamp`.

    Otherwise it does not wait, and returns up to this many of their keys instead.
    """


class Pulled(Answer, frozen=True, tag=140):
    """The next hints of a watch."""

    watch: int
    floor: Timestamp
    """The watch may have missed commits at or below this timestamp."""
    hints: Sequence[tuple[Timestamp, bytes]]
    more: bool
    closed: Timestamp
    """The closed timestamp: all future hints will be above it."""
    pending: Sequence[bytes] | None
    """The keys of the commits that were not waited for, or None if there are too many."""


class VersionsIn(Call["Versions"], frozen=True, tag=4):
    """Lists the applied versions in a span with timestamps in (after, until]. The caller must have closed `until`."""

    start: bytes
    end: bytes
    after: Timestamp
    until: Timestamp
    count_max: int = 2000


class Versions(Answer, frozen=True, tag=106):
    """The key and timestamp of each version, and the key at which to resume (empty if the span is exhausted)."""

    found: Sequence[tuple[bytes, Timestamp]]
    resume: bytes


class AskMark(Call["Marked"], frozen=True, tag=45):
    """Asks for a mark: a position in the shard's log history that follows all commits to `spans` up to `timestamp`.

    The timestamp must already be allocated.
    """

    spans: Sequence[Bounds]
    timestamp: Timestamp


class Marked(Answer, frozen=True, tag=145):
    """The mark, or None if the shard cannot provide one."""

    mark: Mark | None


class CheckMark(Call[Done], frozen=True, tag=46):
    """Fails with 72000 unless the shard's history includes `mark` and all later changes to `spans` are retained."""

    mark: Mark
    spans: Sequence[Bounds]
    timestamp: Timestamp


class ReadChanges(Call["Changed"], frozen=True, tag=41):
    """Asks for the value of each key before and after its commit at a timestamp."""

    commits: Sequence[tuple[Timestamp, bytes]]


class Changed(Answer, frozen=True, tag=141):
    """The values before and after the commit, for a non-empty prefix of the requested keys."""

    values: Sequence[tuple[bytes | None, bytes | None]]
