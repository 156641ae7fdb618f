"""Implements GROUP BY as hash aggregation. Each group has one state per aggregate.

A batch is first split by group, and each aggregate then processes a group's rows in one call. If all aggregates are
simple (`ByRow`), they process the unsplit batch instead, because most groups have few rows in it.

When memory is full, there are three remedies, in this order. Some aggregates *collect* their input rows in order to
sort them, and if there are few groups, those rows spill as sorted runs. Next, the rows of new groups spill to disk,
partitioned by key, and are aggregated after the in-memory groups. Finally, if the in-memory states keep growing,
further rows of their groups spill too, and each of these groups is finished together with the partition that holds its
rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, MutableMapping, Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import ROWS, parts, yield_point
from shardforge.sql.bind.effects import CHANGES, has_effects, summary
from shardforge.sql.execute.accumulators import ByRow, Growth, accumulator
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, BatchLimiter, Cursor, Staged
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.rows import project_function, row_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.merge_sort import MergeSort
from shardforge.sql.execute.spilling.row_files import HashPartitions
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.sql.plan import nodes
from shardforge.sql.types.registry import sort_key

STATE_BYTES: Final = 200
"""The approximate memory of a state, excluding large values, which are measured separately."""
WRAPPING_BYTES: Final = 200
"""The approximate memory of the lists and tuples around a collected row's keys and values."""
GROUPS_SORTED_MAX: Final = limits.declare(__name__, "GROUPS_SORTED_MAX", 64, small=2)
"""Up to this many groups spill their collected rows as sorted runs. With more, the runs would be too short."""


