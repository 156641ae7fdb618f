"""Defines the history of a node's disk, which lets its peers detect a rollback. PURE.

A *run* is the lifetime of one process on the disk. Its counter increases about once per second while logs are written.
Every node stores the recent runs of every member. A disk that lacks a run or a count that a peer remembers has been
rolled back, for example to a snapshot, and may have forgotten Raft votes and acknowledged entries.

The node must then not vote until it has new *floors*: upper bounds on the terms and log positions that it may have
forgotten (`claims.py`). But it may already have voted before the rollback was detected, and so helped to elect a leader
that lacks commits. Its history therefore also lists the votes that it cast early in a run (`Ballot`). Peers check those
for lost commits (`Conflict`). See docs/internals/rollbacks.md.

Invariant: a node publishes a run or a count only after it is durable, so a crash never looks like a rollback.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge.ids import ShardId

RUNS_MAX: Final = 16
"""The number of runs in a history. A peer that has missed more restarts of a node can no longer check it."""


class Run(NamedTuple):
    """The lifetime of one process on a disk."""

    began: int
    """The run's id: the wall clock at its start, raised if necessary so that ids always increase."""
    writes: int = 0


class Ballot(NamedTuple):
    """A node's votes in one shard during a run that not every member had verified yet.

    Only the candidate with the shortest log is recorded.
    """

    run: int
    shard: ShardId
    last: tuple[int, int]
    """The term and the index of the candidate's last entry."""
    floored: int = 0
    """The voter's `History.floored` at the time of the vote. It stays fixed when the node later gets new floors."""


class Conflict(NamedTuple):
    """A replica that has stopped because its group may have lost commits."""

    shard: ShardId
    start: bytes
    end: bytes
    """The replica's key span. The diverged history may have split or merged these keys differently."""
    reason: str
    found_us: int
    """Distinguishes this from an earlier conflict whose data loss was already accepted."""


class History(msgspec.Struct, frozen=True, array_like=True):
    """The known history of one node's disk. That node sets all fields, except that its peers can also raise `lost`."""

    runs: tuple[Run, ...] = ()
    ballots: tuple[Ballot, ...] = ()
    conflicts: tuple[Conflict, ...] = ()
    revision: int = 0
    """Incremented whenever the ballots or conflicts change."""
    lost: int = 0
    """The newest run from which the disk has lost writes, or 0."""
    floored: int = 0
    """The newest run that started with new floors, which cover everything that was lost before it."""

    @property
    def is_behind(self) -> bool:
        """Whether the disk has been rolled back and has no floors for that yet."""
        return self.lost > 0 and self.lost >= self.floored

    def loss_shown_by(self, other: History) -> int:
        """Return the new value of `lost` after comparing with another version of this history."""
        last = other.runs[-1]
        is_dropped = len(self.runs) == RUNS_MAX and last.began < self.runs[0].began
        has_it = is_dropped or any(run.began == last.began and run.writes >= last.writes for run in self.runs)
        return max(self.lost, other.lost, 0 if has_it else last.began)

    def with_run(self, run: Run) -> History:
        """Add a run, or update the last one."""
        runs = (*(one for one in self.runs if one.began != run.began), run)[-RUNS_MAX:]
        return replace(self, runs=runs, ballots=tuple(one for one in self.ballots if one.run >= runs[0].began))


def merged(one: History, other: History) -> History:
    """Merge two versions of a history, regardless of their order. Each must have at least one run."""
    older, newer = sorted((one, other), key=lambda history: (history.runs[-1], history.revision))
    return replace(newer, lost=newer.loss_shown_by(older))


def is_news(before: History, after: History) -> bool:
    """Whether more than the counter has changed. Only such a change has to reach every member."""
    return after.runs[-1].began != before.runs[-1].began or replace(after, runs=before.runs) != before


def unsafe_ballots(before: History, after: History) -> list[Ballot]:
    """Return the new ballots that a node cast after a rollback and before it had floors."""
    if not after.lost:
        return []
    known = set(before.ballots)
    return [one for one in after.ballots if one.floored <= after.lost < one.run and one not in known]
