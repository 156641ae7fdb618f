"""Access paths: which index answers which conditions of a table, and what that costs.

A condition helps when it compares a plain column with something known before the row is read (a constant, a
parameter, a column of an enclosing or outer row) of a type whose keys are the column's. Equalities on the first
columns of an index, then a range on the next one. What an access takes care of need not be checked again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from shardforge.keys import BUCKETS, is_shape, width_classes
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import Index, IndexColumn, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.functions.datetime.counterparts import are_mixed, is_later
from shardforge.sql.functions.strings.collators import NONDETERMINISTIC, is_current
from shardforge.sql.plan.comparisons import (
    EQUAL,
    GREATER,
    GREATER_EQUAL,
    LESS,
    LESS_EQUAL,
    Comparison,
    as_comparison,
    same_key,
    strategy_of,
    without_relabel,
)
from shardforge.sql.plan.counterpart import counterpart
from shardforge.sql.plan.nodes import Access, Bound, Match
from shardforge.sql.plan.paths.indexed import by_number, holds_all, stored
from shardforge.sql.plan.paths.inverted import SHARE, inverted_access
from shardforge.sql.plan.paths.shapes import Edge, edge_limits
from shardforge.sql.types.registry import is_array, type_by_oid
from shardforge.sql.types.values import Array

DEFAULT_ROWS: Final = 1000.0
"""Rows of a table that was never counted."""
EQUAL_SHARE: Final = 0.005
RANGE_SHARE: Final = 0.3
PLACE_SHARE: Final = 0.02
"""Of shapes between two edges: what is asked for is small beside all places."""
IN_LIST_SIZE: Final = 10

SEEK_COST: Final = 8.0
"""Of one seek, in rows read in order."""
FETCH_COST: Final = 3.0
"""Of fetching the row behind an index entry."""


@dataclass(frozen=True, slots=True)
class ColumnCondition:
    """A condition on one column: `strategy` compares it with `value` (an array when `many`).

    Not `exact`: more rows than those for which it holds may be read by it, so it has to be checked again.
    """

    attnum: int
    strategy: int
    value: Expression
    condition: Expression
    many: bool = False
    exact: bool = True


def table_rows(table: Table) -> float:
    """How many rows the table may have."""
    return DEFAULT_ROWS if table.row_estimate < 0 else max(table.row_estimate, 1.0)


def column_conditions(scan: tree.Scan, conditions: Sequence[Expression]) -> list[ColumnCondition]:
    """What the conditions say about single columns of the scan."""
    attnums = dict(scan.columns)
    own = set(attnums)
    types = {column.id: column.type_oid for column in scan.table.columns}
    found = []
    for condition in conditions:
        if isinstance(condition, tree.ScalarArrayOp):
            made = _from_list(condition, attnums, own, types)
            if made is not None:
                found.append(made)
            continue
        comparison = as_comparison(condition)
        if comparison is None:
            found += _from_shapes(condition, partial(_column_of, attnums), own)
            continue
        for side in (comparison, comparison.flipped()):
            made = _from_comparison(side, condition, attnums, own, types)
            if made is not None:
                found.append(made)
                break
    return found


def _known(value: Expression, own: set[ColumnId]) -> bool:
    return not walk.references(value) & own and not walk.is_volatile(value)


def _from_comparison(
    comparison: Comparison,
    condition: Expression,
    attnums: dict[ColumnId, int],
    own: set[ColumnId],
    types: dict[int, int],
) -> ColumnCondition | None:
    column = without_relabel(comparison.left)
    if not isinstance(column, tree.ColumnRef):
        return None
    attnum = attnums.get(column.column)
    if attnum is None or attnum <= 0 or not _known(comparison.right, own):
        return None
    stored, left, right = types[attnum], comparison.left.type, comparison.right.type
    if is_shape(stored) and comparison.strategy != EQUAL:  # the index has another order
        return None
    if stored == left and are_mixed(left, right):
        return _mixed(attnum, comparison, condition)
    if not same_key(stored, right) or not same_key(stored, left):
        return None
    return ColumnCondition(attnum, comparison.strategy, comparison.right, condition)


def _mixed(attnum: int, comparison: Comparison, condition: Expression) -> ColumnCondition:
    """A column of one of the types date, timestamp and timestamptz, compared with a value of another."""
    strategy, value = comparison.strategy, comparison.right
    stored, given = comparison.left.type, value.type
    if is_later(stored, given):
        return ColumnCondition(attnum, strategy, counterpart(value, stored, "same"), condition)
    if strategy == EQUAL:
        found = counterpart(value, stored, "any")
        return ColumnCondition(attnum, strategy, found, condition, many=True)
    want = "low" if strategy in (GREATER, GREATER_EQUAL) else "high"
    return ColumnCondition(attnum, strategy, counterpart(value, stored, want), condition, exact=False)


def _column_of(attnums: dict[ColumnId, int], expression: Expression) -> int | None:
    return attnums.get(expression.column) if isinstance(expression, tree.ColumnRef) else None


def _from_shapes(
    condition: Expression, place_of: Callable[[Expression], int | None], own: set[ColumnId]
) -> list[ColumnCondition]:
    """What a condition on shapes says about where an index keeps them."""
    return [
        ColumnCondition(place, strategy, cast("Expression", edge), condition, exact=False)
        for place, strategy, edge in edge_limits(condition, place_of)
        if _known(edge.arg, own)
    ]


def _from_list(
    condition: tree.ScalarArrayOp,
    attnums: dict[ColumnId, int],
    own: set[ColumnId],
    types: dict[int, int],
) -> ColumnCondition | None:
    column = without_relabel(condition.left)
    if not isinstance(column, tree.ColumnRef) or not condition.use_or:
        return None
    attnum = attnums.get(column.column)
    if attnum is None or attnum <= 0 or strategy_of(condition.proc) != EQUAL:
        return None
    array = condition.array
    if not _known(array, own) or not is_array(array.type):
        return None
    stored, given = types[attnum], type_by_oid(array.type).element
    if stored == condition.left.type and are_mixed(stored, given) and is_later(stored, given):
        array = counterpart(array, stored, "same")
    elif not same_key(stored, given):
        return None
    return ColumnCondition(attnum, EQUAL, array, condition, many=True)


# ---------------------------------------------------------------- choosing


@dataclass(frozen=True, slots=True)
class Path:
    """An access with what it is expected to yield and to cost."""

    access: Access
    rows: float
    cost: float


def paths(scan: tree.Scan, conditions: Sequence[Expression], usable: Callable[[Index], bool]) -> list[Path]:
    """Every way to read the table; the first reads all of it."""
    table = scan.table
    total = table_rows(table)
    space = IndexSpace(table, table.indexes[0])
    whole_spans = BUCKETS if space.kind == "hash" else 1
    found = [Path(Access(table.indexes[0], spans=whole_spans), total, total + whole_spans * SEEK_COST)]
    about = column_conditions(scan, conditions)
    for index in table.indexes:
        if not index.primary and (index.state != "public" or not (usable(index) or holds_all(scan, index, conditions))):
            continue
        if index.inverted:
            access = inverted_access(scan, index, conditions)
            if access is not None:
                rows = max(total * SHARE, 1.0)
                found.append(Path(access, rows, access.spans * SEEK_COST + rows * FETCH_COST))
            continue
        path = _index_path(table, index, [*about, *_about_expressions(scan, index, conditions)], total)
        if path is not None:
            found.append(path)
    return found


def _about_expressions(scan: tree.Scan, index: Index, conditions: Sequence[Expression]) -> list[ColumnCondition]:
    """What the conditions say about the expressions of an index: the columns are numbered from -1 down."""
    found: list[ColumnCondition] = []
    for place, part in enumerate(index.columns):
        if part.sort_keys and is_current(part.sort_keys):
            found += _about_keys(scan, part, -1 - place, conditions)
        expression = None if part.expression is None else stored(scan.table, part.expression)
        if expression is None:
            continue
        for condition in conditions:
            number = -1 - place
            own = {column for column, _ in scan.columns}
            found += _from_shapes(condition, partial(_number_of, scan, expression, number), own)
            comparison = as_comparison(condition)
            for side in () if comparison is None else (comparison, comparison.flipped()):
                types = (side.left.type, side.right.type)
                if (
                    (side.strategy == EQUAL or not is_shape(part.type_oid))
                    and by_number(scan, side.left) == expression
                    and all(same_key(part.type_oid, oid) for oid in types)
                    and _known(side.right, own)
                ):
                    found.append(ColumnCondition(number, side.strategy, side.right, condition))
                    break
    return found


def _about_keys(
    scan: tree.Scan, part: IndexColumn, number: int, conditions: Sequence[Expression]
) -> Iterator[ColumnCondition]:
    """What the conditions say about a column of texts of which different ones are equal, by their keys."""
    attnums, own = dict(scan.columns), {column for column, _ in scan.columns}
    locale = part.sort_keys[part.sort_keys.index(NONDETERMINISTIC) :]

    def is_indexed(side: Expression) -> bool:
        column = without_relabel(side.arg) if isinstance(side, tree.CollationKey) and side.locale == locale else None
        return isinstance(column, tree.ColumnRef) and attnums.get(column.column) == part.column_id

    for condition in conditions:
        if isinstance(condition, tree.ScalarArrayOp):
            is_list = condition.use_or and strategy_of(condition.proc) == EQUAL and is_indexed(condition.left)
            if is_list and _known(condition.array, own):
                yield ColumnCondition(number, EQUAL, condition.array, condition, many=True)
            continue
        comparison = as_comparison(condition)
        for side in () if comparison is None else (comparison, comparison.flipped()):
            if is_indexed(side.left) and _known(side.right, own):
                yield ColumnCondition(number, side.strategy, side.right, condition)
                break


def _number_of(scan: tree.Scan, indexed: Expression, number: int, expression: Expression) -> int | None:
    return number if by_number(scan, expression) == indexed else None


def _numbers(index: Index) -> list[int]:
    """The columns of an index as conditions name them."""
    return [-1 - place if part.sort_keys else part.column_id or -1 - place for place, part in enumerate(index.columns)]


def best_path(scan: tree.Scan, conditions: Sequence[Expression], usable: Callable[[Index], bool]) -> Path:
    """The cheapest way."""
    return min(paths(scan, conditions, usable), key=lambda path: path.cost)


def _index_path(table: Table, index: Index, about: list[ColumnCondition], total: float) -> Path | None:
    equal: list[ColumnCondition] = []
    numbers = _numbers(index)
    for number in numbers:
        match = next(
            (c for c in about if c.attnum == number and c.strategy == EQUAL and not c.many),
            None,
        ) or next((c for c in about if c.attnum == number and c.strategy == EQUAL), None)
        if match is None:
            break
        equal.append(match)
    low = high = None
    if len(equal) < len(index.columns):
        attnum = numbers[len(equal)]
        ranged = [c for c in about if c.attnum == attnum and c.strategy != EQUAL]
        low = next((c for c in ranged if c.strategy in (GREATER, GREATER_EQUAL)), None)
        high = next((c for c in ranged if c.strategy in (LESS, LESS_EQUAL)), None)
    space = IndexSpace(table, index)
    shard = _shard_values(space, about)
    if not equal and low is None and high is None:
        return None
    if space.kind == "colocated" and shard is None:
        return None
    return _path(table, index, space, equal, low, high, shard, total)


def _shard_values(space: IndexSpace, about: list[ColumnCondition]) -> tuple[ColumnCondition, ...] | None:
    """The shard key's values, when the conditions give one for each of its columns."""
    if not space.shard_key:
        return None
    found = []
    for attnum in space.shard_key:
        match = next((c for c in about if c.attnum == attnum and c.strategy == EQUAL and not c.many), None)
        if match is None:
            return None
        found.append(match)
    return tuple(found)


