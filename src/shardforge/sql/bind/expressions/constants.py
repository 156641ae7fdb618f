"""Parses an untyped literal as a value of the type that its context requires.

Some literals could change their meaning later: enum labels, object names, and dates and times. When SQL is stored in
the catalog, as for a view or a default, its definition records the value of each such literal. Binding the stored text
again uses the recorded value instead of parsing the literal.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.encoding.storedtypes import ENUM_OIDS, element_of, range_of, subtype_of
from shardforge.errors import DatabaseError, QueryError, unsupported
from shardforge.sql.bind.expressions.coercion import (
    REG_TYPES,
    array_type_of,
)
from shardforge.sql.bind.expressions.regtypes import lookup_reg_literal
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import (
    Const,
    Expression,
    IoCast,
    LengthCoercion,
    RowExpr,
)
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.descriptors import Column, RowType, fields_of
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.datetime.relative_literals import DATETIMES, depends_on_now
from shardforge.sql.types.integers import parse_numeric_oid
from shardforge.sql.types.record import check_count, parse_record
from shardforge.sql.types.registry import (
    apply_typmod,
    input_function,
    is_row_type,
    output_function,
)
from shardforge.sql.types.values import Array, Record

_INVALID_SYNTAX: Final = ("22P02", "22007")


def read_literal(shared: Shared, text: str | None, target: int, typmod: int, location: int | None) -> Expression:
    """Parse a literal with the input function of `target`. A composite literal becomes a row of constants."""
    try:
        return _read(shared, text, target, typmod)
    except DatabaseError as error:
        error.position = error.position or shared.position(location)
        raise


def _read(shared: Shared, text: str | None, target: int, typmod: int, *, is_part: bool = False) -> Expression:
    if text is None:
        return Const(None, target)
    row = shared.catalog.row_type(target) if is_row_type(target) and shared.catalog is not None else None
    if row is not None:
        return _row(shared, text, row)
    has_bindings, element = shared.definition.has_bindings, element_of(target)
    if not (has_bindings or shared.env.defines or shared.env.keep_conversions) and depends_on_now(target, text):
        return IoCast(Const(text, oids.TEXT), target)
    if element in REG_TYPES or (has_bindings and element and (is_row_type(element) or _may_change(element))):
        texts = input_function(array_type_of(oids.TEXT), shared.env.settings, -1)(text)
        values = (value_of(_read(shared, one, element, typmod, is_part=True)) for one in texts.elements)
        return Const(Array(values, texts.dims, texts.lower), target)
    if target in REG_TYPES:
        return Const(_object(shared, text, target, is_part=is_part), target)
    if oids.XML in (target, element) and shared.is_stored:  # it was valid under the xmloption at creation
        return Const(input_function(target, STORED_TEXT)(text), target)
    if not (has_bindings and _may_change(target)):
        return Const(input_function(target, shared.env.settings, typmod)(text), target)
    details = (str(typmod),) if typmod >= 0 else ()
    known = shared.definition.recall(Sort.CONSTANT, (text,), (target,), details)
    if known is not None:
        return Const(input_function(target, STORED_TEXT)(known.value), target)
    for known in shared.definition.namesakes(Sort.CONSTANT, (text,)) if target in DATETIMES else ():
        if known.types[0] in DATETIMES:  # ALTER TABLE changed the column to another date/time type
            return Const(input_function(target, shared.env.settings)(known.value), target)
    value = input_function(target, shared.env.settings, typmod)(text)
    shared.definition.record(
        Binding(Sort.CONSTANT, (text,), (target,), details, value=output_function(target, STORED_TEXT)(value))
    )
    return Const(value, target)


def _may_change(target: int) -> bool:
    """Whether a literal of this type can depend on a rename, DateStyle, IntervalStyle or the time zone."""
    inner = range_of(target) or subtype_of(target)
    return _may_change(inner) if inner else target in DATETIMES or target == oids.INTERVAL or target in ENUM_OIDS


def _object(shared: Shared, text: str, target: int, *, is_part: bool) -> int:
    """The oid of a reg* literal.

    Stored queries cannot contain regrole constants: a role creates no dependency, so the name could later refer to
    another role.
    """
    definition = shared.definition
    if target == oids.REGROLE and definition.has_bindings and not (definition.is_fixed or definition.is_expression):
        hint = "Write to_regrole('name') to look the role up at each use."
        raise unsupported("a constant of the type regrole in a view, policy, rule or body", hint=hint)
    known = definition.recall(Sort.CONSTANT, (text,), (target,))
    if known is not None and (definition.is_expression or parse_numeric_oid(text) is None):  # see `references`
        return known.oid
    with shared.within({}):  # keep a signature's type names out of the definition
        oid = lookup_reg_literal(shared, target, text)
    is_part = is_part or target == oids.REGROLE
    definition.record_object(Binding(Sort.CONSTANT, (text,), (target,), oid=oid), is_part=is_part)
    return oid


def _row(shared: Shared, text: str, row: RowType) -> Expression:
    """Parse a composite literal field by field, so that a definition records each enum label or object name in it."""
    fields, count = parse_record(text), len(shared.definition.columns(row))
    fields = [] if fields == [None] and not count else fields
    check_count(text, len(fields), count)
    args = []
    for offset, (column, field) in enumerate(by_column(shared, row, fields)):
        try:
            args.append(_field(shared, field, column))
        except QueryError as error:
            if field is None or not shared.definition.is_fixed or error.sqlstate not in _INVALID_SYNTAX:
                raise
            # The value is invalid for the column's new type. Use NULL, as if the column were dropped and re-added.
            args.append(_field(shared, None, column))
            shared.lost_fields[shared.definition, row.type_oid, offset] = field
    return RowExpr(tuple(args), tuple(column.name for column in fields_of(row)), row.type_oid)


def _field(shared: Shared, text: str | None, column: Column) -> Expression:
    parsed = _read(shared, text, column.type_oid, column.typmod, is_part=True)
    if isinstance(parsed, Const):
        try:
            value = apply_typmod(column.type_oid, column.typmod, parsed.value, False)
        except QueryError:
            if not shared.definition.is_fixed:
                raise
            return parsed  # the column was narrowed; PostgreSQL keeps the value too
        return Const(value, column.type_oid, column.typmod)
    if isinstance(parsed, IoCast) and column.typmod >= 0:
        return LengthCoercion(parsed, column.type_oid, column.typmod, False)
    return parsed


def by_column[T](shared: Shared, row: RowType, values: Sequence[T]) -> list[tuple[Column, T | None]]:
    """Pair each current column of `row` with its value. `values` is in the column order that the text was written for.

    A column that was added later gets None.
    """
    pairs = zip(shared.definition.columns(row), values, strict=False)
    given = {column.id: value for (_, column), value in pairs if column is not None}
    return [(column, given.get(column.id)) for column in fields_of(row)]


def value_of(literal: Expression) -> Any:
    """The constant value of a literal in a definition."""
    if isinstance(literal, RowExpr):
        return Record(map(value_of, literal.args), tuple(arg.type for arg in literal.args), literal.names)
    assert isinstance(literal, Const), "a definition reads its literals at once"
    return literal.value
