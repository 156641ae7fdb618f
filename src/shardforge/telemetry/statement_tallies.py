"""A process's cumulative counters per statement. pg_stat_statements shows their sums over all processes.

A plan keeps a reference to its `Tally`, so a repeated statement costs a few additions and no lookup. Time windows add
nothing to that cost: once a minute each tally saves a snapshot of its counters, called a *mark*, and a window's value
is the current count minus a mark.
"""

from __future__ import annotations

from typing import Final

from shardforge.telemetry.statement_metrics import Example, Identity, StatementMetrics, Work

STATEMENTS_MAX: Final = 5000
_RETAINED_FRACTION: Final = 0.95
EXAMPLES_SIZE_MAX: Final = 8 << 20
"""The maximum total size, in characters, of the example executions kept. Above it, the largest are evicted."""
_TYPE_SIZE: Final = 40
"""The memory of one oid in a tuple. It counts because a short statement can declare 65,535 parameters."""
WINDOW_MINUTES_MAX: Final = 60
_EXACT_MINUTES: Final = 5
_STEP_MINUTES: Final = 10
"""A window longer than `_EXACT_MINUTES` starts at a multiple of this, so that a tally keeps at most 13 marks."""
_NO_MARK: Final = (0, 0, 0, 0, 0.0)


def _start_of(window: int, minute: int) -> int:
    """Return the first minute of a window of `window` minutes that ends in `minute`."""
    start = minute - window
    return start if window <= _EXACT_MINUTES else start - start % _STEP_MINUTES


def _may_start(first: int, last: int, minute: int) -> bool:
    """Whether a window that ends in `minute` or later can begin in one of the minutes from `first` to `last`."""
    step = last - last % _STEP_MINUTES
    return last >= minute - _EXACT_MINUTES or step >= max(first, _start_of(WINDOW_MINUTES_MAX, minute))


class Tally:
    """The cumulative counters of one statement. Its identity uses the role's oid, because names can be reused."""

    def __init__(self, identity: Identity, text: str, search_path: str) -> None:
        self.identity = identity
        self.user = identity.user
        self.text = text
        self.search_path = search_path
        self.example: Example | None = None
        self.example_size = 0
        self.dropped = False
        """Whether it was removed from the table. Plans must then look their tally up again."""
        self.calls = 0
        self.rows = 0
        self.keys = 0
        self.by_key = False
        """Whether the statement finds one row by key.

        The fast paths do not count that key as read, so each returned row is counted as one key instead.
        """
        self.total = 0.0
        self.squares = 0.0
        self.least = 0.0
        self.most = 0.0
        self.misses: dict[str, int] = {}
        """How often it was planned, by reason."""
        self.marks: list[tuple[int, int, int, int, float]] = []
        """Each mark is a minute and the `Work` fields at the start of that minute. It is valid until the next mark."""
        self._tag = ""
        self._tag_rows = 0

    def count(self, seconds: float, tag: str, keys: int) -> None:
        """Record one execution, which read `keys` keys and ended with the command tag `tag`."""
        if tag != self._tag:
            last = tag.rpartition(" ")[2]
            self._tag, self._tag_rows = tag, int(last) if last.isdecimal() else 0
        if seconds < self.least or not self.calls:
            self.least = seconds
        if seconds > self.most:
            self.most = seconds
        self.calls += 1
        self.rows += self._tag_rows
        self.keys += keys
        self.total += seconds
        self.squares += seconds * seconds

    def metrics(self) -> StatementMetrics:
        """Return a snapshot of the counters."""
        times = self.total, self.squares, self.least, self.most
        return StatementMetrics(self.identity, self.text, self.search_path, self.calls, self.rows, *times)

    def mark(self, minute: int) -> None:
        """At the start of a minute, add a mark if the counters have changed, and drop the marks that no
        window needs.
        """
        marks = self.marks
        if self.calls != (marks[-1] if marks else _NO_MARK)[1]:
            marks.append((minute, self.calls, self.rows, self._keys(), self.total))
            for place in range(len(marks) - 2, -1, -1):
                if not _may_start(marks[place][0], marks[place + 1][0] - 1, minute):
                    del marks[place]

    def work(self, window: int, minute: int) -> Work:
        """Return the work done in `minute` and the `window` minutes before it, or all work if `window` is 0."""
        before, start = _NO_MARK, _start_of(window, minute)
        for mark in self.marks:
            if window and mark[0] <= start:
                before = mark
        return Work(self.calls - before[1], self.rows - before[2], self._keys() - before[3], self.total - before[4])

    def _keys(self) -> int:
        return max(self.keys, self.rows) if self.by_key else self.keys


class StatementTable:
    """The tallies of one process. Above `STATEMENTS_MAX`, the least-called ones are evicted."""

    def __init__(self) -> None:
        self.tallies: dict[Identity, Tally] = {}
        self._examples_size = 0
        self.evictions = 0
        self.reset_us = 0
        """When the table was last reset on request, in microseconds since 1970."""
        self.minute = 0
        """The current minute, on the monotonic clock."""

    def tally(self, identity: Identity, text: str, search_path: str) -> Tally:
        """Return the tally of a statement, creating it on the first execution."""
        found = self.tallies.get(identity)
        if found is None:
            if len(self.tallies) >= STATEMENTS_MAX:
                self.evictions += 1
                rare = sorted(self.tallies.values(), key=_calls)
                self.drop(rare[: STATEMENTS_MAX - int(STATEMENTS_MAX * _RETAINED_FRACTION)])
            found = self.tallies[identity] = Tally(identity, text, search_path)
        return found

    def keep_example(self, tally: Tally, example: Example) -> None:
        """Replace a tally's example."""
        size = len(example.text) + sum(map(len, example.settings.values())) + _TYPE_SIZE * len(example.parameter_types)
        if tally.dropped or size > EXAMPLES_SIZE_MAX // 2:
            return
        self._set_example(tally, example, size)
        if self._examples_size > EXAMPLES_SIZE_MAX:
            by_size = sorted(self.tallies.values(), key=_example_size)
            while self._examples_size > EXAMPLES_SIZE_MAX * _RETAINED_FRACTION:
                self._set_example(by_size.pop(), None, 0)

    def _set_example(self, tally: Tally, example: Example | None, size: int) -> None:
        self._examples_size += size - tally.example_size
        tally.example, tally.example_size = example, size

    def drop(self, tallies: list[Tally]) -> None:
        """Remove these tallies from the table."""
        for tally in tallies:
            tally.dropped = True
            self._set_example(tally, None, 0)
            del self.tallies[tally.identity]


def _example_size(tally: Tally) -> int:
    return tally.example_size


def _calls(tally: Tally) -> int:
    return tally.calls
