"""Parses COPY FROM data in text or CSV format into whole columns in stored form. PURE.

pyarrow splits the data into fields. Input that it would parse differently from PostgreSQL is detected before or after
parsing, and raises FallbackError. The caller then parses those lines row by row, and reports the error if there is one.

Numbers, dates, texts and jsonb are converted a column at a time. If a column has a value in an unusual format, and for
all other types, each value goes through the type's input function.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv as csv

from shardforge.errors import DatabaseError
from shardforge.sql.bulk.documents import stored_documents
from shardforge.sql.bulk.escapes import unescaped
from shardforge.sql.bulk.messages import Settings, TextFormat
from shardforge.sql.catalog.descriptors import Column as TableColumn
from shardforge.sql.types import oids
from shardforge.sql.types.numeric import precision_and_scale
from shardforge.sql.types.registry import codec, coercion, input_function
from shardforge.storage.rows.rowblocks import Column, width_of
from shardforge.storage.rows.valuecodec import filler, fixed, variable

_DAYS_TO_2000: Final = 10_957
_MICROS_TO_2000: Final = 946_684_800_000_000
_TINY: Final = 1e-30
"""A float of smaller magnitude may have underflowed its type, so it is accepted only if its text is zero."""
_ZERO: Final = r"^-?0(\.0+)?$"

_INTEGERS: Final = {oids.INT2: pa.int16(), oids.INT4: pa.int32(), oids.INT8: pa.int64()}
_FLOATS: Final = {oids.FLOAT4: pa.float32(), oids.FLOAT8: pa.float64()}
_TIMESTAMP: Final = r"^[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,6})?$"
_WITH_ZONE: Final = _TIMESTAMP[:-1] + r"[+-](0[0-9]|1[0-4])$"
_MICROS_AN_HOUR: Final = 3_600_000_000
_NUMERIC: Final = r"^-?(0|[1-9][0-9]{0,60})(\.[0-9]{1,6})?$"
"""Numerics whose stored form equals their input. With more fractional digits, some are stored with an exponent."""
_NEGATIVE_ZERO: Final = r"^-[0.]+$"
_DECIMAL_DIGITS: Final = 38
_FIRST_DAY: Final = -730_119
"""0001-01-01, in days since 2000. An earlier date would be in year 0, which does not exist."""
_AT_ONCE: Final = {**_INTEGERS, oids.DATE: pa.date32()}
_BLOCK_BYTES: Final = 4 << 20


class FallbackError(Exception):
    """Raised when the bulk path cannot handle some data, so that the caller falls back to the row-by-row reader."""


class TextReader:
    """Parses blocks of complete lines."""

    def __init__(
        self,
        form: TextFormat,
        columns: Sequence[TableColumn],
        settings: Settings,
        enums: Mapping[int, Mapping[str, float]],
    ) -> None:
        """`enums` maps the labels of each enum type to their stored values."""
        self._form = form
        self._columns = columns
        self._settings = settings
        self._enums = enums
        names = [str(column.id) for column in columns]
        self._names = names
        self._is_ascii = False
        """Whether the current block is pure ASCII."""
        self._types = {
            name: _AT_ONCE.get(column.type_oid, pa.string()) for name, column in zip(names, columns, strict=True)
        }
        """The types to which pyarrow converts the columns while parsing.

        Once pyarrow has met a value that it cannot convert correctly, all columns are parsed as strings.
        """

    def read(self, data: bytes) -> tuple[dict[int, Column], int]:
        """Parse a block into columns by column id, and return them with the row count. Raises FallbackError."""
        data, quoted_newlines = self._normalize_lines(data)
        parse = csv.ParseOptions(
            delimiter=self._form.delimiter,
            quote_char=self._form.quote if self._form.csv else False,
            newlines_in_values=quoted_newlines,
            ignore_empty_lines=False,
        )
        table = self._table(data, parse)
        texts = [column.chunk(0) if column.num_chunks else pa.array([], pa.string()) for column in table.itercolumns()]
        self._is_ascii = data.isascii()
        if b"\\" in data and not self._form.csv:
            nulls = sum(column.null_count for column in texts) if self._form.null == "\\N" else 0
            if data.count(b"\\") != nulls:
                if _has_escaped(data, b"\n" + self._form.delimiter.encode()):  # the escaped separator is part of a text
                    raise FallbackError
                texts = [_unescaped(text) for text in texts]
                self._is_ascii = False
        found = {column.id: self._column(column, text) for column, text in zip(self._columns, texts, strict=True)}
        return found, table.num_rows

    def _table(self, data: bytes, parse: csv.ParseOptions) -> pa.Table:
        if data.startswith(codecs.BOM_UTF8):  # pyarrow drops a leading BOM, but it belongs to the first field
            data = codecs.BOM_UTF8 + data
        read = csv.ReadOptions(column_names=self._names, use_threads=False, block_size=max(_BLOCK_BYTES, len(data)))
        texts = dict.fromkeys(self._names, pa.string())
        if _has_hex_prefix(data):  # pyarrow would accept them as integers
            self._types = texts
        for types in (self._types, texts):
            convert = csv.ConvertOptions(
                column_types=types,
                null_values=[self._form.null],
                strings_can_be_null=True,
                quoted_strings_can_be_null=False,
            )
            try:
                return csv.read_csv(pa.py_buffer(data), read, parse, convert).combine_chunks()
            except pa.ArrowInvalid as error:
                if types == texts:
                    raise FallbackError from error
                self._types = texts
        raise AssertionError("texts are read, or refused")

    def _normalize_lines(self, data: bytes) -> tuple[bytes, bool]:
        """Normalize line ends to LF, and also return whether any are inside quotes.

        Raises FallbackError if pyarrow would split or skip lines or fields differently from PostgreSQL.
        """
        quote = self._form.quote.encode()
        quoted_newlines = self._form.csv and quote in data and _has_quoted_newlines(data, quote, self._form.delimiter)
        if self._form.line_end == "\r\n":
            if quoted_newlines or not data.count(b"\r\n") == data.count(b"\r") == data.count(b"\n"):
                raise FallbackError
            data = data.replace(b"\r\n", b"\n")
        elif b"\r" in data:
            raise FallbackError
        if b"\0" in data or (b"\\." in data if self._form.csv else _has_escaped(data, b".")):
            raise FallbackError
        ends = np.flatnonzero(np.frombuffer(data, np.uint8) == ord("\n"))
        if (np.diff(ends, prepend=-1) == 1).any():  # an empty line
            raise FallbackError
        return data, quoted_newlines

    # ---- columns -----------------------------------------------------------------------------------

    def _column(self, column: TableColumn, text: pa.Array) -> Column:
        nulls = text.is_null().to_numpy(zero_copy_only=False) if text.null_count else None
        values = self._convert_vectorized(column, text)
        if values is None:
            values = self._convert_individually(column, text)
        return Column(values, nulls)

    def _convert_vectorized(self, column: TableColumn, text: pa.Array) -> Any:
        """Convert a column with vectorized operations. Returns None if some values are in another format."""
        oid, typmod = column.type_oid, column.typmod
        try:
            if oid in _INTEGERS:
                if text.type == pa.string() and pc.any(pc.match_substring(text, "x", ignore_case=True)).as_py():
                    return None  # pyarrow would parse it as hexadecimal
                return _filled(text.cast(_INTEGERS[oid]), 0)
            if oid in _FLOATS:
                return _floats(text, _FLOATS[oid])
            if oid == oids.DATE:
                days = _filled(text.cast(pa.date32()).cast(pa.int32()), _DAYS_TO_2000) - np.int32(_DAYS_TO_2000)
                if len(days) and days.min() < _FIRST_DAY:
                    raise FallbackError
                return days
            if oid == oids.TIMESTAMP and typmod < 0:
                if not _all_match(text, _TIMESTAMP) or pc.any(pc.less(text, "0001")).as_py():
                    return None
                return _micros(text)
            if oid == oids.TIMESTAMPTZ and typmod < 0:
                if text.null_count or not _all_match(text, _WITH_ZONE) or pc.any(pc.less(text, "0001")).as_py():
                    return None
                zones = pc.utf8_slice_codeunits(text, -3).dictionary_encode()
                hours = np.array([int(zone) for zone in zones.dictionary.to_pylist()], np.int64)
                return _micros(pc.utf8_slice_codeunits(text, 0, -3)) - hours[zones.indices.to_numpy()] * _MICROS_AN_HOUR
            if oid == oids.NUMERIC and typmod >= 0:
                return _to_scaled_numeric(text, typmod)
        except pa.ArrowInvalid:
            return None
        if oid == oids.NUMERIC:
            return _bytes(text) if _all_match(text, _NUMERIC) and not _some_match(text, _NEGATIVE_ZERO) else None
        if oid == oids.JSONB:
            stored, needs_fallback = stored_documents(text)
            if not pc.any(needs_fallback).as_py():
                return stored
            others = self._convert_individually(column, text.filter(needs_fallback))
            return pc.replace_with_mask(stored, needs_fallback, others)
        if oid == oids.TEXT or (oid == oids.VARCHAR and typmod < 0):
            return _bytes(text)
        if oid in (oids.VARCHAR, oids.BPCHAR):
            return _to_bounded_text(text, typmod, pad=oid == oids.BPCHAR, ascii=self._is_ascii)
        convert = codec(oid).bulk
        converted = None if convert is None else convert(text, typmod)
        return None if converted is None else _bytes(converted)

    def _convert_individually(self, column: TableColumn, text: pa.Array) -> Any:
        """Convert each value with the type's input function and assignment coercion. Raises FallbackError."""
        oid = column.type_oid
        read: Callable[[str], Any]
        if oid in self._enums:
            read = self._enums[oid].__getitem__
        else:
            read = input_function(oid, self._settings, column.typmod)
        return self._stored(column, text.to_pylist(), read)

    @staticmethod
    def _stored(column: TableColumn, fields: list[Any], read: Callable[[Any], Any]) -> Any:
        """Parse fields with `read`, and return the values in stored form. Raises FallbackError."""
        oid = column.type_oid
        width = fixed(oid)
        encode: Callable[[Any], Any] | None
        if width is None:
            null, encode = b"", variable(oid).encode
        else:
            null, encode = filler(width), width.to_packed
        coerce = coercion(oid, column.typmod, explicit=False)
        found: list[Any] = []
        try:
            for value in fields:
                if value is None:
                    found.append(null)
                    continue
                parsed = read(value)
                if coerce is not None:
                    parsed = coerce(parsed)
                found.append(parsed if encode is None else encode(parsed))
        except (DatabaseError, KeyError, RecursionError) as error:
            raise FallbackError from error
        if width is None:
            return pa.array(found, pa.binary())
        kind = width_of(oid)
        assert kind is not None, "it has a width"
        if kind.startswith("V"):
            return np.frombuffer(b"".join(found), kind)
        return np.array(found, kind)


