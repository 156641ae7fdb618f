"""Orders the conditions of a node from cheapest to most expensive. Conditions of equal cost keep their order.

    WHERE cents(val) > 10 AND kind = 'num'   ->   WHERE kind = 'num' AND cents(val) > 10

The costs are PostgreSQL's, not those of `plan.costs`, because applications rely on PostgreSQL's order: here, `cents`
might fail on rows of another kind. Row security policies are a separate node, so no condition is moved ahead of them.

Source: PostgreSQL 15, order_qual_clauses (createplan.c) and cost_qual_eval_walker (costsize.c).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.ctid_order import compares_rows
from shardforge.sql.bind.tree.sqljson import JsonQuery
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse
from shardforge.sql.plan.logical import Relation, with_inputs
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array

_PARSING_COST: Final = 100.0
"""The cost of the text search parsing functions. An operator costs 1."""
_UNKNOWN_ELEMENTS: Final = 10
_HASHED_MIN: Final = 9
"""PostgreSQL hashes a list of at least this many constants. A lookup then costs as much as two operators."""


def cheap_conditions_first(relation: Relation, catalog: CatalogSnapshot) -> Relation:
    """Sort the conditions of every filter and join by cost."""
    relation = with_inputs(relation, lambda inner: cheap_conditions_first(inner, catalog))
    conditions = walk.conjuncts(relation.condition) if isinstance(relation, tree.Filter | tree.Join) else []
    if len(conditions) < 2:
        return relation
    conditions.sort(key=lambda condition: evaluation_cost(condition, catalog))
    if any(map(compares_rows, conditions)) and not walk.is_volatile(conditions):
        conditions.sort(key=compares_rows)  # ctid comparisons can fail, so run them last, on duplicates only
    return replace(relation, condition=walk.conjunction(conditions))


def evaluation_cost(condition: tree.Expression | tree.Query, catalog: CatalogSnapshot) -> float:
    """Return the cost per row. Constant subexpressions are free, because PostgreSQL folds them during planning."""
    cost = 0.0
    constants: set[int] = set()
    for node in each(list(walk.nodes(condition))[::-1]):  # arguments come before their calls
        match node:
            case tree.Const() | tree.Param():
                constants.add(id(node))
            case tree.Call(volatile="i", args=args) if constants.issuperset(map(id, args)):
                constants.add(id(node))
            case (
                tree.IoCast(arg=arg) | tree.LengthCoercion(arg=arg) | tree.Relabel(arg=arg) | tree.CollationKey(arg=arg)
            ) if id(arg) in constants:
                constants.add(id(node))
            case _:
                cost += _own_cost(node, catalog)
    return cost


def _own_cost(node: Any, catalog: CatalogSnapshot) -> float:
    """The cost of a node without that of its arguments."""
    match node:
        case tree.Call(proc=proc):
            known = catalog.routines.get(proc)
            if known is not None:
                return _routine_cost(known.routine, catalog)
            return _PARSING_COST if node.type in (oids.TSVECTOR, oids.TSQUERY) else 1.0
        case tree.ScalarArrayOp(array=array):
            match array:
                case tree.Const(value=Array(elements=elements)) | tree.ArrayExpr(elements=elements):
                    return 2.0 if len(elements) >= _HASHED_MIN else len(elements) / 2
                case tree.Param(expected=length) if 0 < length < _HASHED_MIN:
                    return length / 2
            return 2.0 if isinstance(array, tree.Param) else _UNKNOWN_ELEMENTS / 2
        case tree.IoCast():
            return 2.0
        case tree.RowCompare(left=left):
            return len(left)
        case (
            tree.DistinctTest()
            | tree.CollatedCall()
            | tree.NullIf()
            | tree.MinMax()
            | tree.LengthCoercion()
            | tree.DomainCast()
            | JsonQuery()
        ):
            return 1.0
    return 0.0


def _routine_cost(routine: Routine, catalog: CatalogSnapshot) -> float:
    """Return the declared cost, or the approximate cost of the body if PostgreSQL would inline it."""
    parts = list(_parse_nodes(_only_expression(routine)))
    if not parts or any(kind == "SubLink" for kind, _ in parts):
        return routine.cost
    cost = float(sum(kind in ("A_Expr", "TypeCast") for kind, _ in parts))
    for name in (fields["funcname"][-1]["String"]["sval"] for kind, fields in parts if kind == "FuncCall"):
        cost += max((known.routine.cost for known in catalog.routines.named(name)), default=1.0)
    return cost


def _only_expression(routine: Routine) -> Any:
    """Return the parse tree of a SQL function whose body is a single expression, or None for any other body."""
    if routine.language != "sql" or routine.security_definer or routine.settings:
        return None
    try:
        statements = [statement.node for statement in parse(routine.source)]
    except QueryError:  # created without check_function_bodies, so the call will report the error
        return None
    match statements:
        case [{"SelectStmt": query}] if query.keys() <= {"targetList", "limitOption", "op"}:
            return query.get("targetList")
    return None


def _parse_nodes(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield every (key, value) pair in a parse tree."""
    if isinstance(value, dict):
        yield from value.items()
        value = list(value.values())
    for item in value if isinstance(value, list) else ():
        yield from _parse_nodes(item)
