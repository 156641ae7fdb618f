"""Defines the logical nodes that the planner adds to the bound tree, and helpers that inspect and rewrite relations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import CHANGES, is_noticed, of_node
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.node import CachesFacts, CachesNodes, tree_node
from shardforge.sql.plan.lazy import is_delicate
from shardforge.sql.types import oids

RANKS: Final = frozenset(("row_number", "rank", "dense_rank"))
"""The window functions that need no later row, and whose values never decrease within a partition."""
Relation = Any
"""A `tree.Relation`, an `Apply` or a `Parameter`."""


@tree_node
class Apply(CachesNodes):
    """Adds a column to the input's rows that holds a subquery's value for each row.

    If `lazy` is set, the subquery does not run here. The column holds only the values that the subquery needs from the
    row, and a `LazyColumn` runs the subquery when an expression needs its result. `reached` is a condition that holds
    for every row that needs the result, so nothing is prefetched for other rows.
    """

    input: Relation
    column: ColumnId
    subquery: tree.Subquery
    lazy: bool
    reached: Expression | None = None


@tree_node
class Parameter:
    """Makes a subquery's value available to all nodes of the input, like PostgreSQL's InitPlan.

    The subquery runs only when its value is first needed. The input's rows pass through unchanged.
    """

    input: Relation
    column: ColumnId
    subquery: tree.Subquery
    arguments: tuple[tuple[ColumnId, ColumnId], ...] = ()
    """The columns whose values each use supplies (`LazyColumn.args`), with the columns whose statistics they share."""


@tree_node
class Implied(CachesFacts):
    """A redundant copy of a condition that is evaluated later. Rows for which it is not true may be dropped early.

    The copy lacks the conditions that guard the original, so it keeps a row instead of raising an error. An index may
    answer it, but a plan must not assume that the remaining rows satisfy it.
    """

    condition: Expression
    type: int = oids.BOOL
    typmod: int = -1

    @property
    def is_tested(self) -> bool:
        """Whether it is evaluated on rows. The error of a user's function or a subquery cannot safely be ignored."""
        return not is_delicate(self.condition)


class ColumnIds:
    """Allocates column ids above all those that a statement uses."""

    def __init__(self, statement: Any) -> None:
        self._last = max(_all_ids(statement), default=0)

    def take(self) -> ColumnId:
        """Allocate an unused id."""
        self._last += 1
        return ColumnId(self._last)


_WITHOUT_COLUMNS: Final = frozenset((*walk.EXPRESSIONS, tree.OutputColumn))
"""Node kinds that define no columns. Most nodes are of these kinds."""


def _all_ids(statement: Any) -> set[ColumnId]:
    found: set[ColumnId] = set()
    for node in walk.nodes(statement):
        if type(node) is tree.ColumnRef:
            found.add(node.column)
        if type(node) in _WITHOUT_COLUMNS:
            continue
        found.update(_made_by(node))
        for name in ("row", "old", "existing", "excluded"):
            mapping = getattr(node, name, None)
            if isinstance(mapping, dict):
                found.update(mapping.values())
    return found


def columns_of(relation: Relation) -> tuple[ColumnId, ...]:
    """Return the columns that a relation yields, in row order."""
    yield_point()
    if isinstance(relation, Apply):
        return (*columns_of(relation.input), relation.column)
    if isinstance(relation, Given):
        return relation.columns
    if isinstance(relation, tree.Join):
        left = columns_of(relation.left)
        return left if relation.kind in ("semi", "anti") else left + columns_of(relation.right)
    if isinstance(relation, tree.Window):
        return columns_of(relation.input) + tuple(column for column, _ in relation.calls)
    if isinstance(relation, tree.With):
        return columns_of(relation.body)
    if isinstance(relation, _PASS_THROUGH):
        return columns_of(relation.input)
    return walk.columns_of(relation)


