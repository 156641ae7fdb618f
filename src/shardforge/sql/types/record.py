"""record, void and composite types.

A record is formatted, sent and ordered according to its field types, which each `Record` value carries. As in
PostgreSQL, an anonymous record cannot be parsed. The fields of a composite type come from the session's catalog
(`TypeSettings`).

Source: PostgreSQL 15, src/backend/utils/adt/rowtypes.c.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from typing import Any

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError, abridged, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.sliced import STRETCH
from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Input, Output, Receive, Send, TypeSettings, bad_binary, cut_short, plain
from shardforge.sql.types.registry import apply_typmod, codec
from shardforge.sql.types.tokens import skip_blanks
from shardforge.sql.types.values import Array, Record

_QUOTED = re.compile(r'["\\(),\s]', re.ASCII)
_PLAIN = re.compile(r'[^"\\,)]{1,8192}')
FIELD_LENGTH_MAX = 1 << 27
"""The maximum length of a field's text. Each nesting level doubles the quotes, so text can grow exponentially."""


def field_types(value: Sequence[Any]) -> tuple[int, ...]:
    """The types of a record's fields."""
    if isinstance(value, Record):
        return value.types
    raise unsupported("a record whose field types are not known")


def _quoted(text: str) -> str:
    if len(text) <= STRETCH:
        return text if text and _QUOTED.search(text) is None else doubly_escaped(text)
    if not any(map(_QUOTED.search, sliced.slices(text, STRETCH))):
        return text
    if len(text) > FIELD_LENGTH_MAX:
        raise QueryError("out of memory", "54000", detail="The text of a record would be too long.")
    return sliced.quoted(text, doubly_escaped)


def doubly_escaped(text: str) -> str:
    """Enclose text in double quotes, doubling each backslash and quote."""
    return '"' + text.replace("\\", "\\\\").replace('"', '""') + '"'


def format_record(value: Sequence[Any], outputs: Sequence[Output]) -> str:
    """record_out: (a,"b c",) with nothing for NULL."""
    fields = ["" if item is None else _quoted(output(item)) for item, output in zip(value, outputs, strict=True)]
    return sliced.enclosed("(", fields, ",", ")")


def _writer(settings: TypeSettings) -> Output:
    outputs: dict[tuple[int, ...], list[Output]] = {}

    def write(value: Sequence[Any]) -> str:
        types = field_types(value)
        if types not in outputs:
            outputs[types] = [codec(oid).output(settings) for oid in types]
        return format_record(value, outputs[types])

    return write


def _refuse_input(given: str | bytes) -> Any:
    raise QueryError("input of anonymous composite types is not implemented", "0A000")


def _binary(settings: TypeSettings, value: Sequence[Any], reported_types: Sequence[int]) -> bytes:
    """record_send. `reported_types` holds the type oid that is reported to the client for each field."""
    pieces = [struct.pack("!i", len(value))]
    for item, oid, reported_oid in zip(value, field_types(value), reported_types, strict=True):
        if item is None:
            pieces.append(struct.pack("!Ii", reported_oid, -1))
        else:
            data = codec(oid).send(settings)(item)
            pieces += (struct.pack("!Ii", reported_oid, len(data)), data)
    return b"".join(pieces)


def _sender(settings: TypeSettings) -> Send:
    return lambda value: _binary(settings, value, field_types(value))


def _malformed(text: str, detail: str) -> QueryError:
    return QueryError(f'malformed record literal: "{abridged(text)}"', "22P02", detail=detail)


def parse_record(text: str) -> list[str | None]:
    """Split a record literal into its field texts, as record_in does. Raises: 22P02."""
    at = skip_blanks(text, 0)
    if not text.startswith("(", at):
        raise _malformed(text, "Missing left parenthesis.")
    at += 1
    fields: list[str | None] = Pile() if len(text) > STRETCH else []
    while True:
        yield_point()
        found, at = _field(text, at)
        if at >= len(text):
            raise _malformed(text, "Unexpected end of input.")
        fields.append(found)
        if text[at] == ")":
            break
        at += 1
    if skip_blanks(text, at + 1) < len(text):
        raise _malformed(text, "Junk after right parenthesis.")
    return fields


def _field(text: str, at: int) -> tuple[str | None, int]:
    """Parse the field at `at`. Returns its text (None if empty) and the position of the delimiter after it."""
    if text[at : at + 1] in (",", ")"):
        return None, at
    value = ""
    quoted = False
    while True:
        if plain := _PLAIN.match(text, at):
            value += plain[0]
            at = plain.end()
        letter = text[at : at + 1]
        if not letter or (letter in ",)" and not quoted):
            return value, at
        if letter == "\\" or (quoted and text.startswith('""', at)):
            value += text[at + 1 : at + 2]
            at += 2
        elif letter == '"':
            quoted = not quoted
            at += 1
        else:
            value += letter
            at += 1
        yield_point()