def _has_escaped(data: bytes, characters: bytes) -> bool:
    """Whether any of these characters is preceded by an unescaped backslash."""
    if not any(b"\\" + characters[at : at + 1] in data for at in range(len(characters))):
        return False
    return re.search(rb"(?<!\\)(?:\\\\)*\\[" + re.escape(characters) + rb"]", data) is not None


def _unescaped(text: pa.Array) -> pa.Array:
    """Decode the escapes in texts. Raises FallbackError."""
    if text.type != pa.string():
        return text
    escaped = pc.match_substring(text, "\\").fill_null(False)
    if not pc.any(escaped).as_py():
        return text
    try:
        found = [unescaped(value) for value in text.filter(escaped).to_pylist()]
    except DatabaseError as error:
        raise FallbackError from error
    return pc.replace_with_mask(text, escaped, pa.array(found, pa.string()))


def _has_hex_prefix(data: bytes) -> bool:
    buffer = np.frombuffer(data, np.uint8)
    places = np.flatnonzero((buffer | 0x20) == ord("x"))
    return bool((buffer[places - 1] == ord("0")).any())


def _has_quoted_newlines(data: bytes, quote: bytes, delimiter: str) -> bool:
    """Whether any line ends are inside quotes. Raises FallbackError unless quotes enclose only whole fields."""
    buffer = np.frombuffer(b"\n" + data + b"\n", np.uint8)
    quotes = np.flatnonzero(buffer == quote[0])
    if len(quotes) % 2:
        raise FallbackError
    opening, closing = quotes[::2], quotes[1::2]
    edges = np.frombuffer(b"\r\n" + delimiter.encode() + quote, np.uint8)  # a doubled quote is an escaped quote
    if not (np.isin(buffer[opening - 1], edges).all() and np.isin(buffer[closing + 1], edges).all()):
        raise FallbackError
    ends = np.flatnonzero(buffer == ord("\n"))
    return bool((np.searchsorted(ends, opening) != np.searchsorted(ends, closing)).any())


