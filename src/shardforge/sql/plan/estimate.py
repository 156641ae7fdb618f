"""Estimates cardinalities and selectivities from table statistics and from the form of conditions.

Statements that differ only in their literals share a plan, so most comparisons are with an unknown value, and the
estimates are averages over such values. Skew is handled at run time (`docs/internals/planner.md`). The code calls a
selectivity a *share*.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from shardforge.encoding.keys import key_encoder
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import CTID_COLUMNS, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.statistics import (
    ColumnStatistics,
    DatabaseStatistics,
    IndexStatistics,
    TableStatistics,
    value_codec,
)
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import (
    Comparison,
    as_comparison,
    is_inequality,
    same_key,
    strategy_of,
    without_key,
    without_relabel,
)
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Apply, Implied, Parameter, Relation
from shardforge.sql.plan.paths.prefixes import matches_everything, pattern_sense, prefix_bounds
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import comparable
from shardforge.sql.types.registry import type_by_oid
from shardforge.sql.types.values import Array

DEFAULT_ROWS: Final = 1000.0
"""The assumed row count of a table without statistics."""
UNKNOWN_ROWS: Final = 100.0
"""The assumed row count of a function or a catalog table, and the assumed value of a parameterized LIMIT."""
DEFAULT_DISTINCT: Final = 200.0
BOUND_SHARE: Final = 0.1
"""The default selectivity of a single bound.

