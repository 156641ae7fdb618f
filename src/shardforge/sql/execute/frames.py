"""Computes window frames: for each row, the rows of its partition that a window function sees.

RANGE with an offset applies the offset to the row's sort value and searches for that bound (see `window_range`), so it
requires exactly one ORDER BY key. `peer_start` and `peer_end` give, for each row, the bounds of the rows that tie with
it in the ORDER BY. Source: PostgreSQL 15, src/backend/executor/nodeWindowAgg.c.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Any, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile, frozen
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.expressions import Layout, compile_expression, compile_optional
from shardforge.sql.functions.aggregates.window_range import RangeBounds

type Numbers = array[int]
"""An array of row numbers: eight bytes each."""


class Bounds(NamedTuple):
    """The start (inclusive) and end (exclusive) of each row's frame."""

    first: Numbers
    last: Numbers


class FrameFinder:
    """Computes the frames of one window definition."""

    def __init__(self, frame: tree.Frame, order_by: Sequence[tree.SortKey], layout: Layout) -> None:
        self._frame = frame
        self._start = compile_optional(frame.start_offset, layout)
        self._end = compile_optional(frame.end_offset, layout)
        self.growing = frame.start == "unbounded_preceding" and not frame.exclude
        """Whether each frame contains the previous one."""
        self.excludes = bool(frame.exclude)
        self.shares_results = frame.end == "unbounded_following" or (frame.end == "current" and frame.mode != "rows")
        """Whether the frame ends with the partition or with the current row's peers.

        A row that lies inside the previous row's frame then has the same frame, unless the start has moved.
        """
        self._offset_range = frame.mode == "range" and (
            frame.start in ("preceding", "following") or frame.end in ("preceding", "following")
        )
        if self._offset_range:
            if len(order_by) != 1:
                raise QueryError(
                    "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
                    "42P20",
                )
            self._prepare_range(order_by[0], layout)

    def _prepare_range(self, key: tree.SortKey, layout: Layout) -> None:
        self._descending = key.descending
        self._nulls_first = key.nulls_first
        self._value = compile_expression(key.expression, layout)
        self._range = RangeBounds(key.expression.type)

    # ---- bounds ----------------------------------------------------------------------------------

    def bounds(self, rows: Sequence[Row], peer_start: Sequence[int], peer_end: Sequence[int], ctx: Any) -> Bounds:
        """Return the frame bounds, ignoring the EXCLUDE clause."""
        frame, total = self._frame, len(rows)
        # An offset cannot reference a column, but the value of a subquery in it is carried in every row.
        start = self._offset(self._start, "starting", rows[0], ctx) if total else None
        end = self._offset(self._end, "ending", rows[0], ctx) if total else None
        firsts: Iterable[int]
        lasts: Iterable[int]
        if frame.mode == "rows":
            firsts = (self._row_bound(frame.start, at, start, total) for at in range(total))
            lasts = (self._row_bound(frame.end, at, end, total) + 1 for at in range(total))
        elif frame.mode == "groups":
            groups = _group_numbers(peer_start)
            group_starts = array("q", (at for at in each(range(total)) if peer_start[at] == at))
            firsts = (self._group_start(groups, group_starts, at, start, total) for at in range(total))
            lasts = (self._group_end(groups, group_starts, at, end, total) for at in range(total))
        elif self._offset_range:
            return self._range_bounds(rows, peer_start, peer_end, start, end, ctx)
        else:
            firsts = repeat(0, total) if frame.start == "unbounded_preceding" else peer_start
            lasts = repeat(total, total) if frame.end == "unbounded_following" else peer_end
        return Bounds(_clamped(firsts, total), _clamped(lasts, total))

    def _offset(self, function: Any, which: str, row: Row, ctx: Any) -> Any:
        if function is None:
            return None
        value = function(row, ctx)
        if value is None:
            raise QueryError(f"frame {which} offset must not be null", "22004")
        if not self._offset_range and value < 0:
            raise QueryError(f"frame {which} offset must not be negative", "22013")
        return value

    @staticmethod
    def _row_bound(kind: str, at: int, offset: Any, total: int) -> int:
        if kind == "unbounded_preceding":
            return 0
        if kind == "unbounded_following":
            return total - 1
        if kind == "current":
            return at
        return at - int(offset) if kind == "preceding" else at + int(offset)

    def _group_start(self, groups: Sequence[int], group_starts: Sequence[int], at: int, offset: Any, total: int) -> int:
        if self._frame.start == "unbounded_preceding":
            return 0
        target_group = self._row_bound(self._frame.start, groups[at], offset, len(group_starts))
        return group_starts[max(target_group, 0)] if target_group < len(group_starts) else total

    def _group_end(self, groups: Sequence[int], group_starts: Sequence[int], at: int, offset: Any, total: int) -> int:
        if self._frame.end == "unbounded_following":
            return total
        target_group = self._row_bound(self._frame.end, groups[at], offset, len(group_starts))
        if target_group < 0:
            return 0
        return group_starts[target_group + 1] if target_group + 1 < len(group_starts) else total

    def _range_bounds(
        self, rows: Sequence[Row], peer_start: Sequence[int], peer_end: Sequence[int], start: Any, end: Any, ctx: Any
    ) -> Bounds:
        """Compute the bounds for RANGE with offsets. Both ends only move forward from row to row."""
        frame, total = self._frame, len(rows)
        values = Pile(self._range.value(self._value(row, ctx)) for row in each(rows))
        keys = Pile(None if value is None else self._range.key(value) for value in each(values))
        for offset in (start, end):
            if offset is not None and any(value is not None for value in each(values)):
                self._range.check(offset)
        first = last = 0
        found = Bounds(array("q"), array("q"))
        for at, value in enumerate(each(values)):
            if frame.start in ("preceding", "following"):
                bound = self._bound(frame.start, value, start, ctx, is_start=True)
                while first < total and not self._reaches(keys[first], bound, is_start=True):
                    first += 1
                    yield_point()
            else:
                first = 0 if frame.start == "unbounded_preceding" else peer_start[at]
            if frame.end in ("preceding", "following"):
                bound = self._bound(frame.end, value, end, ctx, is_start=False)
                while last < total and not self._reaches(keys[last], bound, is_start=False):
                    last += 1
                    yield_point()
            else:
                last = total if frame.end == "unbounded_following" else peer_end[at]
            found.first.append(first)
            found.last.append(last)
        return found

    def _bound(self, kind: str, value: Any, offset: Any, ctx: Any, *, is_start: bool) -> Any:
        if value is None:
            return None
        up = (kind == "following") is not self._descending
        return self._range.bound(ctx.eval, value, offset, up=up, low=is_start is not self._descending)

    def _reaches(self, key: Any, bound: Any, *, is_start: bool) -> bool:
        """Whether the row with this key is at or past the frame's start bound, or past its end bound."""
        if key is None or bound is None:  # only NULLS FIRST or NULLS LAST orders these rows
            if is_start:
                return key is not None or bound is None if self._nulls_first else key is None or bound is not None
            return key is not None if self._nulls_first else bound is not None
        if is_start:
            return bool(key <= bound if self._descending else key >= bound)
        return bool(key < bound if self._descending else key > bound)

    # ---- frames ----------------------------------------------------------------------------------

    def finder(
        self, rows: Sequence[Row], peer_start: Sequence[int], peer_end: Sequence[int], ctx: Any
    ) -> Callable[[int], Sequence[int]]:
        """Return a function that maps a row number to the numbers of the rows in its frame."""
        firsts, lasts = self.bounds(rows, peer_start, peer_end, ctx)
        exclude = self._frame.exclude

        def frame(at: int) -> Sequence[int]:
            first, last = firsts[at], lasts[at]
            whole = range(first, max(last, first))
            if not exclude or exclude == "no others":
                return whole
            if exclude == "current row":
                return frozen(i for i in each(whole) if i != at)
            peers = range(peer_start[at], peer_end[at])
            if exclude == "group":
                return frozen(i for i in each(whole) if i not in peers)
            return frozen(i for i in each(whole) if i == at or i not in peers)

        return frame


def _clamped(bounds: Iterable[int], total: int) -> Numbers:
    """Clamp the bounds, one for each row, to the range from 0 to `total`."""
    return array("q", (min(max(bound, 0), total) for _, bound in zip(each(range(total)), bounds, strict=True)))


def _group_numbers(peer_start: Sequence[int]) -> Numbers:
    numbers = array("q")
    number = -1
    for at, start in enumerate(each(peer_start)):
        number += start == at
        numbers.append(number)
    return numbers