_PASS_THROUGH = (tree.Filter, tree.AllowedRows, tree.Distinct, tree.Sort, tree.Limit, tree.LockRows, Parameter)
_SOURCES = (
    tree.Scan,
    tree.VirtualScan,
    tree.CteScan,
    tree.Values,
    tree.SetOperation,
    tree.FunctionScan,
    tree.Project,
    tree.ProjectSet,
    tree.Aggregate,
)


def padded_columns(relation: Relation) -> set[ColumnId]:
    """Return the columns that an outer join NULL-extends, including those that a view renames."""
    match relation:
        case tree.Join(kind=kind, left=left, right=right):
            found = set(columns_of(left)) if kind in ("right", "full") else padded_columns(left)
            return found | (set(columns_of(right)) if kind in ("left", "full") else padded_columns(right))
        case tree.Project(input=inner, outputs=outputs) if below := padded_columns(inner):
            return {column for column, value in outputs if type(value) is tree.ColumnRef and value.column in below}
        case tree.Filter(input=inner):
            return padded_columns(inner)
    return set()


def defined(value: Any) -> set[ColumnId]:
    """Return all columns that the nodes under `value` define."""
    return {column for node in walk.nodes(value) if type(node) not in _WITHOUT_COLUMNS for column in _made_by(node)}


def _made_by(node: Any) -> Iterable[ColumnId]:
    if isinstance(node, _SOURCES):
        return walk.columns_of(node)
    if isinstance(node, tree.Window):
        return [column for column, _ in node.calls]
    if isinstance(node, Apply):
        return (node.column,)
    if isinstance(node, Parameter):
        return (node.column, *(column for column, _ in node.arguments))
    return node.columns if isinstance(node, Given) else ()


def free_columns(relation: Relation) -> frozenset[ColumnId]:
    """Columns of enclosing queries that a relation uses."""
    return frozenset(walk.references(relation) - defined(relation))


def substitute[T](value: T, values: Mapping[ColumnId, Expression]) -> T:
    """Replace column references in an expression or a relation, including its subqueries."""

    def change(node: Any) -> Any:
        if not isinstance(node, tree.ColumnRef):
            return None
        found = values.get(node.column, node)
        if isinstance(found, tree.ColumnRef) and not found.type:  # an untyped pass-through column
            return tree.ColumnRef(found.column, node.type, node.typmod)
        return found

    return walk.transformed(value, change)


def with_conditions(relation: Relation, conditions: Sequence[Expression]) -> Relation:
    """Filter a relation by the conditions, if there are any."""
    condition = walk.conjunction(list(conditions))
    return relation if condition is None else tree.Filter(relation, condition)


def pass_through(columns: Iterable[ColumnId]) -> tuple[tuple[ColumnId, Expression], ...]:
    """Return projection outputs that pass these columns through unchanged."""
    return tuple((column, tree.ColumnRef(column, 0)) for column in columns)


def with_inputs(relation: Relation, change: Callable[[Relation], Relation]) -> Relation:
    """Apply `change` to each direct child of a relation: its inputs, its subquery and its WITH queries."""
    yield_point()
    updates: dict[str, Any] = {}
    for name in ("input", "left", "right", "body"):
        inner = getattr(relation, name, None)
        if inner is not None and (changed := change(inner)) is not inner:
            updates[name] = changed
    if isinstance(relation, Apply | Parameter):
        query = relation.subquery.query
        if (changed := change(query.root)) is not query.root:
            updates["subquery"] = replace(relation.subquery, query=replace(query, root=changed))
    if isinstance(relation, tree.With):
        updates["ctes"] = tuple(with_query(cte, change) for cte in relation.ctes)
    return replace(relation, **updates) if updates else relation


def with_query(cte: tree.Cte, change: Callable[[Relation], Relation]) -> tree.Cte:
    """Apply `change` to a WITH query. A data-modifying one is a separate statement, and is returned unchanged."""
    if isinstance(cte.query, tree.Change):
        return cte
    if cte.recursive is not None:
        base, step, union_all = cte.recursive
        return replace(cte, recursive=(change(base), change(step), union_all))
    return replace(cte, query=change(cte.query))


