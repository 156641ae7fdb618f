"""Reads Parquet and Arrow files, using the same reader and conversions as COPY."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from shardforge.encoding.storedtypes import element_of
from shardforge.errors import QueryError
from shardforge.importer.choices import FileError, rounding, shown
from shardforge.importer.columns import Column, Target, column_names
from shardforge.losses import Loss
from shardforge.sql.columnar.arrow import SQL_TYPE, data_type
from shardforge.sql.columnar.arrow_texts import TextsOf, sql_type_of, texts_of
from shardforge.sql.columnar.batches import LISTS
from shardforge.sql.columnar.files import FileReader
from shardforge.sql.types import oids
from shardforge.sql.types.registry import all_types, format_type, type_named

_MODIFIER: Final = re.compile(r"\(\d+(,-?\d+)?\)")
_SHORT_NAMES: Final = {
    oids.TIME: "time",
    oids.TIMESTAMP: "timestamp",
    oids.TIMESTAMPTZ: "timestamptz",
}
_IN_MICROSECONDS: Final = (oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL)
_FIRST_USER_OID: Final = 16384


class ArrowSource:
    """A file that declares its column types."""

    def __init__(self, file: Path, file_format: str, targets: Mapping[str, Target]) -> None:
        """`file_format` is "parquet" or "arrow". Raises FileError."""
        self._file, self._form = file, file_format
        with file.open("rb") as source:
            try:
                reader = FileReader(file_format, source)
                self.size, rounded = 0, set()
                for batch in reader.batches():
                    self.size += batch.num_rows
                    rounded |= {
                        field.name for field, array in zip(batch.schema, batch, strict=True) if _has_nanoseconds(array)
                    }
            except QueryError as error:
                raise FileError(f"{file.name}: {error.message}", error.detail) from None
        self.notes: list[str] = []
        self.losses: list[Loss] = []
        if reader.lacks_end:
            what = f"the stream has no end marker, so rows after the first {self.size} may be missing"
            self.losses.append(Loss("truncation", what, "--accept truncation"))
        self.columns: list[Column] = []
        self._conversions: list[TextsOf] = []
        for name, field in zip(column_names(reader.schema.names, targets), reader.schema, strict=True):
            location = f"{file.name}, column {shown(field.name)}"
            oid, type_name = _type_of(field)
            if not oid:
                hint = "Write it as text, such as JSON, or as several columns."
                raise FileError(f"{location}: SQL has no type for Arrow's {field.type}", hint)
            if name in targets and targets[name].oid < _FIRST_USER_OID:
                oid = targets[name].oid
            try:
                self._conversions.append(texts_of(field.type, oid))
            except QueryError as error:
                raise FileError(f"{location}: {error.message}") from None
            is_rounded = field.name in rounded and (element_of(oid) or oid) in _IN_MICROSECONDS
            if is_rounded or field.name in reader.truncated:
                self.losses.append(rounding(f"column {shown(name)}: it has nanoseconds, and SQL keeps microseconds"))
            self.columns.append(Column(name, type_name))

    def rows(self) -> Iterator[Sequence[str | None]]:
        """Yield the rows in COPY's text format. Raises QueryError."""
        with self._file.open("rb") as source:
            for batch in FileReader(self._form, source).batches():
                texts = [convert(array).to_pylist() for convert, array in zip(self._conversions, batch, strict=True)]
                yield from zip(*texts, strict=True)


def _type_of(field: pa.Field) -> tuple[int, str]:
    """Return the SQL type that COPY recorded in the file if it is built-in and compatible, else map the Arrow type."""
    oid = sql_type_of(field.type)
    recorded = (field.metadata or {}).get(SQL_TYPE, b"").decode(errors="replace")
    unmodified = _MODIFIER.sub("", recorded, count=1)
    for known in all_types() if recorded else ():
        if unmodified in (format_type(known.oid), format_type(known.oid, None)) and type_named(known.name) is known:
            numbers = {element_of(one) or one for one in (oid, known.oid)} == {oids.NUMERIC}
            if known.kind != "p" and (numbers or sql_type_of(data_type(known.oid)) == oid):
                return known.oid, _SHORT_NAMES.get(known.oid, recorded) if unmodified == recorded else recorded
    return oid, _SHORT_NAMES.get(oid) or format_type(oid)


def _has_nanoseconds(array: pa.Array) -> bool:
    """Whether any time value has sub-microsecond digits."""
    if isinstance(array.type, pa.BaseExtensionType):
        return _has_nanoseconds(array.storage)
    if isinstance(array.type, LISTS):
        return _has_nanoseconds(array.flatten())
    if pa.types.is_dictionary(array.type):
        return _has_nanoseconds(array.dictionary)
    if pa.types.is_run_end_encoded(array.type):
        return _has_nanoseconds(array.values)
    if array.type == pa.month_day_nano_interval():
        return any(value.nanoseconds % 1000 for value in array.drop_null().to_pylist())
    if getattr(array.type, "unit", "") != "ns":
        return False
    counts = array.cast(pa.int64())
    return bool(pc.any(pc.not_equal(pc.multiply(pc.divide(counts, 1000), 1000), counts)).as_py())
