"""Converts values between types as PL/pgSQL assignment does: by an assignment cast, or else through text.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (exec_cast_value, convert_value_to_string).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.expressions.casts import ASSIGNMENT, coerce_to_target, coerce_typmod
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.expressions.user_casts import cast_in_catalog
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import Expression, IoCast, Param
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.types import oids
from shardforge.sql.types.record import composite_fields
from shardforge.sql.types.registry import is_row_type, output_function
from shardforge.sql.types.values import Record


class ParameterContext:
    """The evaluation context of an expression over parameters."""

    __slots__ = ("eval", "outer", "params")

    def __init__(self, evaluation: EvalContext, params: Sequence[Any]) -> None:
        self.eval = evaluation
        self.params = params
        self.outer: dict[Any, Any] = {}


def cast(scope: Scope, expression: Expression, target: int, typmod: int) -> Expression:
    """Cast `expression` for assignment to a variable of type `target`."""
    coerced = coerce_to_target(scope, expression, target, typmod, ASSIGNMENT)
    return coerce_typmod(IoCast(expression, target), typmod, ASSIGNMENT, scope) if coerced is None else coerced


@lru_cache(maxsize=1024)
def _function(source: int, target: int, typmod: int) -> Function:
    source = oids.TEXT if source == oids.UNKNOWN else source
    catalog: Any = None
    scope = Scope(Shared(BindEnvironment(catalog=catalog, search_path=())))
    return compile_expression(cast(scope, Param(0, source), target, typmod), {})


def _user_function(source: int, target: int, typmod: int, context: EvalContext) -> Function | None:
    """Compile a conversion that needs a user-defined cast, or return None. Raises: 42501 without EXECUTE on the cast.

    It is not cached, because it depends on the catalog and on the user.
    """
    catalog = context.catalog.snapshot
    if not catalog.routines.casts:
        return None
    elements = element_of(source), element_of(target)
    if not (cast_in_catalog(catalog, (source, target), ASSIGNMENT) or cast_in_catalog(catalog, elements, ASSIGNMENT)):
        return None
    environment = BindEnvironment(catalog, ())
    bound = cast(Scope(Shared(environment)), Param(0, source), target, typmod)
    if (access := context.catalog.access) is not None:
        access.check(environment.needs.listed())
    return compile_expression(bound, {})


def converted(value: Any, source: int, target: int, typmod: int, context: EvalContext) -> Any:
    """Convert a value from type `source` to `target`. Raises any error of the cast."""
    if value is None or (source == target and typmod < 0) or target == oids.RECORD:
        return value
    if source != target and (own := _user_function(source, target, typmod, context)) is not None:
        return own((), ParameterContext(context, (value,)))
    if isinstance(value, Record) and is_row_type(target):
        return value if source == target else as_row(value, composite_fields(context.settings, target), context)
    return _function(source, target, typmod)((), ParameterContext(context, (value,)))


def as_row(value: Record | None, fields: Sequence[tuple[str, int, int]], context: EvalContext) -> Record:
    """Convert to a row with these fields, matched by position. Missing fields are NULL."""
    given: Sequence[Any] = () if value is None else value
    types = () if value is None else value.types
    values = [
        converted(given[position], types[position], type_oid, typmod, context) if position < len(given) else None
        for position, (_, type_oid, typmod) in enumerate(fields)
    ]
    return Record(values, tuple(field[1] for field in fields), tuple(field[0] for field in fields))


def shown(value: Any, type_oid: int, context: EvalContext) -> str:
    """A value's text output. NULL is `<NULL>`, as in RAISE."""
    if value is None:
        return "<NULL>"
    return value if type_oid == oids.TEXT else output_function(type_oid, context.settings)(value)
