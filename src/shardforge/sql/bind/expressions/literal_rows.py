"""Converts a long IN list (`parse.literal_rows`) into one constant array, without an expression per member.

In unusual cases, such as a literal that is invalid for its type or a type that has no array type, `member_array`
returns None. The caller then binds the literals one by one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial, reduce
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.casts import IMPLICIT
from shardforge.sql.bind.expressions.coercion import REG_TYPES, Pathway, array_type_of, common_type, pathway
from shardforge.sql.bind.expressions.user_casts import considered_casts
from shardforge.sql.bind.scope import Scope
from shardforge.sql.bind.tree import Const
from shardforge.sql.functions.registry import implementation
from shardforge.sql.parse.literal_rows import Members, Number, Value
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.relative_literals import depends_on_now
from shardforge.sql.types.registry import input_function, is_row_type
from shardforge.sql.types.values import Array

_BATCH_SIZE: Final = 1000
_INT4_MAX, _INT8_MAX = 2**31 - 1, 2**63 - 1

type Conversion = Callable[[Any], Any]


class _NotPlainError(Exception):
    """A literal must be bound individually."""


def member_array(scope: Scope, left: int, members: Members) -> Const | None:
    """The members of an IN list as an array of their common type with the left operand's type, `left`."""
    values = members.values
    types = _types(values)
    common = common_type([left, *types.values()], considered_casts(scope.shared))
    if not isinstance(common, int) or common == oids.RECORD:
        return None
    return _array(scope, values, types, common)


def _types(values: Sequence[Value]) -> dict[type, int]:
    """Map the Python type of each value to its SQL type, in order of first occurrence."""
    found = dict.fromkeys(map(type, values), oids.UNKNOWN)
    if Number in found:
        found[Number] = oids.NUMERIC
    if bool in found:
        found[bool] = oids.BOOL
    if int in found:
        integers = values if len(found) == 1 else [value for value in values if type(value) is int]
        low, high = min(integers), max(integers)  # type: ignore[type-var]  # integers all
        assert isinstance(low, int), "of integers"
        assert isinstance(high, int), "of integers"
        magnitude = max(high, -1 - low)
        found[int] = oids.INT4 if magnitude <= _INT4_MAX else oids.INT8 if magnitude <= _INT8_MAX else oids.NUMERIC
    return found


def _array(scope: Scope, values: Sequence[Value], types: dict[type, int], target: int) -> Const | None:
    array_type = array_type_of(target)
    if not array_type or scope.shared.env.keep_conversions:
        return None
    elements: list[Any] = []
    try:
        conversions = {kind: _conversion(scope, given, target) for kind, given in types.items()}
        for start in range(0, len(values), _BATCH_SIZE):
            elements += _converted(values[start : start + _BATCH_SIZE], conversions)
            yield_point()
    except DatabaseError, _NotPlainError:
        return None
    return Const(Array(elements), array_type)


def _converted(values: Sequence[Value], conversions: Mapping[type, Conversion | None]) -> Iterable[Any]:
    if len(conversions) > 1:
        return [
            value if value is None or (convert := conversions[type(value)]) is None else convert(value)
            for value in values
        ]
    (only,) = conversions.values()
    return values if only is None else map(only, values)


def _conversion(scope: Scope, source: int, target: int) -> Conversion | None:
    """The conversion of a literal's value to the target type; None if it needs none. Raises: _NotPlainError."""
    steps: list[Conversion] = []
    settings = scope.shared.env.settings
    if source == oids.UNKNOWN:
        if target in REG_TYPES or is_row_type(target):
            raise _NotPlainError
        if target != oids.TEXT:
            steps.append(partial(_read, target, input_function(target, settings)))
    elif source == oids.NUMERIC:
        read = input_function(oids.NUMERIC, settings)
        steps.append(lambda value: read(str(value)))
    if source not in (oids.UNKNOWN, target):
        steps += _cast_steps(pathway(target, source, IMPLICIT, considered_casts(scope.shared)))
    if len(steps) < 2:
        return steps[0] if steps else None
    return partial(reduce, lambda value, step: step(value), steps)


def _read(target: int, read: Conversion, text: str | None) -> Any:
    """Parse a string literal. NULL is also untyped, so it is handled here."""
    if text is None:
        return None
    if depends_on_now(target, text):
        raise _NotPlainError
    return read(text)


def _cast_steps(cast_path: Pathway) -> list[Conversion]:
    if cast_path.kind == "relabel":
        return []
    row = pgdata.proc_by_oid(cast_path.function) if cast_path.kind == "function" else None
    found = None if row is None or row.provolatile != "i" or row.pronargs != 1 else implementation(row)
    if found is None or found.needs_context:
        raise _NotPlainError
    return [found.call]
