"""Compiles the checks that apply when a value is cast to a domain or a composite type.

Source: PostgreSQL 15, src/backend/utils/adt/domains.c, ExecEvalConstraintCheck (execExprInterp.c).
"""

from __future__ import annotations

from typing import Any

from shardforge.encoding.storedtypes import kind_of
from shardforge.errors import QueryError
from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles


@compiles(tree.DomainCast)
def _domain_cast(expression: tree.DomainCast, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    checks = [(name, compile_expression(condition, {})) for name, condition in expression.checks]
    not_null = expression.not_null

    def cast(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        if value is None and not_null:
            raise QueryError(
                f"domain {expression.shown} does not allow null values",
                "23502",
                schema=expression.schema,
                datatype=expression.name,
            )
        value_row = (value,)
        for name, check in checks:
            if check(value_row, ctx) is False:
                raise QueryError(
                    f'value for domain {expression.shown} violates check constraint "{name}"',
                    "23514",
                    schema=expression.schema,
                    datatype=expression.name,
                    constraint=name,
                )
        return value

    return cast


@compiles(tree.FieldChecks)
def _field_checks(expression: tree.FieldChecks, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    checks = [compile_expression(check, {}) for check in expression.checks]
    fields = expression.fields

    def checked(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        if value is not None:
            if value.types != fields and not _fits(value, fields):
                raise QueryError(
                    "a composite value does not have the fields of its type",
                    "42804",
                    detail="The type was altered after the value was created.",
                )
            for check in checks:
                check((value,), ctx)
        return value

    return checked


def _fits(value: Any, fields: tuple[int, ...]) -> bool:
    """Whether each field is NULL or has the same storage representation as the expected type."""
    return len(value) == len(fields) and all(
        item is None or (kind_of(actual) or actual) == (kind_of(expected) or expected)
        for item, actual, expected in zip(value, value.types, fields, strict=True)
    )
