"""GROUP BY: rows fall into groups by hashed keys, each group has a state for each aggregate.

A batch is first divided among its groups; then each aggregate takes a group's rows in one go. Simple
aggregates take the batch as it is, since most groups have few rows in it. When there is no memory for more groups,
the rows of new ones wait on disk, divided by their keys, until those in memory have ended.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, MutableMapping, Sequence
from typing import Any, Final

from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import ROWS, each, parts, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.accumulators import COLLECTED_BYTES, ByRow, accumulator
from shardforge.sql.execute.context import BATCH_ROWS, Account, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Staged
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.rows import project_function
from shardforge.sql.execute.spilling.merge_sort import MergeSort
from shardforge.sql.execute.spilling.row_files import Parts
from shardforge.sql.execute.spilling.sizes import size_of
from shardforge.sql.types.registry import sort_key

STATE_BYTES: Final = 200


class Aggregate(Operator):
    """Groups and their aggregates; with grouping sets, once for each set."""

    def __init__(
        self,
        columns: tuple[ColumnId, ...],
        source: Operator,
        keys: Sequence[Expression],
        calls: Sequence[tree.AggregateCall],
        sets: Sequence[Sequence[int]] | None,
        grouping: Sequence[Sequence[int]],
    ) -> None:
        super().__init__(columns)
        self._source = source
        self.width = len(keys)
        self.keys = project_function(keys, source.layout)
        self.transforms = [sort_key(key.type) for key in keys]
        self.calls = [accumulator(call, source.layout) for call in calls]
        self.by_row = [call for call in self.calls if isinstance(call, ByRow)]
        self.sets = [tuple(range(len(keys)))] if sets is None else [tuple(s) for s in sets]
        self._grouping = grouping

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Aggregated(self, self._source.open(run), run)

    def masks(self, places: Sequence[int]) -> Row:
        """The values of GROUPING() for a set."""
        return tuple(
            [
                sum((place not in places) << bit for bit, place in enumerate(reversed(offsets)))
                for offsets in self._grouping
            ]
        )


class _Aggregated(Staged):
    def __init__(self, operator: Aggregate, source: Cursor, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._source = self.hold(source)
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        operator, run = self._operator, self._run
        groupings = [_Groups(operator, places, run, self.hold(Account(run))) for places in operator.sets]
        while (batch := await self._source.next(ALL_ROWS)) is not None:
            yield_point()
            for groups in groupings:
                groups.add(batch)
        self._source.close()
        self.ended = True
        return _finished(groupings)


def _finished(groupings: list[_Groups]) -> Iterator[list[Row]]:
    for groups in groupings:
        yield from groups.finished()


class _Groups:
    """The groups of one grouping set, in one execution."""

    def __init__(self, operator: Aggregate, places: Sequence[int], run: Run, account: Account, level: int = 0) -> None:
        self._operator = operator
        self._places = places
        self._run = run
        self._account = account
        self._level = level
        self._found: MutableMapping[Any, tuple[Row, list[Any]]] = {}
        """Key -> (the keys' values, a state for each call)."""
        self._later: Parts | None = None
        """Rows of groups that there was no room for."""
        self._left_out = [place for place in range(operator.width) if place not in places]
        if not places and not level:
            self._begin((), (None,) * operator.width)  # it is there without any row

    def _begin(self, key: Any, values: Row) -> list[Any]:
        run, account = self._run, self._account
        states = [call.begin(run, account) for call in self._operator.calls]
        self._found[key] = values, states
        account.keep_bytes(size_of(values) + STATE_BYTES * (1 + len(states)))
        return states

    def add(self, batch: list[Row]) -> None:
        """Take rows."""
        operator = self._operator
        if self._places and not self._left_out and self._later is None and len(operator.by_row) == len(operator.calls):
            self._add_by_row(batch)
        else:
            self._add_by_group(batch)
        self._found = roomy(self._found)
        if self._account.is_full:
            self._make_room()

    def _add_by_row(self, batch: list[Row]) -> None:
        operator, run, known = self._operator, self._run, self._found.get
        plain = not any(operator.transforms)
        groups: list[list[Any]] = []
        for values in operator.keys(batch, run):
            if len(groups) % ROWS == ROWS - 1:
                yield_point()
            key = values if plain else self._identity(values)
            group: Any = known(key)
            groups.append(self._begin(key, values) if group is None else group[1])
        for place, call in enumerate(operator.by_row):
            call.add_to_each(groups, place, batch, run)

    def _add_by_group(self, batch: list[Row]) -> None:
        found, calls, run = self._found, self._operator.calls, self._run
        late: list[Row] = []
        late_keys: list[Any] = []
        for key, (values, rows) in self._divided(batch).items():
            group = found.get(key)
            if group is not None:
                states = group[1]
            elif self._later is None:
                states = self._begin(key, values)
            else:
                late += rows
                late_keys += [key] * len(rows)
                continue
            for place, call in enumerate(calls):
                state = states[place]
                before = len(state.rows) if type(state) is MergeSort else 0
                state = states[place] = call.add(state, rows, run)
                if type(state) is MergeSort:
                    self._account.keep_bytes(COLLECTED_BYTES * (len(state.rows) - before))
        if self._later is not None:
            self._later.add(late_keys, late)

    def _divided(self, batch: list[Row]) -> dict[Any, tuple[Row, list[Row]]]:
        """Key -> (the keys' values, rows). Keys that are not in the set are NULL."""
        if not self._places:
            return {(): ((), batch)}
        operator = self._operator
        divided: defaultdict[Any, list[Row]] = defaultdict(list)
        values = operator.keys(batch, self._run)
        if self._left_out:
            included = [place in self._places for place in range(operator.width)]
            values = [
                tuple([value if wanted else None for value, wanted in zip(row, included, strict=True)])
                for part in parts(values)
                for row in part
            ]
        if not any(operator.transforms):
            for key, row in zip(values, batch, strict=True):
                divided[key].append(row)
            return {key: (key, rows) for key, rows in divided.items()}
        first: dict[Any, Row] = {}
        for value, row in zip(values, batch, strict=True):
            key = self._identity(value)
            first.setdefault(key, value)
            divided[key].append(row)
        yield_point()
        return {key: (first[key], rows) for key, rows in divided.items()}

    def _identity(self, values: Row) -> Row:
        return tuple(
            [
                value if transform is None or value is None else transform(value)
                for value, transform in zip(values, self._operator.transforms, strict=True)
            ]
        )

    def _make_room(self) -> None:
        """Collected rows go to disk. If that is not enough, no more groups begin."""
        collected = False
        size = 0
        for values, states in each(self._found.values()):
            size += size_of(values) + STATE_BYTES * (1 + len(states))
            for state in states:
                if type(state) is MergeSort and state.rows:
                    state.spill()
                    collected = True
        if collected:
            self._account.release()
            self._account.keep_bytes(size)
        if self._later is None and self._places and self._account.is_full:
            self._later = Parts(self._account.file(), self._level)

    def finished(self) -> Iterator[list[Row]]:
        """The rows of all groups."""
        calls, run, masks = self._operator.calls, self._run, self._operator.masks(self._places)
        out: list[Row] = []
        for values, states in self._found.values():
            yield_point()
            out.append((*values, *[call.end(state, run) for call, state in zip(calls, states, strict=True)], *masks))
            if len(out) >= BATCH_ROWS:
                yield out
                out = []
        if out:
            yield out
        if self._later is None:
            return
        self._found = {}
        self._account.release()
        for part in self._later:
            with Account(run) as account:
                inner = _Groups(self._operator, self._places, run, account, self._level + 1)
                for batch in part:
                    inner.add(batch)
                yield from inner.finished()
