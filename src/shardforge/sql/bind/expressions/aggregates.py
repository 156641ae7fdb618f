"""Binds aggregate calls and GROUPING.

An aggregate is computed by the query level that its arguments belong to. The call is stored in that level's `Scope`,
and the enclosing expression gets a reference to its result column.

A user-defined aggregate is bound in two steps. The aggregation only collects the arguments of all rows (`collected`),
and an ordinary call above it then runs the transition function over them (`folded`).

Source: PostgreSQL 15, src/backend/parser/parse_agg.c (transformAggregateCall, check_agg_arguments).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from shardforge.sql import pgdata
from shardforge.sql.bind.dispatch import bind, binds, location_of
from shardforge.sql.bind.equality import same
from shardforge.sql.bind.expressions.calls import Arguments, complete_arguments, find_function
from shardforge.sql.bind.expressions.casts import (
    bind_condition,
    choose_common_type,
    coerce_to_common,
    resolve_unknown,
)
from shardforge.sql.bind.expressions.declared_domains import with_polymorphic_domain
from shardforge.sql.bind.expressions.resolution import FunctionCandidate
from shardforge.sql.bind.placement import CLAUSES, check_aggregate
from shardforge.sql.bind.query.sorting import require_equality, require_order, sort_key
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import AggregateCall, Call, Collated, ColumnRef, Const, Expression, SortKey
from shardforge.sql.bind.walk import has_set, nodes, references
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.functions.aggregates.plain import COLLECTED
from shardforge.sql.types import oids


def bind_aggregate(
    scope: Scope, node: Node, found: FunctionCandidate, arguments: Arguments, location: int
) -> Expression:
    """Bind an aggregate call without OVER."""
    row = found.row
    call = make_aggregate(scope, node, found, arguments, location)
    if row.oid < FIRST_USER_OID:
        return _place(scope, call, location)
    return folded(scope, found, call.args, _place(scope, collected(call), location), call.type)


def collected(call: AggregateCall) -> AggregateCall:
    """The call that collects the arguments of all rows, as input for a user-defined aggregate."""
    return replace(call, name=COLLECTED, type=oids.INTERNAL)


def folded(scope: Scope, found: FunctionCandidate, args: Sequence[Expression], rows: Expression, result: int) -> Call:
    """Build the call that evaluates a user-defined aggregate over its collected `rows`.

    The aggregate's functions can block, so this call runs after the aggregation.
    """
    row = found.row
    types = Const(tuple(arg.type for arg in args), oids.INTERNAL)
    effects = scope.shared.effects_of(row.oid)
    call = Call(row.oid, tuple(args), result, volatile="s", strict=False, name=row.proname, effects=effects)
    return replace(with_polymorphic_domain(scope, call), args=(rows, types))


def make_aggregate(
    scope: Scope, node: Node, found: FunctionCandidate, arguments: Arguments, location: int
) -> AggregateCall:
    """Build the call node, for use as an ordinary aggregate or as a window function."""
    row = found.row
    name = row.proname
    kind = "n" if row.oid >= FIRST_USER_OID else pgdata.aggregates()[row.oid].aggkind
    if kind != "n":
        raise scope.shared.error(f"WITHIN GROUP is required for ordered-set aggregate {name}", "42809", location)
    star = bool(node.get("agg_star"))
    if not arguments.values and not star:
        raise scope.shared.error(
            f"{name}(*) must be used to call a parameterless aggregate function", "42809", location
        )
    args, result = complete_arguments(scope, found, arguments, location)
    order = tuple(bind_order(scope, node.get("agg_order", []), args, arguments))
    distinct = bool(node.get("agg_distinct"))
    if distinct:
        _check_distinct(scope, args, order, [item["SortBy"] for item in node.get("agg_order", [])], location)
    return AggregateCall(row.oid, name, args, result, distinct, order, bind_filter(scope, node), star)


def bind_order(scope: Scope, items: list[Node], args: Iterable[Expression], arguments: Arguments) -> Iterable[SortKey]:
    """Bind ORDER BY inside an aggregate call. Its items are expressions, never column numbers."""
    coerced_args = dict(zip(map(id, arguments.values), args, strict=False))
    for item in items:
        sort = item["SortBy"]
        location = location_of(sort["node"])
        bound = bind(scope, sort["node"])
        # If the sort key is also an argument, order by the coerced argument, as PostgreSQL does.
        argument = next((v for v in arguments.values if same(v, bound)), None)
        if argument is not None and id(argument) in coerced_args:
            bound = coerced_args[id(argument)]
        bound = resolve_unknown(scope, bound, location)
        yield sort_key(scope, bound, sort, location)


def _check_distinct(
    scope: Scope,
    args: tuple[Expression, ...],
    order: tuple[SortKey, ...],
    sorts: list[Node],
    location: int,
) -> None:
    for key, sort in zip(order, sorts, strict=True):
        by_bytes = key.expression.arg if isinstance(key.expression, Collated) and "useOp" in sort else None
        if key.expression not in args and by_bytes not in args:
            raise scope.shared.error(
                "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list",
                "42P10",
                location_of(sort["node"]),
            )
    for arg in args:
        require_equality(scope, arg.type, location)
        require_order(scope, arg.type, location)


def bind_filter(scope: Scope, node: Node) -> Expression | None:
    """Bind a call's FILTER (WHERE ...) condition. Returns None if it has no FILTER."""
    condition = node.get("agg_filter")
    return None if condition is None else bind_condition(scope, condition, "filter", "FILTER")