def _all_match(text: pa.Array, pattern: str) -> bool:
    return bool(pc.all(pc.match_substring_regex(text, pattern)).as_py() is not False)


def _some_match(text: pa.Array, pattern: str) -> bool:
    return bool(pc.any(pc.match_substring_regex(text, pattern)).as_py())


def _floats(text: pa.Array, kind: pa.DataType) -> Any:
    """Convert to floats. Returns None if one may have overflowed or underflowed. Raises ArrowInvalid."""
    found = _filled(text.cast(kind), 0)
    if not np.isfinite(found).all():
        return None
    tiny = np.abs(found) < _TINY
    return None if tiny.any() and not _all_match(text.filter(pa.array(tiny)), _ZERO) else found


def _micros(text: pa.Array) -> Any:
    """Convert timestamps to microseconds since 2000. Raises ArrowInvalid."""
    return _filled(text.cast(pa.timestamp("us")).cast(pa.int64()), _MICROS_TO_2000) - np.int64(_MICROS_TO_2000)


def _filled(values: pa.Array, null: int) -> Any:
    """Convert to a numpy array, replacing NULLs by `null`."""
    return (values.fill_null(null) if values.null_count else values).to_numpy()


def _bytes(text: pa.Array) -> pa.Array:
    return (text.fill_null("") if text.null_count else text).cast(pa.binary())


