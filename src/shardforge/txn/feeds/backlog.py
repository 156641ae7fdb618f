"""Sorts the hints that a change feed has not delivered yet. A *hint* is the timestamp and key of a committed row.

A feed that catches up finds its hints in key order, but must deliver them in timestamp order. This is an external merge
sort that spills to disk, so a single catch-up scan is enough for a backlog of any size:

    add -> unsorted -> settle -> sorted in memory -> beyond `HINTS_MAX` -> a sorted run in its own file

`settle` and `between` may yield, and can be cancelled at any point without losing a hint.
"""

from __future__ import annotations

import pickle
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import groupby, islice
from typing import Final

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.chunks import Pile, in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.shard.leader.watches import Hint
from shardforge.storage.spill import Piece, Spill, SpillFile
from shardforge.txn.feeds import change_watcher

BLOCK_HINTS: Final = limits.declare(__name__, "BLOCK_HINTS", 1024, small=3)
RUNS_MAX: Final = limits.declare(__name__, "RUNS_MAX", 16, small=4)
"""At this many runs, the smaller half are merged into one. Each run has an open file and two blocks in memory."""

FIRST: Final = Timestamp(0), b""


class _Run:
    """Sorted hints in a temporary file, which is deleted together with this object."""

    def __init__(self, file: SpillFile, hints: Iterator[Hint]) -> None:
        self.lasts: list[Hint] = []
        """The last hint of each block."""
        self._file = file
        self._pieces: list[Piece] = []
        self._known: dict[int, list[Hint]] = {}
        while block := list(islice(hints, BLOCK_HINTS)):
            self.lasts.append(block[-1])
            self._pieces.append(file.write(pickle.dumps(block, pickle.HIGHEST_PROTOCOL)))
            yield_point()
        file.flush()

    def since(self, low: Hint) -> Iterator[Hint]:
        for number in range(bisect_left(self.lasts, low), len(self.lasts)):
            block = self._block(number)
            yield from block[bisect_left(block, low) :]

    def _block(self, number: int) -> list[Hint]:
        if number not in self._known:
            block = pickle.loads(self._file.read((self._pieces[number],))[0])
            # A merge reads ahead, so the next reader may start in the previous block.
            self._known = {known: some for known, some in self._known.items() if known == number - 1} | {number: block}
        return self._known[number]


class Backlog:
    """The hints of one feed, in memory and in sorted runs on disk."""

    def __init__(self, spill: Spill) -> None:
        self._spill = spill
        self._unsorted: list[Hint] = Pile()
        self._sorted: list[Hint] = Pile()
        self._runs: list[_Run] = []

    @property
    def count(self) -> int | None:
        """The approximate number of hints, or None if some have spilled to disk."""
        return None if self._runs else len(self._unsorted) + len(self._sorted)

    @property
    def is_full(self) -> bool:
        """Whether the hints in memory exceed the limit, so that `settle` would spill them."""
        return len(self._unsorted) + len(self._sorted) > change_watcher.HINTS_MAX

    def add(self, hints: Sequence[Hint]) -> None:
        """Add hints in any order. Duplicates are allowed."""
        self._unsorted += hints

    def settle(self) -> None:
        """Sort the added hints, spilling them if necessary.

        Raises 53100 and 53400 if there is no disk space for that.
        """
        if self._unsorted:
            hints = _merged([each(self._sorted), in_order(self._unsorted)])
            if self.is_full:
                self._runs.append(_Run(self._spill.file(), hints))
            self._sorted, self._unsorted = Pile(hints), Pile()  # empty if a run has consumed the hints
        if len(self._runs) >= RUNS_MAX:
            runs = sorted(self._runs, key=lambda run: len(run.lasts))
            smaller, larger = runs[: RUNS_MAX // 2], runs[RUNS_MAX // 2 :]
            self._runs = [*larger, _Run(self._spill.file(), _merged([run.since(FIRST) for run in smaller]))]

    def between(self, low: Hint, high: Hint, count: int) -> list[Hint]:
        """Return the first `count` hints in [low, high), sorted and deduplicated. Call `settle` first."""
        at = bisect_left(self._sorted, low)
        found = self._sorted[at : at + count]
        if self._runs:
            found = list(islice(_merged([found, *[run.since(low) for run in self._runs]]), count))
        return found[: bisect_left(found, high)]

    def drop(self, until: Timestamp) -> None:
        """Discard the hints up to a timestamp, which will not be requested again."""
        del self._sorted[: bisect_left(self._sorted, (until + 1, b""))]
        self._runs = [run for run in self._runs if run.lasts[-1][0] > until]

    def close(self) -> None:
        """Release the disk space."""
        self._runs = []


def _merged(runs: Sequence[Iterable[Hint]]) -> Iterator[Hint]:
    return (hint for hint, _ in groupby(merge(*runs)))
