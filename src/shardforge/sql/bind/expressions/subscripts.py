"""Binds subscripts and slices of arrays, and subscripts of jsonb and hstore.

Source: PostgreSQL 15, src/backend/parser/parse_node.c (transformContainerSubscripts), arraysubs.c, jsonbsubs.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.bind.dispatch import bind, location_of
from shardforge.sql.bind.expressions.casts import (
    ASSIGNMENT,
    EXPLICIT,
    IMPLICIT,
    call_function,
    coerce_to_target,
    coerce_type,
    type_name,
)
from shardforge.sql.bind.expressions.coercion import can_coerce, element_of, part_of
from shardforge.sql.bind.expressions.user_casts import considered_casts
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import Const, Expression, Subscript
from shardforge.sql.types import oids
from shardforge.sql.types.array import MAX_DIMENSIONS, too_many_dimensions

_HSTORE_TEXT: Final = 14306
"""pg_proc's oid of fetchval(hstore, text)."""
_INT4_PLUS, _NAME_TEXT, _SUBSTR, _TEXT_CHAR = 177, 406, 877, 944  # pg_proc oids
_Pair = tuple[Expression | None, Expression | None]


def subscript(scope: Scope, base: Expression, steps: list[Node], location: int | None) -> Expression:
    """Bind the subscripts and slices `steps` applied to `base`, as in `base[i][j:k]`."""
    if base.type == oids.JSONB:
        return Subscript(base, bind_keys(scope, steps), False, oids.JSONB)
    if base.type == oids.HSTORE and len(steps) == 1 and not steps[0].get("is_slice"):
        key = coerce_type(scope, bind(scope, steps[0]["uidx"]), oids.TEXT, -1, IMPLICIT, location)
        return call_function(scope.shared, _HSTORE_TEXT, (base, key), location)
    if base.type == oids.NAME and len(steps) == 1 and not steps[0].get("is_slice"):
        return _name_subscript(scope, base, steps, location)
    element = subscripted_type(scope, base.type, location)
    is_slice = any(step.get("is_slice") for step in steps)
    if is_slice and not element_of(base.type):
        raise scope.shared.error("slices of fixed-length arrays not implemented", "0A000", location)
    if len(steps) > MAX_DIMENSIONS:
        raise too_many_dimensions(len(steps))
    pairs = bind_steps(scope, steps)
    result = base.type if is_slice else element
    return Subscript(base, pairs, is_slice, result, base.typmod)


def subscripted_type(scope: Scope, container: int, location: int | None) -> int:
    """The type of an element of `container`. Raises: 42804 if it does not support subscripts."""
    element = part_of(container)
    if not element:
        message = f"cannot subscript type {type_name(scope, container)} because it does not support subscripting"
        raise scope.shared.error(message, "42804", location)
    return element


def _name_subscript(scope: Scope, name: Expression, steps: list[Node], location: int | None) -> Expression:
    """Bind a subscript of a `name` value. Its characters are numbered from 0."""
    [(_, index)] = bind_steps(scope, steps)
    assert index is not None, "a plain subscript"
    shared = scope.shared
    position = call_function(shared, _INT4_PLUS, (index, Const(1, oids.INT4)), location)
    text = call_function(shared, _NAME_TEXT, (name,), location)
    letter = call_function(shared, _SUBSTR, (text, position, Const(1, oids.INT4)), location)
    return call_function(shared, _TEXT_CHAR, (letter,), location)


def bind_steps(scope: Scope, steps: list[Node]) -> tuple[_Pair, ...]:
    """The (lower, upper) integer bounds of each subscript. If any is a slice, a single index `i` means `1:i`."""
    is_slice = any(step.get("is_slice") for step in steps)
    pairs: list[_Pair] = []
    for step in steps:
        lower = _index(scope, step.get("lidx"))
        upper = _index(scope, step.get("uidx"))
        if is_slice and not step.get("is_slice"):
            lower = Const(1, oids.INT4)
        pairs.append((lower, upper))
    return tuple(pairs)


def _index(scope: Scope, node: Node | None) -> Expression | None:
    if node is None:
        return None
    bound = bind(scope, node)
    made = coerce_to_target(scope, bound, oids.INT4, -1, ASSIGNMENT, location_of(node))
    if made is None:
        raise scope.shared.error("array subscript must have type integer", "42804", location_of(node))
    return made


def bind_keys(scope: Scope, steps: list[Node]) -> tuple[_Pair, ...]:
    """The subscripts of a jsonb value, as integers or text."""
    pairs: list[_Pair] = []
    for step in steps:
        node = step["uidx"] if "uidx" in step else step.get("lidx", {})
        location = location_of(node)
        if step.get("is_slice"):
            raise scope.shared.error("jsonb subscript does not support slices", "42804", location)
        bound = bind(scope, node)
        target = oids.TEXT
        if bound.type != oids.UNKNOWN:
            fits = [t for t in (oids.INT4, oids.TEXT) if can_coerce(bound.type, t, considered_casts(scope.shared))]
            if len(fits) != 1:
                raise scope.shared.error(
                    f"subscript type {type_name(scope, bound.type)} is not supported",
                    "42804",
                    location,
                    hint="jsonb subscript must be coercible to either integer or text.",
                )
            target = fits[0]
        pairs.append((None, coerce_type(scope, bound, target, -1, EXPLICIT, location)))
    return tuple(pairs)