def _path(
    table: Table,
    index: Index,
    space: IndexSpace,
    equal: list[ColumnCondition],
    low: ColumnCondition | None,
    high: ColumnCondition | None,
    shard: tuple[ColumnCondition, ...] | None,
    total: float,
) -> Path:
    complete = len(equal) == len(index.columns)
    point = complete and index.unique
    combinations = 1.0
    for condition in equal:
        combinations *= _list_size(condition)
    spans = 1 if complete or space.kind != "hash" else BUCKETS
    if point:
        rows = combinations
    else:
        rows = max(total * EQUAL_SHARE ** min(len(equal), 2) * combinations, 1.0) if equal else total
        if low is not None or high is not None:
            combinations *= len(width_classes(index.columns[len(equal)].type_oid))
            share = RANGE_SHARE ** ((low is not None) + (high is not None))
            if low is not None and high is not None and is_shape(index.columns[len(equal)].type_oid):
                share = PLACE_SHARE
            rows = max(rows * share, 1.0)
    taken = [*equal, *(c for c in (low, high) if c is not None), *(shard or ())]
    access = Access(
        index=index,
        equal=tuple(Match(c.value, c.many) for c in equal),
        low=_bound(low, GREATER_EQUAL),
        high=_bound(high, LESS_EQUAL),
        shard=None if shard is None else tuple(c.value for c in shard),
        point=point,
        conditions=tuple(dict.fromkeys(c.condition for c in taken if c.exact)),
        spans=spans,
    )
    seeks = combinations * (spans if not point else 1)
    cost = seeks * (1.0 if point and index.primary else SEEK_COST) + rows
    if not index.primary:
        cost += rows * FETCH_COST
    return Path(access, rows, cost)


def _bound(condition: ColumnCondition | None, inclusive: int) -> Bound | None:
    if condition is None:
        return None
    of_right = isinstance(condition.value, Edge) and condition.value.of_right
    return Bound(condition.value, condition.strategy == inclusive or not condition.exact, of_right)


def _list_size(condition: ColumnCondition) -> float:
    if not condition.many:
        return 1.0
    array: Any = condition.value
    if isinstance(array, tree.Const):
        array = array.value
    return float(len(array.elements)) if isinstance(array, tree.ArrayExpr | Array) else float(IN_LIST_SIZE)
