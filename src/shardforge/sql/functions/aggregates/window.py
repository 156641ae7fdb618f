"""Window functions that are not aggregates: row_number, rank, ntile, lag, first_value and others.

`window_function(name)` returns `compute(partition) -> values`, which yields one value per row in window order. Values
are produced lazily, because a partition may not fit in memory. The executor sorts, finds peers and frames, evaluates
arguments and computes aggregates over windows. Source: PostgreSQL 15, src/backend/utils/adt/windowfuncs.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import repeat
from typing import Any

from shardforge.errors import QueryError


@dataclass(slots=True)
class Partition:
    """The rows of one partition, in window order."""

    args: Sequence[tuple[Any, ...]]
    """The arguments' values for each row."""
    peer_start: Sequence[int]
    """For each row, the first row that sorts equal to it."""
    peer_end: Sequence[int]
    """For each row, one past the last row that sorts equal to it."""
    frame: Callable[[int], Sequence[int]]
    """Returns the rows in a row's frame, in order, without the excluded ones."""

    def __len__(self) -> int:
        return len(self.args)


Progress = tuple[Any, bool]
"""The state of a user-defined aggregate, and whether it has been initialized."""


class GrowingFrame:
    """The input of a user-defined aggregate for one frame, stored as the rows added since the previous frame.

    Each frame caches the state after its rows, so every row is aggregated once, regardless of the order in which frames
    are evaluated.
    """

    __slots__ = ("previous", "progress", "result", "rows")

    def __init__(
        self, previous: GrowingFrame | None, rows: Sequence[Sequence[Any]], progress: Progress | None = None
    ) -> None:
        self.previous = previous
        self.rows = rows
        self.progress = progress
        """The state before `rows`, if known. In that case `previous` is None."""
        self.result: tuple[Any, ...] = ()
        """A one-element tuple with the aggregate's value, or () until it is computed. Peer rows share it."""

    def unfolded(self) -> tuple[Progress | None, list[GrowingFrame]]:
        """Return the last computed state, and the frames whose rows must still be aggregated, oldest first."""
        frames = [self]
        while (previous := frames[-1].previous) is not None:
            frames.append(previous)
        return frames[-1].progress, frames[::-1]

    def settle(self, progress: Progress) -> None:
        """Replace the frame's rows by the state that results from them."""
        self.previous, self.rows, self.progress = None, (), progress

    def __reduce__(self) -> tuple[Any, ...]:
        """Flatten the chain of frames when pickling, because it is too deep for pickle."""
        progress, frames = self.unfolded()
        return GrowingFrame, (None, [row for frame in frames for row in frame.rows], progress)


WindowFunction = Callable[[Partition], Iterable[Any]]


def window_function(name: str) -> WindowFunction | None:
    """The implementation of a window function, or None."""
    return _FUNCTIONS.get(name)


def _row_number(partition: Partition) -> Iterable[int]:
    return range(1, len(partition) + 1)


def _rank(partition: Partition) -> Iterable[int]:
    return (start + 1 for start in partition.peer_start)


def _dense_rank(partition: Partition) -> Iterator[int]:
    rank = 0
    for row, start in enumerate(partition.peer_start):
        rank += start == row
        yield rank


def _percent_rank(partition: Partition) -> Iterable[float]:
    others = len(partition) - 1
    return (start / others if others else 0.0 for start in partition.peer_start)


def _cume_dist(partition: Partition) -> Iterable[float]:
    total = len(partition)
    return (end / total for end in partition.peer_end)


def _ntile(partition: Partition) -> Iterable[int | None]:
    """Divide rows into near-equal buckets, larger ones first. The first row's argument is the bucket count."""
    total = len(partition)
    count = partition.args[0][0] if total else None
    if count is None:
        return repeat(None, total)
    if count <= 0:
        raise QueryError("argument of ntile must be greater than zero", "22014")
    size, larger = divmod(total, count)
    boundary = larger * (size + 1)
    return (row // (size + 1) + 1 if row < boundary else larger + (row - boundary) // size + 1 for row in range(total))


def _shifted(direction: int) -> WindowFunction:
    def compute(partition: Partition) -> Iterator[Any]:
        total = len(partition)
        for row, args in enumerate(partition.args):
            offset = args[1] if len(args) > 1 else 1
            if offset is None:
                yield None
                continue
            target = row + direction * offset
            if 0 <= target < total:
                yield partition.args[target][0]
            else:
                yield args[2] if len(args) > 2 else None

    return compute


def _first_value(partition: Partition) -> Iterable[Any]:
    frames = map(partition.frame, range(len(partition)))
    return (partition.args[frame[0]][0] if len(frame) else None for frame in frames)


def _last_value(partition: Partition) -> Iterable[Any]:
    frames = map(partition.frame, range(len(partition)))
    return (partition.args[frame[-1]][0] if len(frame) else None for frame in frames)


def _nth_value(partition: Partition) -> Iterator[Any]:
    for row, (_, position) in enumerate(partition.args):
        if position is None:
            yield None
            continue
        if position <= 0:
            raise QueryError("argument of nth_value must be greater than zero", "22016")
        frame = partition.frame(row)
        yield partition.args[frame[position - 1]][0] if position <= len(frame) else None


_FUNCTIONS: dict[str, WindowFunction] = {
    "row_number": _row_number,
    "rank": _rank,
    "dense_rank": _dense_rank,
    "percent_rank": _percent_rank,
    "cume_dist": _cume_dist,
    "ntile": _ntile,
    "lag": _shifted(-1),
    "lead": _shifted(1),
    "first_value": _first_value,
    "last_value": _last_value,
    "nth_value": _nth_value,
}