class Aggregate(Operator):
    """Computes groups and their aggregates, once per grouping set."""

    def __init__(self, node: nodes.Aggregate, source: Operator) -> None:
        super().__init__(node.columns)
        keys, sets = node.keys, node.sets
        self._source = source
        self.has_effects = has_effects((keys, node.calls))
        self._has_changes = self.has_effects and bool(summary((keys, node.calls)) & CHANGES)
        self.width = len(keys)
        self.keys = project_function(keys, source.layout)
        self.carried = row_function(node.carried, source.layout) if node.carried else None
        """Computes the values that are functionally dependent on the keys, from a group's first row."""
        self.transforms = [sort_key(key.type) for key in keys]
        self.calls = [accumulator(call, source.layout) for call in node.calls]
        self.by_row = [call for call in self.calls if isinstance(call, ByRow)]
        self.sets = [tuple(range(len(keys)))] if sets is None else [tuple(s) for s in sets]
        self._grouping = node.grouping

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        source = self._source.open(run)  # batching would reorder the side effects of the aggregates' arguments
        return _Aggregated(self, BatchLimiter(source, singly=True) if self._has_changes else source, run)

    def masks(self, key_positions: Sequence[int]) -> Row:
        """Return the values of GROUPING() for a grouping set."""
        return tuple(
            [
                sum((position not in key_positions) << bit for bit, position in enumerate(reversed(offsets)))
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
        groupings = [_Groups(operator, key_positions, run, self.hold(Account(run))) for key_positions in operator.sets]
        while (batch := await self._source.next(ALL_ROWS)) is not None:
            yield_point()
            for groups in groupings:
                groups.add(batch)
        self._source.close()
        self.ended = True
        return _result_batches(groupings)


def _result_batches(groupings: list[_Groups]) -> Iterator[list[Row]]:
    for groups in groupings:
        yield from groups.finished()


class _Groups:
    """The groups of one grouping set, in one execution."""

    def __init__(
        self, operator: Aggregate, places: Sequence[int], run: Run, account: Account, outer: _Groups | None = None
    ) -> None:
        self._operator = operator
        self._places = places
        self._run = run
        self._account = account
        self._outer = outer
        """If these groups aggregate a spilled partition, the `_Groups` that spilled it."""
        self._level: int = 0 if outer is None else outer._level + 1
        self._found: MutableMapping[Any, tuple[Row, list[Any]]] = {}
        """Maps each key to (key values and carried values, one state per aggregate call)."""
        self._later: HashPartitions | None = None
        """The spilled rows of groups that did not fit in memory."""
        self._spills_all_rows = False
        """Whether the rows of in-memory groups are spilled too."""
        self._size = 0
        """The memory of keys and states, excluding collected rows."""
        self._collected = 0
        self._size_max = 0
        """Once new groups are being spilled, the in-memory groups can grow to this size."""
        self._has_runs: bool = outer is not None and outer._has_runs
        self._growth = Growth()
        self._new_keys: list[Row] = []
        self._left_out = [position for position in range(operator.width) if position not in places]
        if not places:
            self._begin((), (None,) * operator.width, ())  # this group exists even without any rows

    def _begin(self, key: Any, values: Row, first: Row) -> list[Any]:
        carried = self._operator.carried
        if carried is not None:
            values = values + carried(first, self._run)
        group = None if self._outer is None else self._outer._take_group(key)
        if group is None:
            run, account = self._run, self._account
            group = values, [call.begin(run, account) for call in self._operator.calls]
        self._found[key] = group
        self._new_keys.append(values if key is values else values + key)
        return group[1]

    def _take_group(self, key: Any) -> tuple[Row, list[Any]] | None:
        """Remove and return a group that this or an outer level started in memory, before its rows began to spill."""
        group = self._found.pop(key, None)
        return self._outer._take_group(key) if group is None and self._outer is not None else group

    def add(self, batch: list[Row]) -> None:
        """Add a batch of rows to their groups."""
        operator = self._operator
        if self._places and not self._left_out and self._later is None and len(operator.by_row) == len(operator.calls):
            self._add_by_row(batch)
        else:
            self._add_by_group(batch)
        self._found = roomy(self._found)
        self._count()
        if not self._spills_all_rows and self._account.is_full:
            self._make_room()

    def _count(self) -> None:
        """Account for the memory that the last batch has added."""
        growth, keys = self._growth, self._new_keys
        size, collected = growth.size, 0
        if keys:
            size += size_of_rows(keys) + len(keys) * STATE_BYTES * (1 + len(self._operator.calls))
            keys.clear()
        if growth.kept:
            size += size_of_rows(growth.kept)
            growth.kept.clear()
        if growth.collected:
            collected = size_of_rows(growth.collected) + len(growth.collected) * WRAPPING_BYTES
            growth.collected.clear()
        growth.size = min(size, 0)  # freed memory is credited against later growth
        size = max(size, 0)
        if size or collected:
            self._size += size
            self._collected += collected
            self._account.keep_bytes(size + collected)

    def _add_by_row(self, batch: list[Row]) -> None:
        operator, run, find_group = self._operator, self._run, self._found.get
        plain = not any(operator.transforms)
        groups: list[list[Any]] = []
        for values in operator.keys(batch, run):
            if len(groups) % ROWS == ROWS - 1:
                yield_point()
            key = values if plain else self._group_key(values)
            group: Any = find_group(key)
            groups.append(self._begin(key, values, batch[len(groups)]) if group is None else group[1])
        for position, call in enumerate(operator.by_row):
            call.add_to_each(groups, position, batch, run, self._growth)

    def _add_by_group(self, batch: list[Row]) -> None:
        groups, calls, run = self._found, self._operator.calls, self._run
        spilled_rows: list[Row] = []
        spilled_keys: list[Any] = []
        for key, (values, rows) in self._divided(batch).items():
            group = None if self._spills_all_rows else groups.get(key)
            if group is not None:
                states = group[1]
            elif self._later is None:
                states = self._begin(key, values, rows[0])
            else:
                spilled_rows += rows
                spilled_keys += [key] * len(rows)
                continue
            for position, call in enumerate(calls):
                states[position] = call.add(states[position], rows, run, self._growth)
        if self._later is not None:
            self._later.add(spilled_keys, spilled_rows)

    def _divided(self, batch: list[Row]) -> dict[Any, tuple[Row, list[Row]]]:
        """Split a batch into {key: (key values, rows)}. Keys outside the grouping set are NULL."""
        if not self._places:
            return {(): ((), batch)}
        operator = self._operator
        divided: defaultdict[Any, list[Row]] = defaultdict(list)
        values = operator.keys(batch, self._run)
        if self._left_out:
            included = [position in self._places for position in range(operator.width)]
            values = [
                tuple([value if is_included else None for value, is_included in zip(row, included, strict=True)])
                for part in parts(values)
                for row in part
            ]
        if not any(operator.transforms):
            for key, row in zip(values, batch, strict=True):
                divided[key].append(row)
            return {key: (key, rows) for key, rows in divided.items()}
        first: dict[Any, Row] = {}
        for value, row in zip(values, batch, strict=True):
            key = self._group_key(value)
            first.setdefault(key, value)
            divided[key].append(row)
        yield_point()
        return {key: (first[key], rows) for key, rows in divided.items()}

    def _group_key(self, values: Row) -> Row:
        return tuple(
            [
                value if transform is None or value is None else transform(value)
                for value, transform in zip(values, self._operator.transforms, strict=True)
            ]
        )

    def _make_room(self) -> None:
        """Spill collected rows if there are few groups. Otherwise spill new groups, and as a last resort all rows."""
        if self._collected and len(self._found) <= GROUPS_SORTED_MAX:
            for _, states in self._found.values():
                for state in states:
                    if type(state) is MergeSort:
                        state.spill()
            self._collected, self._has_runs = 0, True
            self._reset_account(self._size)
        if not self._places or not self._account.is_full:
            return
        size = self._size + self._collected
        if self._later is None:
            self._later = HashPartitions(self._account.file(), self._level)
            self._size_max = size + size // 8
        elif size > self._size_max and len(self._found) > 1:  # partitioning a single group gains nothing
            self._spills_all_rows = True

    def _reset_account(self, size: int) -> None:
        self._account.release()
        self._account.keep_bytes(size)

    def finished(self) -> Iterator[list[Row]]:
        """Yield the result rows of all groups."""
        if not self._spills_all_rows:
            yield from self._finalize_groups()
        if self._later is not None:
            yield from self._aggregate_partitions(self._later)
        if self._spills_all_rows:
            yield from self._finalize_groups()

    def _aggregate_partitions(self, later: HashPartitions) -> Iterator[list[Row]]:
        size, group_count = self._size + self._collected, len(self._found)
        for part in later:
            with Account(self._run) as account:
                inner = _Groups(self._operator, self._places, self._run, account, self)
                for batch in part:
                    inner.add(batch)
                yield from inner.finished()
            if group_count:
                self._reset_account(size * len(self._found) // group_count)

    def _finalize_groups(self) -> Iterator[list[Row]]:
        """Yield the result rows of the in-memory groups, and free them."""
        calls, run, masks = self._operator.calls, self._run, self._operator.masks(self._places)
        batch_size = 1 if self._has_runs else BATCH_ROWS  # a value built from spilled runs can be as large as the runs
        out: list[Row] = []
        for values, states in self._found.values():
            yield_point()
            out.append((*values, *[call.end(state, run) for call, state in zip(calls, states, strict=True)], *masks))
            states.clear()
            if len(out) >= batch_size:
                yield out
                out = []
        self._found = {}
        self._account.release()
        if out:
            yield out