It is deliberately low. Wrongly choosing an index costs a small factor, but wrongly choosing a full scan can cost any
factor.
"""
RANGE_SHARE: Final = 0.01
SEARCH_SHARE: Final = 0.01
"""The default selectivity of a pattern match, a containment test or any other operator."""
_LIST_SIZE: Final = 10.0
_NON_NULL_MIN: Final = 0.01
"""The minimum fraction of join keys assumed to be non-NULL. A new column may have been filled since the last sample."""
_NULL_SHARE: Final = 0.05
_WIDTH: Final = 32


class _Source(NamedTuple):
    table: Table
    attnum: int
    alias: str


class Estimates:
    """Estimates row counts and selectivities for one statement."""

    def __init__(self, catalog: CatalogSnapshot | None) -> None:
        self._catalog = catalog
        self._kept: dict[int, TableStatistics | None] = {}
        """The statistics of the tables that the statement reads. `finish` completes them."""
        self._sources: dict[ColumnId, _Source] = {}
        self._copied: dict[ColumnId, ColumnId] = {}
        """Maps a column to the column whose values it copies, which may be in a subquery or a WITH query."""

    def finish(self) -> None:
        """End planning. Keep the statistics that EXPLAIN needs, and release the catalog, which may be large."""
        assert self._catalog is not None, "a plan is finished once"
        known = self._catalog.statistics  # `statistics_of` would record them as a dependency of the plan
        self._kept = {source.table.id: known.of(source.table) for source in each(self._sources.values())}
        self._catalog, self._copied = None, {}

    def for_tables(self, tables: Mapping[int, Table], statistics: DatabaseStatistics) -> Estimates:
        """Copy these finished estimates for use with other tables.

        `tables` maps the oid of a planned table to its replacement, whose statistics the copy uses instead.
        """
        estimates = Estimates(None)
        estimates._sources = self._sources
        estimates._kept = self._kept | {oid: statistics.of(table) for oid, table in tables.items()}
        return estimates

    def note(self, relation: Relation) -> None:
        """Record the table column from which each column of a relation originates."""
        for node in reversed(list(walk.nodes(relation))):  # visit inputs before their parents
            if isinstance(node, tree.Scan):
                self._sources.update(
                    (column, _Source(node.table, attnum, node.alias)) for column, attnum in node.columns
                )
            elif isinstance(node, (tree.Project, tree.Aggregate)):
                for column, value in node.outputs if isinstance(node, tree.Project) else node.keys:
                    self.alias(column, value)
            elif isinstance(node, tree.CteScan):
                self._copied.update(node.columns)
            elif isinstance(node, (Apply, Parameter)) and node.subquery.kind == "scalar":
                self._copied[node.column] = node.subquery.query.outputs[0].column

    def alias(self, column: ColumnId, value: Expression) -> None:
        """Record that a column has the values of an expression."""
        source = self._source(value)
        if source is not None:
            self._sources[column] = source
        elif isinstance(value, tree.ColumnRef):
            self._copied[column] = value.column

    def names(self) -> dict[ColumnId, str]:
        """Return the name, as table.column, of each column that originates from a table."""
        found: dict[ColumnId, str] = {}
        for column, (table, attnum, alias) in each(self._sources.items()):
            name = next((one.name for one in table.columns if one.id == attnum), "ctid")
            found[column] = f"{alias or table.name}.{name}"
        return found

    # ---- tables and columns ----------------------------------------------------------------------

    def table_rows(self, table: Table) -> float:
        """Estimate a table's row count."""
        rows = self._counted_rows(table)
        return DEFAULT_ROWS if rows < 0 else max(rows, 1.0)

    def is_measured(self, table: Table) -> bool:
        """Whether a sample has found rows in the table. If not, a recent load may have added any number."""
        return self._counted_rows(table) > 0

    def _table_statistics(self, table: Table) -> TableStatistics | None:
        if self._catalog is not None and table.id not in self._kept:
            self._kept[table.id] = self._catalog.statistics_of(table)
        return self._kept[table.id]

    def _counted_rows(self, table: Table) -> float:
        statistics = self._table_statistics(table)
        return table.row_estimate if statistics is None else statistics.rows

    def of_index(self, table: Table, index: Index) -> IndexStatistics | None:
        statistics = self._table_statistics(table)
        return None if statistics is None else statistics.indexes.get(index.id)

    def _source(self, expression: Expression) -> _Source | None:
        column = without_relabel(without_key(expression)[0])
        return self._sources.get(column.column) if isinstance(column, tree.ColumnRef) else None

    def is_ctid(self, expression: Expression | LazyColumn) -> bool:
        """Whether an expression's value is a ctid that a scan has read."""
        value = expression.ref if isinstance(expression, LazyColumn) else expression
        column = value.column if isinstance(value, tree.ColumnRef) else None
        seen: set[ColumnId] = set()  # a projection may keep the id of a column
        while column is not None and column not in self._sources and column not in seen:
            seen.add(column)
            column = self._copied.get(column)
        return column is not None and column in self._sources and self._sources[column].attnum in CTID_COLUMNS

    def of_column(self, expression: Expression) -> ColumnStatistics | None:
        """Return the statistics of the table column from which an expression originates."""
        source = self._source(expression)
        statistics = None if source is None else self._table_statistics(source.table)
        return None if source is None or statistics is None else statistics.columns.get(source.attnum)

    def distinct(self, expression: Expression) -> float:
        """Estimate the number of distinct values of an expression."""
        source = self._source(expression)
        if source is None:
            return 2.0 if expression.type == oids.BOOL else DEFAULT_DISTINCT
        rows = self.table_rows(source.table)
        if source.attnum in CTID_COLUMNS or any(_is_key(index, source.attnum) for index in source.table.indexes):
            return rows
        statistics = self.of_column(expression)
        if statistics is not None:
            return max(statistics.distinct, 1.0)
        return 2.0 if expression.type == oids.BOOL else max(rows / 10, DEFAULT_DISTINCT)

    def groups(self, keys: Iterable[Expression], rows: float) -> float:
        """Estimate the number of distinct key combinations among `rows` rows."""
        count = 1.0
        for key in keys:
            count = min(count * self.distinct(key), rows)
        return max(count, 1.0)

    def width(self, columns: Iterable[ColumnId]) -> int:
        """Estimate the width of a row in bytes."""
        found = (self.of_column(tree.ColumnRef(column, 0)) for column in columns)
        return sum(_WIDTH if statistics is None else statistics.width for statistics in found)

    # ---- conditions ------------------------------------------------------------------------------

    def share(self, conditions: Sequence[Expression]) -> float:
        """Estimate the combined selectivity of the conditions."""
        shares: list[float] = []
        bounds: dict[ColumnId, dict[bool, float | None]] = {}
        equal: dict[ColumnId, float] = {}
        """Equalities on one column count only once, because a second one drops either no further rows or all rows."""
        comparisons = [self._column_comparison(condition) for condition in conditions]
        fixed = {c for one in comparisons if one and not walk.references(one.right) for c in walk.references(one.left)}
        for condition, comparison in zip(conditions, comparisons, strict=True):
            column = None if comparison is None else without_relabel(without_key(comparison.left)[0])
            if comparison is None or not isinstance(column, tree.ColumnRef):
                shares.append(self._share(condition))
            elif comparison.strategy != EQUAL:
                bounds.setdefault(column.column, {})[comparison.strategy > EQUAL] = self._bound_share(comparison)
            else:
                right = without_relabel(comparison.right)
                known = right.column if isinstance(right, tree.ColumnRef) and right.column in fixed else column.column
                equal[known] = max(equal.get(known, 0.0), self._share(condition))
        return combined([*shares, *equal.values(), *(_range_share(list(sides.values())) for sides in bounds.values())])

    def _share(self, condition: Expression | Implied) -> float:
        yield_point()
        if isinstance(condition, Implied):
            return self._share(condition.condition) if condition.is_tested else 1.0
        match condition:
            case tree.BoolOp(op="and", args=args):
                return self.share(args)
            case tree.BoolOp(op="or", args=args):
                return 1.0 - math.prod(1.0 - self.share((arg,)) for arg in args)
            case tree.BoolOp(op="not", args=(arg,)):
                return 1.0 - self.share((arg,))
            case tree.NullTest(arg=arg, negated=negated):
                statistics = self.of_column(arg)
                nulls = _NULL_SHARE if statistics is None else statistics.null_share
                return 1.0 - nulls if negated else nulls
            case tree.Const(value=value):
                return 1.0 if value else 0.0
            case tree.ColumnRef():
                return self._equal(condition, tree.Const(True, oids.BOOL))
            case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=True) if strategy_of(proc) == EQUAL:
                return self._listed(left, array)
            case tree.ScalarArrayOp(proc=proc) | tree.Call(proc=proc) if is_inequality(proc):
                return 0.9
            case tree.Call(proc=proc, args=(_, _)) if (sense := pattern_sense(proc)) is not None:
                return self._matching(condition) if sense else max(1.0 - self._matching(condition), BOUND_SHARE)
            case tree.RowCompare():
                return BOUND_SHARE
        comparison = self._column_comparison(condition)
        if comparison is not None:
            return self._equal(comparison.left, comparison.right) if comparison.strategy == EQUAL else BOUND_SHARE
        return SEARCH_SHARE if isinstance(condition, tree.Call) and len(condition.args) == 2 else 0.5

    def _column_comparison(self, condition: Expression) -> Comparison | None:
        """The condition as a comparison, with a table's column on the left if it has one."""
        comparison = as_comparison(condition)
        if comparison is not None and self._source(comparison.left) is None and walk.references(comparison.right):
            return comparison.flipped()
        return comparison

    def _equal(self, column: Expression, value: Expression) -> float:
        statistics, distinct = self.of_column(column), self.distinct(column)
        if self._source(value) is not None:
            sides = (statistics, self.of_column(value))
            non_null = math.prod(1.0 - side.null_share for side in sides if side is not None)
            return max(non_null, _NON_NULL_MIN) / max(distinct, self.distinct(value))
        if statistics is None:
            return 1.0 / distinct
        shares = statistics.common_shares
        rest = max(1.0 - statistics.null_share - sum(shares), 0.0)
        rare = rest / max(distinct - len(shares), 1.0)
        key = _key(statistics, value)
        if key is not None:
            return shares[statistics.common_keys.index(key)] if key in statistics.common_keys else rare
        # Applications query common values more often than rare ones, but not in proportion to their frequency.
        by_rows = sum(share * share for share in shares) + rest * rare
        return math.sqrt(by_rows * (1.0 - statistics.null_share) / distinct)

    def _listed(self, column: Expression, array: Expression) -> float:
        values = listed_values(array)
        given = array.arg if isinstance(array, tree.ArrayCast) else array
        if isinstance(given, tree.Param) and 0 < given.expected <= _LIST_SIZE:
            return min(given.expected * self._equal(column, given), 1.0)
        if values is None or len(values) > _LIST_SIZE:
            return min(list_size(array) / self.distinct(column), 1.0)
        return min(sum(self._equal(column, value) for value in values), 1.0)

    def _matching(self, match: tree.Call) -> float:
        """Estimate the share of the rows that match a pattern. An unknown one matches at least one average value."""
        column, pattern = match.args
        statistics = self.of_column(column)
        if matches_everything(match):
            return 1.0 if statistics is None else 1.0 - statistics.null_share
        if statistics is None:
            return SEARCH_SHARE
        bounds = prefix_bounds(match, weighed=False) if isinstance(pattern, tree.Const) else None
        low, high = (None, None) if bounds is None else (_below(statistics, bounds[0]), _below(statistics, bounds[1]))
        if low is None or high is None:
            return max((1.0 - statistics.null_share) / max(statistics.distinct, 1.0), SEARCH_SHARE)
        return max(high - low, (1.0 - sum(statistics.common_shares)) / max(statistics.distinct, 1.0))

    def _bound_share(self, comparison: Comparison) -> float | None:
        """Estimate the selectivity of a bound. Returns None if its value is unknown."""
        statistics = self.of_column(comparison.left)
        below = None if statistics is None else _below(statistics, comparison.right)
        if statistics is None or below is None:
            return None
        share = below if comparison.strategy < EQUAL else 1.0 - statistics.null_share - below
        return max(share, 1.0 / max(statistics.distinct, 1.0))


