"""`SqlType` and `Codec`: the interface between the registry and the type modules.

A type module is a module of this package (`integers`, `floats`, `json.codecs`, ...) with a tuple `CODECS`, one
`Codec` per type. The registry collects them; nothing else knows how a value looks as text, in PostgreSQL's binary
form, or under a type modifier. The registry imports type modules on first use, so they may import it.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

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
    """The session's settings that text formats depend on.

    Those of a session have a `catalog` too, its CatalogFunctions as of now, for names of objects and labels of enums.
    """

    timezone: str
    datestyle: str
    intervalstyle: str
    extra_float_digits: int
    bytea_output: str
    client_encoding: str


@dataclass(frozen=True, slots=True)
class StoredTextSettings:
    """The settings for values stored as text in the catalog: PostgreSQL's defaults, in UTC, in every session."""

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
    """The functions that read, write and order the values of one type, and coerce them to a modifier.

    `input`, `output`, `receive` and `send` take the settings and give the function, so that a settings-free type costs
    one call a value: wrap its function in `plain`. `sort_key` is None when Python's order and equality of the values
    are PostgreSQL's. `coercion(typmod, explicit)` gives the length coercion: explicit casts truncate where an
    assignment fails. `typmod_in` turns the numbers in parentheses into a typmod, `typmod_out` a typmod into them.
    `display(typmod)` is for types whose modifier stands inside the name.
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
    """`input` under a typmod, for types whose texts mean something else then."""


def plain(function: Callable[..., Any]) -> Callable[[TypeSettings], Callable[..., Any]]:
    """`function` for every session: it depends on no setting."""
    return lambda _settings: function


def padding(coerce: Coercion, length: int) -> Coercion:
    """A coercion that pads to `length` characters. Where these are many, it asks for their memory first."""
    if length <= PIECE:
        return coerce

    def coerce_with_room(value: Any) -> Any:
        make_room(length)
        return coerce(value)

    return coerce_with_room


def reported_version(settings: TypeSettings) -> int:
    """The version of PostgreSQL that a session's database reports. Settings without a session are those of 15."""
    version: int = getattr(settings, "postgresql_version", DEFAULT_VERSION)
    return version


def revision_of(settings: TypeSettings) -> int:
    """The revision of a session's database. Settings without a session have the newest."""
    revision: int = getattr(settings, "revision", NEWEST)
    return revision


def has_ascii_ctype(settings: TypeSettings) -> bool:
    """Whether a session's database has LC_CTYPE C. Settings without a session know the letters of Unicode."""
    is_ascii: bool = getattr(settings, "ascii_ctype", False)
    return is_ascii


def invalid_input(type_name: str, text: str) -> QueryError:
    """22P02, as every input function words it."""
    return QueryError(f'invalid input syntax for type {type_name}: "{abridged(text)}"', "22P02")


def cut_short() -> QueryError:
    """08P01: a binary value ends before it should."""
    return QueryError("insufficient data left in message", "08P01")


def unpacker(layout: str) -> Callable[[bytes], tuple[Any, ...]]:
    """The fields of a binary value of one fixed layout; 08P01 for fewer bytes, 22P03 for more."""
    packed = struct.Struct(layout)

    def unpack(data: bytes) -> tuple[Any, ...]:
        if len(data) < packed.size:
            raise cut_short()
        if len(data) > packed.size:
            raise bad_binary()
        return packed.unpack(data)

    return unpack


def bad_binary(message: str = "incorrect binary data format") -> QueryError:
    """22P03: the bytes are not this type's binary form."""
    return QueryError(message, "22P03")
