"""Computes commit indexes and vote results for majority and joint quorums.

These are pure functions over sets of voters. An empty set of voters agrees to everything, so a simple configuration can
be treated as a joint one whose outgoing half is empty.

Source: thesis sections 3.6 and 4.3.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import Final

EVERYTHING: Final = 2**64 - 1
"""The commit index of an empty set of voters, which agrees to everything."""


class VoteResult(enum.Enum):
    """The state of a vote."""

    PENDING = "pending"
    LOST = "lost"
    WON = "won"


def majority_index(voters: Collection[int], acknowledged: Mapping[int, int]) -> int:
    """The largest index that a majority of the voters acknowledged; absent voters count as 0."""
    count = len(voters)
    if count == 0:
        return EVERYTHING
    indexes = sorted([acknowledged.get(voter, 0) for voter in voters])
    return indexes[count - (count // 2 + 1)]


def joint_index(incoming: Collection[int], outgoing: Collection[int], acknowledged: Mapping[int, int]) -> int:
    """The largest index that both majorities acknowledged."""
    return min(majority_index(incoming, acknowledged), majority_index(outgoing, acknowledged))


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Whether a majority has voted yes (WON), still can (PENDING), or no longer can (LOST)."""
    if not voters:
        return VoteResult.WON
    granted = sum(votes.get(voter) is True for voter in voters)
    missing = sum(voter not in votes for voter in voters)
    needed = len(voters) // 2 + 1
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def joint_vote(incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """A joint vote is won when both halves are won, and lost as soon as either is lost."""
    halves = (majority_vote(incoming, votes), majority_vote(outgoing, votes))
    if VoteResult.LOST in halves:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in halves else VoteResult.WON
