"""Prunes partitions before a statement runs, using the values of that execution.

For example, `WHERE day = $1` on a table partitioned by day needs one partition, which is known only once $1 is. A scan
needs the partitions that can contain rows matching its conditions. An INSERT needs those that its rows belong to. An
UPDATE or DELETE needs those that it reads, and those that rows can move to.

Invariant: a value that is unknown before the statement runs excludes no partition, so the chosen set is never too
small. The one exception is an INSERT, which can omit the partitions of unknown rows and open them at run time
(`_can_defer_partitions`).

Source: PostgreSQL 15, src/backend/partitioning/partprune.c (initial pruning).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.partition_maps import Kept, any_has_own_actions, partition_map, root_of
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.partitioning import PartitionMap, Test
from shardforge.sql.catalog.replication.publishing import publications
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.dml.triggers import UPDATE, has_before
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan.guards import can_evaluate_early, may_change_settings, may_read_settings
from shardforge.sql.plan.logical import substitute
from shardforge.sql.plan.partition_scans import Chosen, Reading, unexpanded_scans
from shardforge.sql.plan.paths.partitions import key_terms, listed
from shardforge.sql.plan.paths.terms import column_terms

_UNKNOWN: Final = object()

type Names = tuple[str, ...]
"""The column names of a partition key, with "" for an expression. Column numbers differ between tree levels."""
type Found = dict[int, set[int]]
type Select = Callable[[PartitionMap, Names], Iterable[int]]


class _Value:
    """An expression that is evaluated before the statement runs, if that is possible."""

    def __init__(self, expression: Expression) -> None:
        parts = list(walk.nodes(expression))
        is_early = not may_wait(expression) and all(map(can_evaluate_early, parts))
        self._function = compile_expression(expression, {}) if is_early else None
        self._has_parameters = any(type(part) is tree.Param for part in parts)
        self._reads_settings = any(map(may_read_settings, parts))

    def of(self, given: Parameters, *, has_parameters: bool, is_steady: bool) -> Any:
        """Return the value, or _UNKNOWN. `is_steady` means that the statement cannot change session settings."""
        if self._reads_settings and not is_steady:
            return _UNKNOWN
        if self._function is None or (self._has_parameters and not has_parameters):
            return _UNKNOWN
        try:
            return self._function((), given)
        except DatabaseError:  # the statement itself raises the error if it reaches this expression
            return _UNKNOWN


type _Values = Callable[[_Value], Any]
"""Evaluates expressions for one execution."""


class _Conditions:
    """Selects partitions by the conditions of a scan."""

    def __init__(self, reading: Reading) -> None:
        self.number = reading.scan.spread
        self._reading = reading
        self._terms = column_terms(*reading)
        self.may_exclude = bool(reading.conditions)
        self._attnums = _attnums(reading.scan.table)
        self._tests: dict[object, list[tuple[Test, _Value]]] = {}

    def select(self, values: _Values, known: PartitionMap, names: Names) -> Iterable[int]:
        """Return the partitions at one level that can contain matching rows."""
        found = [(test, value) for test, own in self._tests_for(known, names) if (value := values(own)) is not _UNKNOWN]
        return known.holders([test for test, _ in found], [listed(test, value) for test, value in found])

    def _tests_for(self, known: PartitionMap, names: Names) -> list[tuple[Test, _Value]]:
        key = names, *known.orders, *known.sort_keys
        tests = self._tests.get(key)
        if tests is None:
            attnums = [self._attnums.get(name, 0) for name in names]
            terms = key_terms(*self._reading, self._terms, known, attnums)
            tests = self._tests[key] = [(test, _Value(value)) for test, value in terms]
        return tests


class _NewRow:
    """Selects the partition of an inserted row, or of the new version of an updated row."""

    def __init__(self, columns: Mapping[str, Expression]) -> None:
        self.columns = columns
        self._values: dict[str, _Value] = {}

    def select(self, values: _Values, unknown: Select, known: PartitionMap, names: Names) -> Iterable[int]:
        """Return the row's partition at one level, or an empty result if no partition accepts the row.

        If the partition key is unknown, the callback `unknown` makes the selection.
        """
        key = []
        for name in names:
            if name not in self._values and name in self.columns:
                self._values[name] = _Value(self.columns[name])
            if name not in self._values or (value := values(self._values[name])) is _UNKNOWN:
                return unknown(known, names)
            key.append(value)
        try:
            found = known.find(key)
        except DatabaseError:  # the statement itself raises the error if it reaches this row
            return known.names
        return () if found is None else (found,)


def _all(level_map: PartitionMap, names: Names) -> Iterable[int]:
    return level_map.names


def _none(level_map: PartitionMap, names: Names) -> Iterable[int]:
    return ()


def changes_of_partitioned(parts: Iterable[object]) -> list[tree.Insert | tree.Update | tree.Delete]:
    """Return the INSERT, UPDATE and DELETE nodes of a statement that target partitioned tables."""
    changes = (part for part in parts if isinstance(part, (tree.Insert, tree.Update, tree.Delete)))
    return [change for change in changes if change.table.partitioning is not None]


class PartitionChoice:
    """Chooses the partitions for each execution of one statement. It stores no reference to any partition."""

    def __init__(self, bound: tree.BoundStatement, readings: Sequence[Reading]) -> None:
        """`bound` is the statement, with its scans numbered. `readings` lists where its plan reads each scan."""
        parts = list(walk.nodes(bound))
        self._settings_are_stable = not any(map(may_change_settings, parts))
        self._read = [part.table for part in parts if type(part) is tree.Scan]
        self._scanned = {scan.spread: scan.table for scan in unexpanded_scans(parts)}
        self._conditions = [_Conditions(reading) for reading in readings]
        self._changes = [
            (change, [_NewRow(columns) for columns in _new_rows(change)]) for change in changes_of_partitioned(parts)
        ]
        self.may_exclude = any(one.may_exclude for one in self._conditions) or any(
            isinstance(change, tree.Insert) or any(row.columns for row in rows) for change, rows in self._changes
        )
        """False if every execution needs all partitions."""

    def choose(self, catalog: CatalogSnapshot, given: Parameters, *, has_parameters: bool) -> Chosen:
        """Choose the partitions of one execution. Without `has_parameters`, the choice is valid for any parameters."""
        values = partial(_Value.of, given=given, has_parameters=has_parameters, is_steady=self._settings_are_stable)
        read: dict[int, Found] = {}
        for conditions in self._conditions:
            number = conditions.number
            _descend(catalog, self._scanned[number], partial(conditions.select, values), read.setdefault(number, {}))
        # The optimizer removed these scans from the plan. They get all partitions, because a new plan might keep them.
        for number in self._scanned.keys() - read.keys():
            _descend(catalog, self._scanned[number], _all, read.setdefault(number, {}))
        changed: dict[int, Found] = {}
        for change, rows in self._changes:
            table = change.table
            found = changed.setdefault(table.id, {})
            if not isinstance(change, tree.Insert):
                for number, scanned in self._scanned.items():
                    for oid, below in read[number].items() if scanned.id == table.id else ():
                        found.setdefault(oid, set()).update(below)
            if isinstance(change, tree.Update):
                _add_moves(catalog, table, rows[0], values, found)
            elif isinstance(change, tree.Insert):
                has_actions = any_has_own_actions(catalog, table)
                unknown = _none if not has_actions and self._can_defer_partitions(catalog, change) else _all
                own = partial(values, is_steady=False) if has_actions else values  # a trigger may change a setting
                for row in each(rows):
                    _descend(catalog, table, partial(row.select, own, unknown), found)
        return Chosen(_frozen(read), _frozen(changed))

    def _can_defer_partitions(self, catalog: CatalogSnapshot, insert: tree.Insert) -> bool:
        """Whether an INSERT can defer planning and locking a partition until it has a row for it.

        The statement must not read the same partition tree, or run user code that could. Replica identities are checked
        at planning time.
        """
        updates = insert.conflict is not None and insert.conflict.assignments is not None
        if not self._settings_are_stable or (updates and publications(catalog)):
            return False
        return root_of(catalog, insert.table) not in [root_of(catalog, table) for table in self._read]


def _descend(catalog: CatalogSnapshot, table: Table, select: Select, found: Found) -> None:
    """Add the partitions that are selected at each level below a table."""
    selected = select(partition_map(catalog, table), _key_names(table))
    found.setdefault(table.id, set()).update(selected)
    for oid in selected:
        partition = catalog.table_by_id(oid)
        if partition is not None and partition.partitioning is not None:
            _descend(catalog, partition, select, found)


def _add_moves(catalog: CatalogSnapshot, table: Table, row: _NewRow, values: _Values, found: Found) -> None:
    """Add the partitions to which an UPDATE can move rows from the partitions in `found`."""
    below = [oid for oids_below in found.values() for oid in oids_below]
    tables = [table, *filter(None, map(catalog.table_by_id, below))]
    if any(one.triggers and (has_before(one, UPDATE) or any(t.enabled == "R" for t in one.triggers)) for one in tables):
        _descend(catalog, table, _all, found)
    elif any(not name or name in row.columns for one in tables if one.partitioning for name in _key_names(one)):
        _descend(catalog, table, partial(row.select, values, _all), found)


def _key_names(table: Table) -> Names:
    assert table.partitioning is not None, "asked of partitioned tables"
    names = {column.id: column.name for column in table.columns}
    return tuple([names[part.column_id] if part.pruning_column else "" for part in table.partitioning.columns])


def _attnums(table: Table) -> dict[str, int]:
    return {column.name: column.id for column in table.columns if not column.dropped}


def _frozen(found: Mapping[int, Found]) -> dict[int, Kept]:
    return {key: {oid: frozenset(below) for oid, below in levels.items()} for key, levels in found.items()}


def _new_rows(change: tree.Insert | tree.Update | tree.Delete) -> list[dict[str, Expression]]:
    """Return, for each new row of a statement, the expressions assigned to its columns, keyed by column name."""
    if isinstance(change, tree.Delete):
        return []
    names = {attnum: name for name, attnum in _attnums(change.table).items()}
    if isinstance(change, tree.Update):
        return [{names[attnum]: value for attnum, value in change.assignments if attnum in names}]
    defaults = {names[attnum]: value for attnum, value in change.defaults if attnum not in change.targets}
    targets = list(zip(change.targets, change.source_columns, strict=False))
    return [
        defaults | {names[attnum]: row[column] for attnum, column in targets if column in row}
        for row in each(_rows_of(change.source))
    ]


def _rows_of(source: object) -> list[dict[ColumnId, Expression]]:
    """Return expressions for some columns of a relation. Each of its rows matches one of the dictionaries."""
    match source:
        case tree.Values(columns=columns, rows=rows):
            return [dict(zip(columns, row, strict=True)) for row in each(rows)]
        case tree.Project(input=inner, outputs=outputs):
            return [{column: substitute(value, row) for column, value in outputs} for row in each(_rows_of(inner))]
        case tree.Filter(input=inner) | tree.With(body=inner):
            return _rows_of(inner)
    return [{}]