def _to_scaled_numeric(text: pa.Array, typmod: int) -> pa.Array | None:
    """Convert to stored numeric(p, s), padded to its scale. Returns None if a value needs rounding or may not fit."""
    precision, scale = precision_and_scale(typmod)
    if (
        not 0 <= scale <= min(6, precision) or precision > _DECIMAL_DIGITS
    ):  # with a scale above 6, small numbers are stored with an exponent
        return None
    if _has_scale(text, precision, scale):
        return _bytes(text)
    spare = _DECIMAL_DIGITS - precision
    # pyarrow silently overflows on too many digits, and crashes the process on a large exponent.
    if not _all_match(text, rf"^-?0?[0-9]{{0,{precision - scale}}}(\.[0-9]{{0,{scale}}}0{{0,{spare}}})?$"):
        return None
    return _bytes(text.cast(pa.decimal128(precision, scale)).cast(pa.string()))


def _has_scale(text: pa.Array, precision: int, scale: int) -> bool:
    """Fast check for the common case that all numbers are already in stored form. False if any is negative."""
    if text.null_count or not len(text):
        return False
    _, offsets, data = text.buffers()
    bounds = np.frombuffer(offsets, np.int32)[text.offset : text.offset + len(text) + 1]
    starts, ends = bounds[:-1], bounds[1:]
    buffer = np.frombuffer(data, np.uint8)
    digits = ends - starts - (scale + 1 if scale else 0)
    if not (digits.min() >= 1 and digits.max() <= precision - scale):
        return False
    non_digits = np.flatnonzero((buffer[starts[0] : ends[-1]] - np.uint8(ord("0"))) > 9) + starts[0]
    points = ends - scale - 1 if scale else ends[:0]
    if not (np.array_equal(non_digits, points) and (buffer[points] == ord(".")).all()):
        return False
    return bool(((buffer[starts] != ord("0")) | (digits == 1)).all())


def _to_bounded_text(text: pa.Array, typmod: int, *, pad: bool, ascii: bool) -> pa.Array | None:
    """Convert to varchar(n), or to blank-padded char(n). Returns None if a text is too long."""
    if typmod < 0:
        return _bytes(text)
    length = typmod - 4
    longest = pc.max(pc.binary_length(text) if ascii else pc.utf8_length(text)).as_py()
    if longest is not None and longest > length:
        return None
    if not pad:
        return _bytes(text)
    return _bytes((pc.ascii_rpad if ascii else pc.utf8_rpad)(text, length, " "))