def is_repeatable(value: Any) -> bool:
    """Whether it is unobservable how often, and for which rows, a relation or an expression is evaluated."""
    return not walk.is_volatile(value) and is_pure(value)


def may_be_narrowed(relation: Relation) -> bool:
    """Whether a relation may be rerun for each row of a join's other side, restricted to the matching rows.

    It may call set-returning functions, except a function in FROM that would return the same rows on every run.
    """
    scans = (node.functions for node in walk.nodes(relation) if isinstance(node, tree.FunctionScan))
    return is_pure(relation) and all(walk.references(calls) or not walk.is_volatile(calls) for calls in scans)


def is_pure(value: Any) -> bool:
    """Whether a value calls nothing volatile and modifies nothing. It may call set-returning functions."""
    return not effects_of(value)


def is_declared_pure(value: Any) -> bool:
    """Like `is_pure`, but trusts declared volatility. For rules that PostgreSQL applies to any stable function."""
    return all(isinstance(node, tree.Call) and node.volatile != "v" for node in effects_of(value))


def effects_of(value: Any) -> list[Any]:
    """Return the row locks and writes under `value`, and the calls that are volatile or may modify something."""
    return [
        node
        for node in walk.nodes(value)
        if (isinstance(node, tree.Call) and (node.volatile == "v" or of_node(node) & CHANGES))
        or isinstance(node, tree.LockRows | tree.Change)
    ]


def acts_on(condition: Expression | None, relation: Relation) -> bool:
    """Whether evaluating a condition on the rows of a relation has side effects.

    A volatile function always counts. A function that is declared stable but has side effects counts only if its
    arguments use the relation's columns and the relation has no join, because it can then be neither an index condition
    nor a join condition.
    """
    calls = [node for node in walk.nodes(condition) if is_noticed(node)]
    if any(call.volatile == "v" for call in calls):
        return True
    used = walk.references(calls)
    return bool(used) and not used.isdisjoint(columns_of(relation)) and not walk.has(relation, tree.Join)


def is_computed(value: Expression) -> bool:
    """Whether an output is more than a column, a constant or a parameter, so that it takes time and may fail."""
    while isinstance(value, tree.Relabel):
        value = value.arg
    return not isinstance(value, tree.ColumnRef | tree.Const | tree.Param)


def rejects_null(condition: Expression, columns: set[ColumnId]) -> bool:
    """Whether the condition cannot be true when all of `columns` are NULL."""
    match condition:
        case tree.BoolOp(op="and", args=args):
            return any(rejects_null(arg, columns) for arg in args)
        case tree.BoolOp(op="or", args=args):
            return all(rejects_null(arg, columns) for arg in args)
        case tree.BoolOp(op="not", args=(arg,)):
            return is_null_with(arg, columns)
        case tree.NullTest(arg=arg, negated=True, row=False):
            return is_null_with(arg, columns)
        case tree.BooleanTest(arg=arg, test=test, negated=negated) if negated == (test == "unknown"):
            return is_null_with(arg, columns)
        case Implied(condition=inner):
            return rejects_null(inner, columns)
        case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=True) if _is_strict(proc):
            return is_null_with(left, columns) or is_null_with(array, columns)  # an empty array gives false
    return is_null_with(condition, columns)


def _is_strict(proc: int) -> bool:
    row = pgdata.proc_by_oid(proc)
    return row is not None and row.proisstrict