def _place(scope: Scope, call: AggregateCall, location: int) -> Expression:
    """Register the call with its query level, and return a reference to its result."""
    level = _level_of(scope, call, location)
    check_aggregate(level, location)
    for part in nodes(call):
        if isinstance(part, ColumnRef) and part.column in level.aggregates:
            inner = scope.shared.location_of(part)
            raise scope.shared.error("aggregate function calls cannot be nested", "42803", inner)
    _check_contents(scope, level, call, location)
    column = next((own for own, other in level.aggregates.items() if same(other, call) and not _volatile(call)), None)
    if column is None:
        column = scope.shared.new_column()
        level.aggregates[column] = call
    scope.leave(level, column)
    return scope.shared.reference(column, call.type, call.typmod, location)


def _level_of(scope: Scope, call: AggregateCall, location: int) -> Scope:
    """The query level that computes a call. Direct arguments do not determine it. Raises: 42803."""
    if not call.direct_args:
        return owning_level(scope, call)
    level = owning_level(scope, replace(call, direct_args=()))
    if references(call.direct_args) and owning_level(scope, call.direct_args).depth > level.depth:
        message = "outer-level aggregate cannot contain a lower-level variable in its direct arguments"
        raise scope.shared.error(message, "42803", location)
    return level


def _check_contents(scope: Scope, level: Scope, call: AggregateCall, location: int) -> None:
    windows = level.window_columns()
    for part in nodes(call):
        if isinstance(part, ColumnRef) and part.column in windows:
            raise scope.shared.error(
                "aggregate function calls cannot contain window function calls",
                "42803",
                scope.shared.location_of(part),
            )
    if has_set(call.args):
        raise scope.shared.error(
            "aggregate function calls cannot contain set-returning function calls",
            "0A000",
            location,
            hint="You might be able to move the set-returning function into a LATERAL FROM item.",
        )


def _volatile(call: AggregateCall) -> bool:
    return any(isinstance(n, Call) and n.volatile == "v" for n in nodes(call))


def owning_level(scope: Scope, value: Any) -> Scope:
    """The innermost level that owns a referenced column, or `scope` if no column is referenced."""
    used = {n.column for n in nodes(value) if isinstance(n, ColumnRef)}
    if used:
        for level in scope.levels():
            if used & level.own.keys() or used & level.aggregates.keys():
                return level
    return scope


# ---------------------------------------------------------------- ordered sets


