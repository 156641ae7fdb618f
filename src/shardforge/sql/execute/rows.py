"""Compiles expressions into functions that process a whole batch of rows per call, which saves call overhead."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

from shardforge.scheduler.yielding import parts
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import DATED_CTID_COLUMN, FIRST_USER_OID
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.expressions import Function, Layout, compile_condition, compile_expression
from shardforge.sql.execute.expressions.core import offset_of
from shardforge.sql.plan import nodes
from shardforge.sql.plan.comparisons import arms_of, is_discreet
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Implied, strict_parameters
from shardforge.sql.plan.nodes import TableScan
from shardforge.sql.plan.paths.partitions import MayHold
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import Order, comparable
from shardforge.sql.types.registry import find_type, sort_key

XMIN: Final = -2
"""The column number of the `xmin` system column."""
VERSION_COLUMNS: Final = frozenset({XMIN, DATED_CTID_COLUMN})
"""The system columns that require a scan to read the timestamps of row versions."""

type RowsFunction = Callable[[list[Row], Any], list[Row]]


_NUMBERING = ("txid_current", "txid_current_if_assigned", "pg_current_xact_id", "pg_current_xact_id_if_assigned")
_SNAPSHOTS = ("txid_current_snapshot", "pg_current_snapshot")
"""These functions are stable, but can send a request to the controller, as can the `age` of an xid."""
_VALIDATING = ("pg_input_is_valid", "pg_input_error_info", "jsonb_populate_record_valid")
"""These functions check domain constraints, which can call user-defined functions."""
_WAITING = (*_NUMBERING, *_SNAPSHOTS, *_VALIDATING, "has_largeobject_privilege", "satisfies_hash_partition")


def may_wait(values: Any) -> bool:
    """Whether evaluating the expressions can suspend the statement.

    Volatile functions, user-defined functions and reads of `xmin` can.
    """
    return any(_waits(node) for node in walk.nodes(values))


def _waits(node: object) -> bool:
    if isinstance(node, tree.Call):
        is_age = node.name == "age" and node.type == oids.INT4
        return node.volatile == "v" or node.proc >= FIRST_USER_OID or node.name in _WAITING or is_age
    if isinstance(node, tree.RowFact):
        return node.fact == "xmin"
    return isinstance(node, TableScan) and not VERSION_COLUMNS.isdisjoint(node.attnums)


_CONSTANT: Final = (
    tree.Const,
    tree.Param,
    tree.Call,
    tree.BoolOp,
    tree.Relabel,
    tree.IoCast,
    tree.NullTest,
    tree.CollationKey,
    tree.CollatedCall,
    MayHold,
)


def _is_constant(part: Expression) -> bool:
    return all(isinstance(node, _CONSTANT) for node in walk.nodes(part)) and not may_wait(part)


def _is_about_outer_row(part: Expression, layout: Layout) -> bool:
    """Whether the predicate uses only columns of an enclosing query, and so is constant for this scan.

    A `LazyColumn` is excluded, because it runs a subquery, which needs a row.
    """
    columns = walk.references(part)
    if not columns or not columns.isdisjoint(layout) or walk.has(part, LazyColumn):
        return False
    return not may_wait(part)


def _is_about_subqueries(part: Expression, layout: Layout) -> bool:
    """Whether the predicate is constant for all rows, because it uses only subqueries that do not depend on them."""
    is_pure = not walk.is_volatile(part) and not has_effects(part)
    return is_pure and walk.has(part, LazyColumn) and walk.references(part).isdisjoint(layout)


def _is_about_init_plans(part: Expression) -> bool:
    """Whether the predicate uses only the uncorrelated subqueries of its own WHERE, and has no side effects."""
    if not walk.has(part, LazyColumn) or may_wait(part):
        return False
    subqueries = [node for node in walk.nodes(part) if isinstance(node, LazyColumn)]
    return walk.references(part) == {one.ref.column for one in subqueries if one.is_parameter and one.repeatable}


def required_by(node: nodes.Node) -> list[list[list[int]]]:
    """Like `required_parameters`, for all conditions that each row of a plan has passed."""
    if isinstance(node, TableScan):
        asked = [conjunct for condition in node.access.asked for conjunct in required_parameters(condition)]
        return asked + required_parameters(node.condition)
    if isinstance(node, nodes.Race):
        return required_by(node.scan)
    if isinstance(node, nodes.Filter):
        return required_by(node.input) + required_parameters(node.condition)
    if isinstance(node, (nodes.Project, nodes.Apply, nodes.Sort, nodes.TieSort, nodes.Distinct)):
        return required_by(node.input)
    if isinstance(node, (nodes.Limit, nodes.Window, nodes.Materialize, nodes.Parameter, nodes.ProjectSet)):
        return required_by(node.input)
    if isinstance(node, nodes.Aggregate):  # a group without keys has a row even if its input is empty
        return required_by(node.input) if node.keys and all(node.sets or ()) else []
    if not isinstance(node, (nodes.IndexJoin, nodes.HashJoin, nodes.NestedLoop)) or node.kind == "full":
        return []
    if node.kind not in ("inner", "semi"):
        return required_by(node.left)
    right: nodes.Node = node.scan if isinstance(node, nodes.IndexJoin) else node.right
    return required_by(node.left) + required_by(right) + required_parameters(node.condition)


def required_parameters(condition: Expression | None) -> list[list[list[int]]]:
    """Return the conjuncts that NULL parameters make false for every row.

    Each is a list with an item for each arm of its OR: the parameters of which none may be NULL for that arm to hold.
    """
    found: list[list[list[int]]] = []
    for part in walk.conjuncts(condition):
        arms: list[list[int]] = []
        for arm in arms_of(part):
            required = [param.index for one in walk.conjuncts(arm) for param in strict_parameters(one)]
            if not required:
                break
            arms.append(required)
        else:
            found.append(arms)
    return found


def constant_test(condition: Expression | None, layout: Layout, *, with_subqueries: bool = False) -> Function | None:
    """Compile the part of a condition that is the same for all rows, or return None if there is no such part.

    Testing it once can avoid a whole scan.
    """
    tests: list[Any] = []
    is_guarded = False  # by a conjunct that is the same for all rows, but is tested on each
    for part in walk.conjuncts(condition):
        if _is_constant(part) or (with_subqueries and _is_about_subqueries(part, layout)):
            tests.append(part)
        elif _is_about_outer_row(part, layout):  # as part of a join's condition, it must not fail without a partner
            tests.append(part if is_discreet(part) else Implied(part))
        elif not is_guarded and walk.references(part).isdisjoint(layout):
            is_guarded = not _is_about_init_plans(part)
            tests += [] if is_guarded else [part]
    constant = walk.conjunction(tests)
    return None if constant is None else compile_condition(constant, {})


def filter_function(condition: Expression, layout: Layout) -> RowsFunction:
    """Return a function that selects the rows for which the condition is true."""
    test = compile_condition(condition, layout)
    return lambda rows, ctx: [row for part in parts(rows) for row in part if test(row, ctx)]


def row_function(outputs: Sequence[Expression], layout: Layout) -> Function:
    """Return a function that maps (row, ctx) to the tuple of output values."""
    offsets = [offset_of(output, layout) for output in outputs]
    if offsets and None not in offsets:
        picked = [offset for offset in offsets if offset is not None]
        if len(picked) == 1:
            only = picked[0]
            return lambda row, ctx: (row[only],)
        pick = itemgetter(*picked)
        return lambda row, ctx: pick(row)
    functions = [compile_expression(output, layout) for output in outputs]
    if len(functions) == 1:
        first = functions[0]
        return lambda row, ctx: (first(row, ctx),)
    return lambda row, ctx: tuple([function(row, ctx) for function in functions])


def project_function(outputs: Sequence[Expression], layout: Layout) -> RowsFunction:
    """Return a function that maps a batch of rows to rows of output values."""
    offsets = [offset_of(output, layout) for output in outputs]
    if len(offsets) > 1 and None not in offsets:
        pick = itemgetter(*[offset for offset in offsets if offset is not None])
        return lambda rows, ctx: list(map(pick, rows))
    rest = [offset for offset in offsets[1:] if offset is not None]
    if rest and len(rest) == len(offsets) - 1 and isinstance(outputs[0], tree.Const):  # packed rows have this shape
        return _prefixed_with_constant(outputs[0].value, rest)
    if len(offsets) == 1:
        values = values_function(outputs[0], layout)
        return lambda rows, ctx: list(zip(values(rows, ctx), strict=True))
    functions = [compile_expression(output, layout) for output in outputs]
    if len(functions) == 2:
        first, second = functions
        return lambda rows, ctx: [(first(row, ctx), second(row, ctx)) for part in parts(rows) for row in part]
    return lambda rows, ctx: [
        tuple([function(row, ctx) for function in functions]) for part in parts(rows) for row in part
    ]


def _prefixed_with_constant(constant: Any, offsets: list[int]) -> RowsFunction:
    last, pick = (constant,), itemgetter(-1, *offsets)
    return lambda rows, ctx: [pick(row + last) for row in rows]


def values_function(expression: Expression, layout: Layout) -> Callable[[Sequence[Row], Any], list[Any]]:
    """Return a function that maps (rows, ctx) to the expression's value for each row."""
    offset = offset_of(expression, layout)
    if offset is not None:
        pick = itemgetter(offset)
        return lambda rows, ctx: list(map(pick, rows))
    function = compile_expression(expression, layout)
    return lambda rows, ctx: [function(row, ctx) for part in parts(rows) for row in part]