def _below(statistics: ColumnStatistics, value: Expression) -> float | None:
    """Estimate the share of the rows that sort before a value. Returns None if that value is unknown."""
    bound, order = without_key(value)
    key = _key(statistics, bound)
    if key is None:
        return None
    keys = statistics.common_keys + statistics.histogram_keys
    if order and isinstance(bound, tree.Const) and (key_of := comparable(order, statistics.type_oid)):
        stored = map(value_codec(statistics.type_oid).decode, statistics.common_values + statistics.histogram_values)
        key, keys = key_of(bound.value), tuple(key_of(one) for (one,) in stored)
    common, histogram = zip(keys, statistics.common_shares, strict=False), sorted(keys[len(statistics.common_shares) :])
    uncommon = max(1.0 - statistics.null_share - sum(statistics.common_shares), 0.0)
    part = min(max(bisect_left(histogram, key) - 0.5, 0.0) / (len(histogram) - 1), 1.0) if histogram[1:] else 0.5
    return sum(share for other, share in common if other < key) + uncommon * part


def combined(shares: Iterable[float]) -> float:
    """Combine selectivities, the most selective first.

    Each further selectivity has less effect than in a plain product, because columns are seldom independent.
    """
    share, weight = 1.0, 1.0
    for one in sorted(shares):
        share *= min(max(one, 0.0), 1.0) ** weight
        weight *= 0.7
    return share