def bind_ordered_set(scope: Scope, node: Node, name: list[str], location: int) -> Expression:
    """Bind an ordered-set aggregate, such as percentile_cont(...) WITHIN GROUP (ORDER BY ...)."""
    if "over" in node:
        raise scope.shared.error(f"OVER is not supported for ordered-set aggregate {name[-1]}", "0A000", location)
    if node.get("agg_distinct"):
        raise scope.shared.error("cannot use DISTINCT with WITHIN GROUP", "42601", location)
    direct_nodes = node.get("args", [])
    sorts = [item["SortBy"] for item in node.get("agg_order", [])]
    values = [bind(scope, item) for item in (*direct_nodes, *(sort["node"] for sort in sorts))]
    locations = [location_of(item) for item in (*direct_nodes, *(sort["node"] for sort in sorts))]
    arguments = Arguments(values, locations)
    found = find_function(scope, name, arguments.types, arguments, location)
    shown = ".".join(name)
    if found.row.prokind != "a":
        raise scope.shared.error(f"WITHIN GROUP specified, but {shown} is not an aggregate function", "42809", location)
    row = pgdata.aggregates().get(found.row.oid)
    if row is None or row.aggkind == "n":
        raise scope.shared.error(
            f"{shown} is not an ordered-set aggregate, so it cannot have WITHIN GROUP",
            "42809",
            location,
        )
    count = len(direct_nodes)
    if row.aggkind == "h":
        args = _hypothetical(scope, shown, arguments, count, location)
        result = found.row.prorettype
    else:
        if row.aggnumdirectargs != count:
            raise scope.shared.error(
                f"function {shown} does not exist",
                "42883",
                location,
                hint=f"There is an ordered-set aggregate {shown}, but it requires "
                f"{row.aggnumdirectargs} direct arguments, not {count}.",
            )
        args, result = complete_arguments(scope, found, arguments, location)
    keys = tuple(
        sort_key(scope, resolve_unknown(scope, arg, at), sort, at)
        for arg, sort, at in zip(args[count:], sorts, locations[count:], strict=True)
    )
    call = AggregateCall(
        found.row.oid,
        found.row.proname,
        tuple(key.expression for key in keys),
        result,
        False,
        keys,
        bind_filter(scope, node),
        False,
        args[:count],
    )
    return _place(scope, call, location)


def _hypothetical(scope: Scope, name: str, arguments: Arguments, count: int, location: int) -> tuple[Expression, ...]:
    """Coerce each direct argument and its sort key to a common type."""
    values = arguments.values
    if len(values) != 2 * count:
        raise scope.shared.error(
            f"function {name} does not exist",
            "42883",
            location,
            hint=f"To use the hypothetical-set aggregate {name}, the number of hypothetical direct arguments "
            f"(here {count}) must match the number of ordering columns (here {len(values) - count}).",
        )
    coerced = list(values)
    for i in range(count):
        direct, key = values[i], values[count + i]
        locations = [arguments.locations[count + i], arguments.locations[i]]
        target = choose_common_type(scope, [key, direct], "WITHIN GROUP", locations)
        coerced[i] = coerce_to_common(scope, direct, target, "WITHIN GROUP", locations[1])
        coerced[count + i] = coerce_to_common(scope, key, target, "WITHIN GROUP", locations[0])
    return tuple(coerced)


# ---------------------------------------------------------------- GROUPING


@binds("GroupingFunc")
def _bind_grouping(scope: Scope, node: Node) -> Expression:
    location = node.get("location", 0)
    args = tuple(bind(scope, item) for item in node["args"])
    if len(args) > 31:
        raise scope.shared.error("GROUPING must have fewer than 32 arguments", "54023", location)
    home = owning_level(scope, args)
    if home.clause not in ("select", "order", "having", "distinct_on", "window"):
        raise scope.shared.error(
            f"grouping operations are not allowed in {CLAUSES.get(home.clause, home.clause)}",
            "42803",
            location,
        )
    column = scope.shared.new_column()
    home.grouping[column] = args
    scope.leave(home, column)
    return scope.shared.reference(column, oids.INT4, -1, location)