def is_null_with(expression: Expression, columns: set[ColumnId]) -> bool:
    """Whether the expression is NULL when all of `columns` are."""
    match expression:
        case tree.ColumnRef(column=column):
            return column in columns
        case tree.Call(strict=True, args=args, retset=False) | tree.CollatedCall(strict=True, args=args):
            return any(is_null_with(arg, columns) for arg in args)
        case tree.Relabel(arg=arg) | tree.IoCast(arg=arg) | tree.LengthCoercion(arg=arg) | tree.CollationKey(arg=arg):
            return is_null_with(arg, columns)
        case tree.ArrayCast(arg=arg) | tree.FieldSelect(arg=arg) | tree.Subscript(arg=arg):
            return is_null_with(arg, columns)
        case tree.ScalarArrayOp(left=left, array=tree.ArrayExpr(elements=elements, nested=False)) if elements:
            return is_null_with(left, columns)
        # A parameterized IN list is never empty.
        case tree.ScalarArrayOp(left=left, array=tree.Param(expected=length)) if length:
            return is_null_with(left, columns)
        case tree.BoolOp(op="not", args=(arg,)):
            return is_null_with(arg, columns)
    return False


def is_always_null(expression: Expression) -> bool:
    """Whether a constant NULL makes an expression NULL for all rows and parameters."""
    match expression:
        case tree.Const(value=value):
            return value is None
        case tree.Call(strict=True, args=args, retset=False) | tree.CollatedCall(strict=True, args=args):
            return any(map(is_always_null, args))
        case tree.Relabel(arg=arg) | tree.IoCast(arg=arg) | tree.LengthCoercion(arg=arg) | tree.CollationKey(arg=arg):
            return is_always_null(arg)
        case tree.ArrayCast(arg=arg) | tree.BoolOp(op="not", args=(arg,)):
            return is_always_null(arg)
        case tree.ScalarArrayOp(proc=proc, array=tree.ArrayExpr(elements=elements, nested=False)) if elements:
            return _is_strict(proc) and all(map(is_always_null, elements))
        case tree.ScalarArrayOp(array=array):
            return is_always_null(array)
    return False


def strict_parameters(expression: Expression) -> list[tree.Param]:
    """Return the parameters that make an expression NULL if they are."""
    match expression:
        case tree.Param():
            return [expression]
        case tree.Call(strict=True, args=args) | tree.CollatedCall(strict=True, args=args):
            return [param for arg in args for param in strict_parameters(arg)]
        case tree.Relabel(arg=arg) | tree.IoCast(arg=arg) | tree.LengthCoercion(arg=arg) | tree.CollationKey(arg=arg):
            return strict_parameters(arg)
        case tree.ArrayCast(arg=arg) | tree.BoolOp(op="not", args=(arg,)) | tree.ScalarArrayOp(array=arg):
            return strict_parameters(arg)
    return []


@tree_node
class Given:
    """Rows that the statement has already produced, such as the input of RETURNING."""

    columns: tuple[ColumnId, ...]


def column_types(relation: Relation, columns: Sequence[ColumnId]) -> tuple[int, ...]:
    """Find the types of a relation's columns from the nodes that define them."""
    found: dict[ColumnId, int] = {}
    for node in walk.nodes(relation):
        match node:
            case tree.Scan(table=table, columns=pairs):
                types = {column.id: column.type_oid for column in table.columns}
                found.update((c, types.get(attnum, 17 if attnum == 0 else 26)) for c, attnum in pairs)
            case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs):
                found.update((c, e.type) for c, e in outputs if e.type)
            case tree.Aggregate(keys=keys, calls=calls, grouping=grouping):
                found.update((c, e.type) for c, e in (*keys, *calls))
                found.update((c, 23) for c, _ in grouping)
            case tree.Window(calls=calls):
                found.update((c, call.type) for c, call in calls)
            case tree.SetOperation(columns=node_columns, types=oids) if oids:
                found.update(zip(node_columns, oids, strict=True))
            case tree.ColumnRef(column=column, type=oid) if oid:
                found.setdefault(column, oid)
            case tree.Values(columns=node_columns, rows=rows) if rows:
                found.update((c, e.type) for c, e in zip(node_columns, rows[0], strict=True))
    return tuple(found.get(column, 0) for column in columns)
