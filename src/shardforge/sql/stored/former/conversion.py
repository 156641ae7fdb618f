"""Converts an expression in the legacy format to one with bindings.

The legacy format of release 0.6.0 writes oids into the SQL text. The current format has names in the text, and bindings
that record the object of each name. `converted` restores the names, binds the text to record the bindings, and checks
that both forms bind to the same tree.
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.equality import same
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.expressions.former import ROUTINE, visible_names, visible_row
from shardforge.sql.parse import parse_expression
from shardforge.sql.stored.expressions import NewExpression, bind_at


def converted(env: BindEnvironment, place: ExpressionContext, text: str) -> str:
    """The equivalent expression with bindings. Raises: binding errors, and 0A000 if the two bind to different trees."""
    catalog, before = env.catalog, bind_at(place, text, env)
    # Bind functions by oid and name them afterwards, because a newer function of the same name may match the call too.
    named = visible_names(text if place.table is None else visible_row(text, place.table), catalog, (), routines=False)
    new = NewExpression(parse_expression(named), place, is_spelled=True)
    bound = bind_at(place, new.node, env)
    labels: dict[tuple[str, ...], tuple[str, ...]] = {}
    for name in new.definition.bindings().names:
        known = catalog.routines.get(name.oid) if ROUTINE.fullmatch(".".join(name.written)) else None
        if known is not None and (schema := catalog.schema_by_id(known.routine.schema_id)) is not None:
            labels[name.written] = schema.name, known.routine.name
    if new.definition.bindings().rows:  # constant folding may have removed a row whose fields the text needs
        bound = bind_at(place, new.node, replace(env, keep_conversions=True))
    stored = new.stored(catalog, bound, labels)
    if not same(before, bind_at(place, stored, env)):
        raise QueryError("the expression cannot be converted without a change of its meaning", "0A000")
    return stored
