"""Splits the lines of a COPY FROM in text or CSV into fields. PURE.

Source: PostgreSQL 15, CopyReadAttributesText and CopyReadAttributesCSV in src/backend/commands/copyfromparse.c.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import joined
from shardforge.sql.bulk.escapes import has_byte_escapes, unescaped, unescaped_bytes
from shardforge.sql.copy.format import DEFAULT_FIELD, CopyFormat, Field
from shardforge.sql.copy.lines import bad_format
from shardforge.sql.copy.long import converted, match_end, portions
from shardforge.sql.types.encodings import decode

FieldReader = Callable[[str], list[Field]]


def field_reader(form: CopyFormat) -> FieldReader:
    """Return the function that splits a line into its fields. That function raises 22P04 and 22021."""
    return _csv_reader(form) if form.csv else _text_reader(form)


# ---------------------------------------------------------------- text


def _text_reader(form: CopyFormat) -> FieldReader:
    delimiter, null = form.delimiter, form.null
    markers: dict[str, Field] = {null: None} if form.default is None else {null: None, form.default: DEFAULT_FIELD}
    lengths = set(map(len, markers))
    escaped_delimiter = "\\" + delimiter
    mark = re.escape(delimiter)
    field_pattern = rf"[^\\{mark}]*+(?:\\.?[^\\{mark}]*+)*+"
    field, single_field = re.compile(rf"(?:^|{mark})({field_pattern})", re.DOTALL), re.compile(field_pattern, re.DOTALL)

    def read_long(line: str) -> list[Field]:
        fields: list[Field] = []
        start = 0
        while True:
            end = match_end(single_field, line, start, "\\")
            raw = line[start:end] if end - start in lengths else None
            fields.append(markers[raw] if raw in markers else _unescaped(line, start, end))
            if end == len(line):
                return fields
            start = end + 1

    def read(line: str) -> list[Field]:
        if len(line) > sliced.PIECE:
            return read_long(line)
        if "\\" not in line:
            fields: list[Field] = list(line.split(delimiter))
            return [None if f == null else f for f in fields] if null in fields else fields
        raw = field.findall(line) if escaped_delimiter in line else line.split(delimiter)
        return [None if f == null else unescaped(f) if "\\" in f else f for f in raw]

    return read if form.default is None else read_long


def _unescaped(line: str, start: int, end: int) -> str:
    """Return the unescaped value of the field between two offsets of the line."""
    if end - start <= sliced.PIECE:
        raw = line[start:end]
        return unescaped(raw) if "\\" in raw else raw
    if any(map(has_byte_escapes, portions(line, start, end, "\\"))):
        return decode(joined(list(map(unescaped_bytes, portions(line, start, end, "\\")))))
    return converted(line, start, end, "\\", unescaped)


# ---------------------------------------------------------------- CSV


def _csv_reader(form: CopyFormat) -> FieldReader:
    delimiter, quote, escape = form.delimiter, form.quote, form.escape
    d, q, e = re.escape(delimiter), re.escape(quote), re.escape(escape)
    well_formed = re.compile(rf"(?:^|{d})({q}[^{q}{e}]*+(?:{e}[{q}{e}][^{q}{e}]*+)*+{q}|[^{q}{d}]*+)(?={d}|\Z)")
    escape_or_two = f"{q}{q}" if quote == escape else f"{e}[{q}{e}]?"
    inside = f"[^{q}{e}]*+(?:{escape_or_two}[^{q}{e}]*+)*+"
    part = re.compile(f"([^{q}{d}]++)|{q}({inside}){q}")
    escaped = re.compile(f"{e}([{q}{e}])")
    outside_one, inside_one = re.compile(f"[^{q}{d}]*+"), re.compile(inside)
    null, force_not_null = form.null, form.force_not_null

    def body_of(body: str) -> str:
        if escape not in body:
            return body
        return body.replace(quote + quote, quote) if escape == quote else escaped.sub(r"\1", body)

    def careful(line: str) -> list[tuple[str, bool]]:
        """Split a line in which quotes may appear anywhere in a field. Returns (text, was quoted) for each field."""
        fields: list[tuple[str, bool]] = []
        at = 0
        while True:
            pieces: list[str] = []
            quoted = False
            while found := part.match(line, at):
                plain, body = found.groups()
                pieces.append(body_of(body) if plain is None else plain)
                quoted |= plain is None
                at = found.end()
            fields.append(("".join(pieces), quoted))
            if at == len(line):
                return fields
            if line[at] != delimiter:
                raise bad_format("unterminated CSV quoted field")
            at += 1

    def careful_long(line: str) -> list[tuple[str, bool]]:
        """Like `careful`, but yields to other statements after each portion."""
        fields: list[tuple[str, bool]] = []
        at = 0
        while True:
            pieces: list[str] = []
            quoted = False
            while at < len(line) and line[at] != delimiter:
                if line[at] == quote:
                    end = match_end(inside_one, line, at + 1, escape)
                    if end == len(line):
                        raise bad_format("unterminated CSV quoted field")
                    pieces.append(converted(line, at + 1, end, escape, body_of))
                    quoted = True
                    at = end + 1
                else:
                    end = match_end(outside_one, line, at, quote)
                    pieces.append(line[at:end])
                    at = end
            fields.append(("".join(pieces), quoted))
            if at == len(line):
                return fields
            at += 1

    def read(line: str) -> list[Field]:
        if len(line) > sliced.PIECE:
            return with_nulls(careful_long(line))
        if quote not in line:
            plain: list[Field] = list(line.split(delimiter))
            if null in plain:
                return [None if f == null and i not in force_not_null else f for i, f in enumerate(plain)]
            return plain
        raw = well_formed.findall(line)
        if sum(map(len, raw)) + len(raw) - 1 == len(line):
            found = [(body_of(f[1:-1]), True) if f[:1] == quote else (f, False) for f in raw]
        else:
            found = careful(line)
        return with_nulls(found)

    def with_nulls(found: list[tuple[str, bool]]) -> list[Field]:
        """Replace the fields that represent NULL with None, honoring FORCE_NULL and FORCE_NOT_NULL."""
        return [
            None if text == null and (i in form.force_null if quoted else i not in force_not_null) else text
            for i, (text, quoted) in enumerate(found)
        ]

    def read_with_defaults(line: str) -> list[Field]:
        found = careful_long(line)
        pairs = zip(found, with_nulls(found), strict=True)
        return [DEFAULT_FIELD if raw == (form.default, False) else field for raw, field in pairs]

    return read if form.default is None else read_with_defaults
