"""`SqlType` and `Codec`, the interface between the registry and the type modules.

A type module is a module of this package (`integers`, `floats`, `json.codecs`, ...) that defines a tuple `CODECS` with
one `Codec` per type. The registry collects them. Only the codecs define a value's text form, its PostgreSQL binary form
and the effect of a type modifier. An extension's codec also defines how its values are stored. The registry imports
type modules lazily, so they may import it.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from shardforge.encoding.storedtypes import StoredForm
from shardforge.errors import QueryError, abridged
from shardforge.scheduler.metering import make_room
from shardforge.scheduler.sliced import PIECE
from shardforge.sql.pgdata.releases import DEFAULT_VERSION
from shardforge.versions import NEWEST


@dataclass(frozen=True, slots=True, eq=False)
class SqlType:
    """One row of pg_type. There is one object per oid, so identity is equality."""

    oid: int
    name: str
    """pg_type.typname, for instance int4."""
    display: str
    """format_type without a modifier, for instance integer."""
    length: int
    """typlen: -1 for variable length."""
    category: str
    """typcategory."""
    preferred: bool
    element: int
    """The element type's oid (typelem) or 0."""
    array: int
    """The oid of the array over this type, or 0."""
    kind: str
    """typtype: b base, p pseudo, r range, m multirange, c composite, e enum."""


class TypeSettings(Protocol):
    """The session settings that text formats depend on.

    A real session's settings also have a `catalog` attribute. It is the session's current CatalogFunctions, which
    resolves object names and enum labels.
    """

    timezone: str
    datestyle: str
    intervalstyle: str
    extra_float_digits: int
    bytea_output: str
    client_encoding: str


@dataclass(frozen=True, slots=True)
class StoredTextSettings:
    """The settings for values that the catalog stores as text: PostgreSQL's defaults and UTC, in every session."""

    timezone: str = "UTC"
    datestyle: str = "ISO, MDY"
    intervalstyle: str = "postgres"
    extra_float_digits: int = 1
    bytea_output: str = "hex"
    client_encoding: str = "UTF8"


STORED_TEXT: Final[Any] = StoredTextSettings()

type Input = Callable[[str], Any]
type Output = Callable[[Any], str]
type Receive = Callable[[bytes], Any]
type Send = Callable[[Any], bytes]
type Coercion = Callable[[Any], Any]


@dataclass(frozen=True, slots=True)
class Codec:
    """The functions that parse, format and order the values of one type, and coerce them to a type modifier.

    `input`, `output`, `receive` and `send` take the settings and return the conversion function, so that converting a
    value costs a single call. If the function depends on no setting, wrap it in `plain`.

    `sort_key` is None if Python's order and equality of the values match PostgreSQL's. `coercion(typmod, explicit)`
    returns the length coercion: an explicit cast truncates where an assignment fails. `typmod_in` converts the numbers
    in parentheses to a typmod, and `typmod_out` does the reverse. `display(typmod)` is for types whose modifier appears
    in the middle of the name.
    """

    oid: int
    input: Callable[[TypeSettings], Input]
    output: Callable[[TypeSettings], Output]
    receive: Callable[[TypeSettings], Receive]
    send: Callable[[TypeSettings], Send]
    sort_key: Callable[[Any], Any] | None = None
    coercion: Callable[[int, bool], Coercion] | None = None
    typmod_in: Callable[[list[int]], int] | None = None
    typmod_out: Callable[[int], str] | None = None
    display: Callable[[int], str] | None = None
    delimiter: str = ","
    """The character that separates such values in an array literal."""
    modified_input: Callable[[TypeSettings, int], Input] | None = None
    """A variant of `input` that takes a typmod, for types whose text is interpreted differently under one."""
    stored: StoredForm | None = None
    """The stored form and key form of an extension's type."""
    bulk: Callable[[Any, int], Any] | None = None
    """For a large COPY: converts an Arrow array of texts, under a typmod, to an array of their stored forms.

    It returns None if some text needs `input`, which also reports errors. Without it, `input` converts each value.
    """


def plain(function: Callable[..., Any]) -> Callable[[TypeSettings], Callable[..., Any]]:
    """Wrap a function that depends on no setting for use in a `Codec`."""
    return lambda _settings: function


def padding(coerce: Coercion, length: int) -> Coercion:
    """Wrap a coercion that pads to `length` characters, so that it first reserves memory if `length` is large."""
    if length <= PIECE:
        return coerce

    def coerce_with_room(value: Any) -> Any:
        make_room(length)
        return coerce(value)

    return coerce_with_room


def reported_version(settings: TypeSettings) -> int:
    """The PostgreSQL version that a session's database reports. It is 15 for settings without a session."""
    version: int = getattr(settings, "postgresql_version", DEFAULT_VERSION)
    return version


def revision_of(settings: TypeSettings) -> int:
    """Return the revision of a session's database: the release whose function semantics it uses.

    Settings without a session get the newest revision.
    """
    revision: int = getattr(settings, "revision", NEWEST)
    return revision


def has_ascii_ctype(settings: TypeSettings) -> bool:
    """Whether a session's database has LC_CTYPE C. False for settings without a session, which use Unicode."""
    is_ascii: bool = getattr(settings, "ascii_ctype", False)
    return is_ascii


def invalid_input(type_name: str, text: str) -> QueryError:
    """Build the standard error (22P02) for invalid input syntax."""
    return QueryError(f'invalid input syntax for type {type_name}: "{abridged(text)}"', "22P02")


def cut_short() -> QueryError:
    """Build the error (08P01) for a truncated binary value."""
    return QueryError("insufficient data left in message", "08P01")


def wrong_size(data: bytes | memoryview, size: int) -> QueryError:
    """Build the error for a binary value that is shorter (08P01) or longer (22P03) than its expected `size`."""
    return cut_short() if len(data) < size else bad_binary()


def unpacker(layout: str) -> Callable[[bytes], tuple[Any, ...]]:
    """Return a decoder for a fixed binary layout. It raises 08P01 for too few bytes and 22P03 for too many."""
    packed = struct.Struct(layout)

    def unpack(data: bytes) -> tuple[Any, ...]:
        if len(data) != packed.size:
            raise wrong_size(data, packed.size)
        return packed.unpack(data)

    return unpack


def bad_binary(message: str = "incorrect binary data format") -> QueryError:
    """Build the error (22P03) for bytes that are not a valid binary form of the type."""
    return QueryError(message, "22P03")
