"""Converts the Arrow batches that DuckDB returns to PostgreSQL's values.

It restores the scale of numerics and the blank padding of char(n), and shifts dates to PostgreSQL's epoch. A numeric
quotient, such as an average, arrives as a dividend and a divisor, and is divided here with PostgreSQL's rounding. An
`Answer` describes which of DuckDB's columns make up one result column.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from shardforge.encoding.storedtypes import element_of, kind_of
from shardforge.sql.columnar.translate import Answer, Part
from shardforge.sql.columnar.values import Kind
from shardforge.sql.functions.numbers.numeric import numeric_div
from shardforge.sql.functions.numbers.numeric_math import variance_of
from shardforge.sql.types import oids
from shardforge.sql.types.numeric import EXACT
from shardforge.sql.types.values import Array

if TYPE_CHECKING:
    import pyarrow as pa

Row = tuple[Any, ...]
Writer = Callable[[Sequence[Any]], "pa.Array"]


def columns_of(
    batch: pa.RecordBatch, result_columns: Sequence[Answer], schema: pa.Schema, writers: Sequence[Writer]
) -> pa.RecordBatch:
    """Convert a result batch to `schema`. `writers` handle the columns that must first become PostgreSQL values."""
    import pyarrow as pa

    arrays = []
    for result_column, field, write in zip(result_columns, schema, writers, strict=True):
        stored = _cast_directly(batch.column(result_column.number.at), result_column, field.type)
        arrays.append(write(list(_column(batch, result_column))) if stored is None else stored)
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _cast_directly(values: pa.Array, result_column: Answer, target: pa.DataType) -> pa.Array | None:
    """Cast DuckDB's column directly to `target`. Returns None if its values need more than a cast."""
    import pyarrow as pa

    type_oid = result_column.column.type
    if type_oid == oids.UUID:
        return pa.ExtensionArray.from_storage(target, values.cast(target.storage_type))
    if type_oid == oids.TIMESTAMPTZ:
        return values.cast(pa.int64()).cast(target)
    if type_oid == oids.NUMERIC and (result_column.divisor is not None or not pa.types.is_decimal(target)):
        return None
    if type_oid == oids.BPCHAR or kind_of(type_oid) == "enum" or element_of(type_oid):
        return None
    return values.cast(target)


def rows_of(batch: pa.RecordBatch, result_columns: Sequence[Answer]) -> list[Row]:
    """Convert a result batch to rows."""
    if not result_columns:
        return [()] * batch.num_rows
    return list(zip(*(_column(batch, result_column) for result_column in result_columns), strict=True))


def _column(batch: pa.RecordBatch, answer: Answer) -> Iterable[Any]:
    type_oid = answer.column.type
    if type_oid == oids.NUMERIC:
        numbers = _numerics(batch, answer.number)
        return numbers if answer.divisor is None else _quotients(numbers, _numerics(batch, answer.divisor), answer.kind)
    values = batch.column(answer.number.at)
    if element_of(type_oid):
        return _arrays(values, element_of(type_oid), answer.number.scale)
    return _plain(values, type_oid, answer.column.typmod)


def _plain(values: pa.Array, type_oid: int, typmod: int = -1) -> Iterable[Any]:
    import pyarrow as pa

    from shardforge.storage.rows.rowcolumns import DAYS_TO_2000, MICROS_TO_2000

    if type_oid == oids.DATE:
        return _shifted(values.cast(pa.int32()).to_pylist(), DAYS_TO_2000)
    if type_oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ):
        return _shifted(values.cast(pa.int64()).to_pylist(), MICROS_TO_2000)
    if type_oid == oids.BPCHAR and typmod >= 0:
        width = typmod - 4
        return [None if value is None else value.ljust(width) for value in values.to_pylist()]
    found: list[Any] = values.to_pylist()
    return found


def _arrays(values: pa.ListArray, element: int, scale: int) -> Iterable[Array | None]:
    """Convert Arrow lists to SQL arrays."""
    inner = values.flatten()
    if element == oids.NUMERIC:
        scaled = _scaler(scale)
        elements = iter([None if number is None else scaled(Decimal(number)) for number in inner.to_pylist()])
    else:
        elements = iter(_plain(inner, element))
    lengths = values.value_lengths().to_pylist()
    return [None if length is None else Array(islice(elements, length)) for length in lengths]


def _shifted(values: Iterable[int | None], by: int) -> list[int | None]:
    return [None if value is None else value - by for value in values]


def _numerics(batch: pa.RecordBatch, part: Part) -> list[Decimal | None]:
    numbers = batch.column(part.at).to_pylist()
    if part.scale_at < 0:
        scaled = _scaler(part.scale)
        return [None if number is None else scaled(Decimal(number)) for number in numbers]
    scales = batch.column(part.scale_at).to_pylist()
    return [None if n is None else _scaler(scale)(Decimal(n)) for n, scale in zip(numbers, scales, strict=True)]


def _quotients(
    dividends: Iterable[Decimal | None], divisors: Iterable[Decimal | None], kind: Kind
) -> list[Decimal | None]:
    divided: Callable[[Decimal, Decimal], Decimal] = numeric_div
    if kind in ("variance", "deviation"):
        divided = partial(variance_of, root=kind == "deviation")
    return [None if a is None or b is None else divided(a, b) for a, b in zip(dividends, divisors, strict=True)]


def _scaler(scale: int) -> Callable[[Decimal], Decimal]:
    """Return a function that sets a number's scale. It only adds or removes trailing zeros, so nothing is lost."""
    unit = Decimal(1).scaleb(-scale)
    return lambda value: value.quantize(unit, context=EXACT)