def _range_share(sides: Sequence[float | None]) -> float:
    known = [side for side in sides if side is not None]
    if len(known) < len(sides):
        return BOUND_SHARE if len(sides) == 1 else RANGE_SHARE
    return known[0] if len(known) == 1 else max(sum(known) - 1.0, RANGE_SHARE / 10)


def _is_key(index: Index, attnum: int) -> bool:
    return index.unique and index.predicate is None and [part.column_id for part in index.columns] == [attnum]


def _key(statistics: ColumnStatistics, value: Expression) -> bytes | None:
    """Encode a constant as the key under which the statistics store it."""
    if not isinstance(value, tree.Const) or value.value is None or not same_key(statistics.type_oid, value.type):
        return None
    if not statistics.common_keys and not statistics.histogram_keys:  # the type may have no key encoding
        return None
    return key_encoder([(statistics.type_oid, False, False)])([value.value])


def listed_values(array: Any) -> Sequence[Expression] | None:
    """Return the elements of a literal list. Returns None for any other array, and for a long constant array."""
    if isinstance(array, tree.ArrayCast) and same_key(array.arg.type, array.type):  # IN on a varchar column
        changes_values = walk.has(array.element, tree.Call, tree.IoCast, tree.LengthCoercion)
        return None if changes_values else listed_values(array.arg)
    if isinstance(array, tree.ArrayExpr) and not array.nested:
        return array.elements
    if isinstance(array, tree.Const) and isinstance(array.value, Array) and len(array.value.elements) <= 100:
        return [tree.Const(value, type_by_oid(array.type).element) for value in array.value.elements]
    return None


def list_size(array: Any) -> float:
    """Estimate the number of elements in an array."""
    if isinstance(array, tree.ArrayCast | tree.Relabel):
        return list_size(array.arg)
    if isinstance(array, tree.Param) and array.expected:
        return float(array.expected)
    value = array.value if isinstance(array, tree.Const) else array
    return float(len(value.elements)) if isinstance(value, tree.ArrayExpr | Array) else _LIST_SIZE


def function_rows(function: Expression) -> float:
    """Estimate the number of rows that a function in FROM returns."""
    match function:
        case tree.ListedRows(count=count):
            return max(count, 1.0)
        case tree.Call(name="unnest", args=(tree.Const(value=Array()) | tree.ArrayExpr() as array, *_)):
            return max(list_size(array), 1.0)
        case tree.Call(name="generate_series", args=(tree.Const(value=int() as low), tree.Const(value=int() as high))):
            return max(high - low + 1.0, 1.0)
        case tree.Call(retset=False) | tree.FieldChecks(arg=tree.Call(retset=False)):
            return 1.0
    return UNKNOWN_ROWS
