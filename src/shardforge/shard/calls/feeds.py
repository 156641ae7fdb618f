"""The calls by which a change feed follows a leader's commits, and catches up with earlier ones."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import Bounds, NodeId, Timestamp
from shardforge.shard.calls.messages import Answer, Call, Done
from shardforge.shard.state.terms import Mark


class Pull(Call["Pulled"], frozen=True, tag=40):
    """Asks for the hints that a watcher does not have yet. It may be repeated, and may come late."""

    node: NodeId
    watcher: int
    spans: Sequence[Bounds]
    """The watched spans, in key order."""
    infix: bytes
    """Only keys that contain these bytes are noted."""
    hints_max: int
    watch: int
    taken: int
    """The number of hints that the watcher already has of that watch."""
    timestamp: Timestamp
    pending_max: int | None
    """With None, the leader waits for the commits that may end up at or before the timestamp.

    With a number, it does not wait, and names up to that many of their keys instead.
    """


class Pulled(Answer, frozen=True, tag=140):
    """The next hints of a watch."""

    watch: int
    floor: Timestamp
    """The watch may have missed commits up to here."""
    hints: Sequence[tuple[Timestamp, bytes]]
    more: bool
    closed: Timestamp
    """No further hint will be at or below it."""
    pending: Sequence[bytes] | None
    """The keys of the commits that were not waited for, or None if there are too many."""


class VersionsIn(Call["Versions"], frozen=True, tag=4):
    """Asks for the applied versions of a span with timestamps in (after, until]. The caller has closed `until`."""

    start: bytes
    end: bytes
    after: Timestamp
    until: Timestamp
    count_max: int = 2000


class Versions(Answer, frozen=True, tag=106):
    """The key and timestamp of each, and the key from which there may be more; empty at the end."""

    found: Sequence[tuple[bytes, Timestamp]]
    resume: bytes


class AskMark(Call["Marked"], frozen=True, tag=45):
    """Asks for a mark of the shard's history, behind the commits of some spans up to an allocated timestamp."""

    spans: Sequence[Bounds]
    timestamp: Timestamp


class Marked(Answer, frozen=True, tag=145):
    """The mark; None if the shard cannot give one."""

    mark: Mark | None


class CheckMark(Call[Done], frozen=True, tag=46):
    """Is refused with 72000 unless the shard has passed through a mark, and has the spans' later changes."""

    mark: Mark
    spans: Sequence[Bounds]
    timestamp: Timestamp


class ReadChanges(Call["Changed"], frozen=True, tag=41):
    """Asks for the value of each key before and after its commit at a timestamp."""

    commits: Sequence[tuple[Timestamp, bytes]]


class Changed(Answer, frozen=True, tag=141):
    """The values of the first keys, at least of one."""

    values: Sequence[tuple[bytes | None, bytes | None]]