def is_narrow(oid: int) -> bool:
    """Whether the values of a type are small enough that their memory need not be measured."""
    found = find_type(oid)
    return oid == oids.NUMERIC or (found is not None and found.length > 0 and found.kind != "p")


def key_needs_memory(key: Expression, layout: Layout) -> bool:
    """Whether a comparison key can be large and is stored separately from the row."""
    if not key.type or is_narrow(key.type):
        return False
    return offset_of(key, layout) is None or sort_key(key.type) is not None


def key_function(keys: Sequence[Expression], layout: Layout) -> Callable[[Row, Any], tuple[Any, ...]]:
    """Return a function from (row, ctx) to a tuple that hashes and compares as the keys do in SQL. NULLs are equal."""
    functions = []
    for key in keys:
        function, transform = compile_expression(key, layout), sort_key(key.type)
        functions.append(function if transform is None else _transformed(function, transform))
    if len(functions) == 1:
        first = functions[0]
        return lambda row, ctx: (first(row, ctx),)
    return lambda row, ctx: tuple([function(row, ctx) for function in functions])


def _transformed(function: Function, transform: Callable[[Any], Any]) -> Function:
    return lambda row, ctx: None if (value := function(row, ctx)) is None else transform(value)


def join_keys_function(keys: Sequence[Expression], layout: Layout) -> Callable[[list[Row], Any], list[Any]]:
    """Return a function from (rows, ctx) to hashable join keys. A key with a NULL is None, and matches no row."""
    offsets = [offset_of(key, layout) for key in keys]
    if None not in offsets and not any(sort_key(key.type) for key in keys):
        pick = itemgetter(*[offset for offset in offsets if offset is not None])
        if len(keys) == 1:
            return lambda rows, ctx: list(map(pick, rows))
        return lambda rows, ctx: [None if None in key else key for key in map(pick, rows)]
    tuple_of = key_function(keys, layout)
    if len(keys) == 1:
        return lambda rows, ctx: [tuple_of(row, ctx)[0] for part in parts(rows) for row in part]
    return lambda rows, ctx: [
        None if None in key else key for part in parts(rows) for row in part for key in (tuple_of(row, ctx),)
    ]


def row_key_function(types: Sequence[int], orders: Sequence[Order] = ()) -> Callable[[Row], tuple[Any, ...]] | None:
    """Return a function from a row to a hashable key for its types and orders, or None if the row can be the key."""
    transforms = [comparable(orders[at] if orders else "", oid) if oid else None for at, oid in enumerate(types)]
    if not any(transforms):
        return None
    return lambda row: tuple(
        [
            value if transform is None or value is None else transform(value)
            for value, transform in zip(row, transforms, strict=True)
        ]
    )
