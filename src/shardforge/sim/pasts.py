"""Checks that stale reads and follower reads returned valid past states. Pure functions.

Each write transaction (a `Move`) locks one shared list and appends its own name, so the writes are serial. The list
that a read (a `Look`) returns therefore shows exactly which writes it saw.

With asynchronous replication, an acknowledged commit can be lost, but only if no reader has seen it: any state that is
read, however stale, is stored on a majority. Every list that was read must therefore be a prefix of the final list. For
example, if the final list is [a, c], no read may have returned [a, b].

A read with bounded staleness must also include every surviving commit that was acknowledged before its bound. It need
not include a lost commit, even if the list has since grown back to the same length.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import NamedTuple


class Move(NamedTuple):
    """An acknowledged transaction, the length of the list after it, and the time of its acknowledgement."""

    name: int
    number: int
    at: float


class Look(NamedTuple):
    """The list that one read returned. It is empty in a state before the first transaction."""

    names: Sequence[int]
    began: float
    age_max: float | None
    """The maximum staleness allowed when the read began, or None for no limit."""


def stale_read_anomalies(
    acknowledged: Iterable[Move], reads: Iterable[Look], final: Sequence[int], *, may_lose: bool
) -> list[str]:
    """Return the anomalies among acknowledged writes and reads. `final` is the final list."""
    moves = sorted(acknowledged, key=lambda move: move.at)
    lost = [move for move in moves if list(final[move.number - 1 : move.number]) != [move.name]]
    anomalies = [f"{move} was acknowledged, and is lost" for move in lost if not may_lose]
    surviving = [move for move in moves if move not in lost]
    times = [move.at for move in surviving]
    reached = [0, *accumulate((move.number for move in surviving), max)]
    for read in reads:
        number = len(read.names)
        if read.names != final[:number]:
            anomalies.append(f"{read} saw what is lost")
        if read.age_max is not None:
            required = reached[bisect_left(times, read.began - read.age_max)]
            if number < required:
                anomalies.append(f"{read} saw an older state than it accepts: {required} moves were due")
    return anomalies