def check_count(text: str, given: int, expected: int) -> None:
    """Check that a literal has as many fields as its type. Raises: 22P02."""
    if given != expected:
        raise _malformed(text, f"Too {'few' if given < expected else 'many'} columns.")


def composite_fields(settings: TypeSettings, oid: int) -> tuple[tuple[str, int, int], ...]:
    """(name, type, modifier) of the fields of a composite type."""
    session: Any = settings
    if getattr(session, "catalog", None) is None:
        raise unsupported("a composite value in a context without a catalog")
    found: tuple[tuple[str, int, int], ...] = session.catalog.row_fields(oid)
    return found


def _declared_types(settings: TypeSettings, oid: int) -> tuple[int, ...]:
    """Return a row type's field types as in pg_attribute (domains, not base types), or () without a catalog."""
    catalog: Any = getattr(settings, "catalog", None)
    found: tuple[int, ...] = () if catalog is None else catalog.declared_types(oid)
    return found


def composite_codec(oid: int) -> Codec:
    """The codec of a composite type."""

    def build_record(values: list[Any], fields: tuple[tuple[str, int, int], ...]) -> Record:
        kept = [apply_typmod(kind, typmod, item, False) for item, (_, kind, typmod) in zip(values, fields, strict=True)]
        return Record(kept, tuple(kind for _, kind, _ in fields), tuple(name for name, _, _ in fields))

    def reader(settings: TypeSettings) -> Input:
        def read(text: str) -> Record:
            fields, given = composite_fields(settings, oid), parse_record(text)
            if given == [None] and not fields:
                given = []
            check_count(text, len(given), len(fields))
            values = [
                None if item is None else codec(kind).input(settings)(item)
                for item, (_, kind, _) in zip(given, fields, strict=True)
            ]
            return build_record(values, fields)

        return read

    def receiver(settings: TypeSettings) -> Receive:
        def receive(data: bytes) -> Record:
            fields = composite_fields(settings, oid)
            if len(data) < 4:
                raise cut_short()
            (count,) = struct.unpack_from("!i", data)
            if count != len(fields):
                raise QueryError(f"wrong number of columns: {count}, expected {len(fields)}", "42804")
            at, values = 4, []
            for number, ((_, kind, _), declared) in enumerate(
                zip(fields, _declared_types(settings, oid), strict=True), 1
            ):
                if len(data) < at + 8:
                    raise cut_short()
                sent, size = struct.unpack_from("!Ii", data, at)
                at += 8
                if len(data) < at + size:
                    raise cut_short()
                if sent not in (declared, kind):
                    raise QueryError(
                        f"binary data has type {sent} ({session_type(settings, sent)}) instead of expected {declared}"
                        f" ({session_type(settings, declared)}) in record column {number}",
                        "42804",
                    )
                values.append(None if size < 0 else codec(kind).receive(settings)(data[at : at + size]))
                at += max(size, 0)
            if at != len(data):
                raise bad_binary()
            return build_record(values, fields)

        return receive

    def sender(settings: TypeSettings) -> Send:
        def send(value: Record) -> bytes:
            declared = _declared_types(settings, oid)
            return _binary(settings, value, declared if len(declared) == len(value) else value.types)

        return send

    return Codec(oid, reader, _writer, receiver, sender, sort_key=record_sort_key)


def session_type(settings: TypeSettings, oid: int) -> str:
    """Return a type's name according to the session's catalog."""
    session: Any = settings
    shown: str = session.catalog.format_type(oid, None)
    return shown


def changed_records(value: Any, oid: int, change: Callable[[Record, int], Record]) -> Any:
    """Replace each composite value within `value` by `change(record, its type)`, innermost first."""
    if value is None or oid not in RECORD_OIDS:
        return value
    if isinstance(value, Array):
        elements = [changed_records(item, oid - 1, change) for part in parts(value.elements) for item in part]
        return Array(elements, value.dims, value.lower)
    fields = [changed_records(item, kind, change) for item, kind in zip(value, value.types, strict=True)]
    return change(Record(fields, value.types, value.names), oid)


def _identity(value: Any) -> Any:
    return value


def record_sort_key(value: Sequence[Any]) -> tuple[Any, ...]:
    """A sort key that compares field by field. NULLs equal each other and sort last."""
    keys: list[Callable[[Any], Any]] = [codec(oid).sort_key or _identity for oid in field_types(value)]
    return tuple((1,) if item is None else (0, key(item)) for item, key in zip(value, keys, strict=True))


CODECS = (
    Codec(
        oids.RECORD,
        plain(_refuse_input),
        _writer,
        plain(_refuse_input),
        _sender,
        sort_key=record_sort_key,
    ),
    Codec(
        oids.VOID,
        plain(lambda text: ""),
        plain(lambda value: ""),
        plain(lambda data: ""),
        plain(lambda value: b""),
    ),
)
