"""Converts SQL types and values to Arrow. `arrow_texts` converts in the other direction.

A type that Arrow can represent exactly maps to that Arrow type. Any other is written as text, in PostgreSQL's output
format. A numeric becomes a decimal if its scale is known in advance.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from shardforge.encoding.storedtypes import ENUM_OIDS, element_of
from shardforge.errors import QueryError
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.columnar.layout import NUMERIC_DIGITS_MAX, scale_of
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.registry import format_type, output_function
from shardforge.sql.types.values import Array
from shardforge.storage.rows.rowcolumns import DAYS_TO_2000, MICROS_TO_2000

Writer = Callable[[Sequence[Any]], pa.Array]

SQL_TYPE: Final = b"postgresql"
"""The field metadata key that holds the field's SQL type."""

_EXACT: Final = {
    oids.BOOL: pa.bool_(),
    oids.INT2: pa.int16(),
    oids.INT4: pa.int32(),
    oids.INT8: pa.int64(),
    oids.OID: pa.uint32(),
    oids.FLOAT4: pa.float32(),
    oids.FLOAT8: pa.float64(),
    oids.DATE: pa.date32(),
    oids.TIME: pa.time64("us"),
    oids.TIMESTAMP: pa.timestamp("us"),
    oids.TIMESTAMPTZ: pa.timestamp("us", "UTC"),
    oids.UUID: pa.uuid(),
    oids.JSON: pa.json_(),
    oids.JSONB: pa.json_(),
    oids.BYTEA: pa.binary(),
}
_SHIFTED: Final = {
    oids.DATE: (pa.int32(), DAYS_TO_2000),
    oids.TIMESTAMP: (pa.int64(), MICROS_TO_2000),
    oids.TIMESTAMPTZ: (pa.int64(), MICROS_TO_2000),
}
"""Types whose epoch is 2000, whereas Arrow's is 1970."""
_PLAIN_TEXTS: Final = (oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.JSON)


def data_type(type_oid: int, typmod: int = -1, scale: int | None = None) -> pa.DataType:
    """Return the Arrow type for a SQL type. `scale` is the scale of a numeric without a typmod, if known."""
    element = element_of(type_oid)
    if element:
        return pa.list_(data_type(element, typmod))
    if type_oid != oids.NUMERIC:
        return _EXACT.get(type_oid, pa.string())
    digits, scale = ((typmod - 4) >> 16, scale_of(typmod)) if typmod >= 0 else (NUMERIC_DIGITS_MAX, scale)
    if scale is None or not 0 <= scale <= digits <= NUMERIC_DIGITS_MAX:
        return pa.string()
    return pa.decimal128(digits, scale)


def schema_of(columns: Sequence[OutputColumn], scales: Sequence[int | None]) -> pa.Schema:
    """Return the Arrow schema of a result."""
    return pa.schema(
        [
            pa.field(
                column.name,
                data_type(column.type, column.typmod, scale),
                metadata=None if column.type in ENUM_OIDS else {SQL_TYPE: format_type(column.type, column.typmod)},
            )
            for column, scale in zip(columns, scales, strict=True)
        ]
    )


def writer(field: pa.Field, type_oid: int, settings: TypeSettings) -> Writer:
    """Return a function that converts column values to an array. It raises 22003 if Arrow cannot represent one."""
    write = _writer(field.type, type_oid, settings)

    def checked(values: Sequence[Any]) -> pa.Array:
        try:
            return write(values)
        except (pa.ArrowException, OverflowError) as error:
            raise QueryError(
                f'column "{field.name}" has a value that cannot be written as Arrow\'s {field.type}',
                "22003",
                detail=str(error),
                hint="Convert the column to text in the query.",
            ) from error

    return checked


def _writer(target: pa.DataType, type_oid: int, settings: TypeSettings) -> Writer:
    if pa.types.is_list(target):
        return _list_writer(target, element_of(type_oid), settings)
    if type_oid in _SHIFTED:
        number, shift = _SHIFTED[type_oid]
        return lambda values: _shifted(pa.array(values, number), shift).cast(target)
    if type_oid == oids.TIME:
        return lambda values: _validated(pa.array(values, target))
    if type_oid == oids.UUID:
        return lambda values: pa.ExtensionArray.from_storage(target, pa.array(values, target.storage_type))
    if pa.types.is_string(target) and type_oid not in _PLAIN_TEXTS:
        return _text_writer(type_oid, settings)
    if type_oid in (oids.JSON, oids.JSONB):
        write = _text_writer(type_oid, settings)
        return lambda values: pa.ExtensionArray.from_storage(target, write(values))
    return lambda values: pa.array(values, target)


def _text_writer(type_oid: int, settings: TypeSettings) -> Writer:
    output = output_function(type_oid, settings)
    return lambda values: pa.array([None if value is None else output(value) for value in values], pa.string())


def _validated(times: pa.Array) -> pa.Array:
    """Validate times explicitly. Arrow does not allow 24:00, but checks that only on request."""
    times.validate(full=True)
    return times


def _shifted(numbers: pa.Array, shift: int) -> pa.Array:
    """Shift days or microseconds to the 1970 epoch. Infinities, stored as the extreme integers, raise an error."""
    minimum = pc.min(numbers).as_py()
    if minimum is not None and minimum < 1 - 2 ** (numbers.type.bit_width - 1):
        raise OverflowError("-infinity")
    return pc.add_checked(numbers, pa.scalar(shift, numbers.type))


def _list_writer(target: pa.DataType, element: int, settings: TypeSettings) -> Writer:
    write = _writer(target.value_type, element, settings)

    def lists(values: Sequence[Array | None]) -> pa.Array:
        ends: list[int] = [0]
        elements: list[Any] = []
        for value in values:
            if value is not None:
                if len(value.dims) > 1:
                    raise OverflowError("an array of several dimensions")
                if value.lower not in ((), (1,)):
                    raise OverflowError("an array whose lower bound is not 1")
                elements += value.elements
            ends.append(len(elements))
        missing = pa.array([value is None for value in values], pa.bool_())
        return pa.ListArray.from_arrays(pa.array(ends, pa.int32()), write(elements), type=target, mask=missing)

    return lists
