"""The history of a node's disk, by which its peers detect a rollback (docs/internals/rollbacks.md). PURE.

A *run* is the life of one process on the disk. Its counter grows about once a second while logs are written.
Every node stores the last runs of every member. A disk that lacks a run or a count that a peer remembers has gone back.

Invariant: a node publishes a run or a count only after it is durable, so no crash makes a disk look rolled back.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge.ids import ShardId

RUNS_MAX: Final = 16
"""A peer that has missed more restarts of a node than this can no longer check it."""


class Run(NamedTuple):
    """One process on a disk."""

    began: int
    """The wall clock at its start, or more, so that it grows from run to run. It identifies the run."""
    writes: int = 0


class Ballot(NamedTuple):
    """The shortest log for which a node has voted in a shard, in a run that some member had not checked yet."""

    run: int
    shard: ShardId
    last: tuple[int, int]
    """The term and the index of the candidate's last entry."""
    floored: int = 0
    """The voter's `History.floored` at that time. A later takeover changes the history's."""


class Conflict(NamedTuple):
    """A replica that has stopped because its group may have lost commits."""

    shard: ShardId
    start: bytes
    end: bytes
    """Its keys. The other history may have split or merged them differently."""
    reason: str
    found_us: int
    """Distinguishes it from an earlier conflict, whose loss was accepted."""


class History(msgspec.Struct, frozen=True, array_like=True):
    """What is known of one node's disk. Only `lost` is set by other nodes."""

    runs: tuple[Run, ...] = ()
    ballots: tuple[Ballot, ...] = ()
    conflicts: tuple[Conflict, ...] = ()
    revision: int = 0
    """Counts the changes of the ballots and conflicts."""
    lost: int = 0
    """The newest run of which the disk has lost something, or 0."""
    floored: int = 0
    """The newest run that began with new floors. These cover whatever was lost before."""

    @property
    def is_behind(self) -> bool:
        """Whether the disk has gone back, and has no floors for that yet."""
        return self.lost > 0 and self.lost >= self.floored

    def loss_shown_by(self, other: History) -> int:
        """Return `lost` after a comparison with another version of this history."""
        last = other.runs[-1]
        is_dropped = len(self.runs) == RUNS_MAX and last.began < self.runs[0].began
        has_it = is_dropped or any(run.began == last.began and run.writes >= last.writes for run in self.runs)
        return max(self.lost, other.lost, 0 if has_it else last.began)

    def with_run(self, run: Run) -> History:
        """Begin a run, or update the last one."""
        runs = (*(one for one in self.runs if one.began != run.began), run)[-RUNS_MAX:]
        return replace(self, runs=runs, ballots=tuple(one for one in self.ballots if one.run >= runs[0].began))


def merged(one: History, other: History) -> History:
    """Combine two versions of a history, in whichever order they have arrived. Each has a run."""
    older, newer = sorted((one, other), key=lambda history: (history.runs[-1], history.revision))
    return replace(newer, lost=newer.loss_shown_by(older))


def is_news(before: History, after: History) -> bool:
    """Whether more than the counter has changed. Only such a change has to reach every member."""
    return after.runs[-1].began != before.runs[-1].began or replace(after, runs=before.runs) != before


def unsafe_ballots(before: History, after: History) -> list[Ballot]:
    """Return the new ballots that a node has cast after a rollback, and before it had floors."""
    if not after.lost:
        return []
    known = set(before.ballots)
    return [one for one in after.ballots if one.floored <= after.lost < one.run and one not in known]
