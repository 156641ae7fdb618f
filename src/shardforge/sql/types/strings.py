"""The character types text, varchar(n), char(n), name and "char", and others stored as text (cstring ...).

All of them sort by code point, which equals UTF-8 byte order and the C collation. char(n) is stored padded, and is
compared without its trailing blanks. Source: PostgreSQL 15, src/backend/utils/adt/{varchar,name,char}.c.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Coercion, Receive, TypeSettings, invalid_input, padding, plain, unpacker
from shardforge.sql.types.encodings import text_receiver, text_sender

NAME_LENGTH_MAX = 63
LENGTH_MAX = 10_485_760


def same(text: str) -> str:
    """The identity function, because text is its own text form."""
    return text


# ---------------------------------------------------------------- lengths


def length_typmod_in(name: str, length_max: int, header: int = 0, what: str = "length") -> Callable[[list[int]], int]:
    """Build the typmod parser for a length, as in `varchar(20)`. The typmod is the length plus `header`."""

    def typmod_in(numbers: list[int]) -> int:
        if len(numbers) != 1:
            raise QueryError("invalid type modifier", "22023")
        if numbers[0] < 1:
            raise QueryError(f"{what} for type {name} must be at least 1", "22023")
        if numbers[0] > length_max:
            raise QueryError(f"{what} for type {name} cannot exceed {length_max}", "22023")
        return numbers[0] + header

    return typmod_in


def _length_typmod_out(typmod: int) -> str:
    return f"({typmod - 4})"


def _too_long(type_name: str, length: int) -> QueryError:
    return QueryError(f"value too long for type {type_name}({length})", "22001")


def _loses_more_than_blanks(value: str, length: int) -> bool:
    return value.count(" ") - value.count(" ", 0, length) < len(value) - length


def varchar_coercion(typmod: int, explicit: bool) -> Coercion:
    """Truncate to n characters. Raises 22001 unless the cast is explicit or only blanks are lost."""
    length = typmod - 4

    def coerce(value: str) -> str:
        if len(value) <= length:
            return value
        if not explicit and _loses_more_than_blanks(value, length):
            raise _too_long("character varying", length)
        return value[:length]

    return coerce


def bpchar_coercion(typmod: int, explicit: bool) -> Coercion:
    """Pad to n characters, or truncate as varchar does."""
    length = typmod - 4

    def coerce(value: str) -> str:
        if len(value) <= length:
            return value.ljust(length)
        if not explicit and _loses_more_than_blanks(value, length):
            raise _too_long("character", length)
        return value[:length]

    return padding(coerce, length)


def bpchar_sort_key(value: str) -> str:
    """A sort key that ignores trailing blanks."""
    return value.rstrip(" ") if len(value) <= sliced.SMALL else str(sliced.right_stripped(value, " "))


# ---------------------------------------------------------------- name, "char"


def truncated_name(text: str) -> str:
    """namein: at most 63 bytes, whole characters only."""
    if len(text) * 4 <= NAME_LENGTH_MAX:
        return text
    return text[:NAME_LENGTH_MAX].encode()[:NAME_LENGTH_MAX].decode(errors="ignore")


def _name_receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)
    return lambda data: truncated_name(read(data))


_OCTAL = re.compile(r"\\([0-3][0-7][0-7])")


def parse_char(text: str) -> str:
    """charin: returns the first byte, or the byte that an octal escape \\ooo denotes."""
    octal = _OCTAL.fullmatch(text)
    byte = int(octal[1], 8) if octal else next(iter(text[:1].encode()), 0)
    return chr(byte) if byte else ""


def format_char(value: str) -> str:
    """charout: bytes above 127 in octal."""
    return value if value < "\x80" else f"\\{ord(value):03o}"


_unpack_char = unpacker("!c")


def _receive_char(data: bytes) -> str:
    (byte,) = _unpack_char(data)
    return byte.decode("latin-1") if byte != b"\0" else ""


def _send_char(value: str) -> bytes:
    return value.encode("latin-1") or b"\0"


def _parse_aclitem(text: str) -> str:
    """Validate an aclitem, which is stored as text. Raises: 0A000 without a grantor, as no role is known here."""
    if "=" not in text:
        raise invalid_input("aclitem", text)
    if "/" not in text:
        raise unsupported("an aclitem without a grantor", hint="Write it as grantee=privileges/grantor.")
    return text


def _text_codec(oid: int) -> Codec:
    return Codec(oid, plain(same), plain(same), text_receiver, text_sender)


CODECS = (
    _text_codec(oids.TEXT),
    _text_codec(oids.UNKNOWN),
    _text_codec(oids.CSTRING),
    _text_codec(oids.REFCURSOR),
    _text_codec(oids.PG_NODE_TREE),
    Codec(oids.ACLITEM, plain(_parse_aclitem), plain(same), text_receiver, text_sender),
    Codec(
        oids.VARCHAR,
        plain(same),
        plain(same),
        text_receiver,
        text_sender,
        coercion=varchar_coercion,
        typmod_in=length_typmod_in("varchar", LENGTH_MAX, header=4),
        typmod_out=_length_typmod_out,
    ),
    Codec(
        oids.BPCHAR,
        plain(same),
        plain(same),
        text_receiver,
        text_sender,
        sort_key=bpchar_sort_key,
        coercion=bpchar_coercion,
        typmod_in=length_typmod_in("char", LENGTH_MAX, header=4),
        typmod_out=_length_typmod_out,
    ),
    Codec(
        oids.NAME,
        plain(truncated_name),
        plain(same),
        _name_receiver,
        text_sender,
    ),
    Codec(oids.CHAR, plain(parse_char), plain(format_char), plain(_receive_char), plain(_send_char)),
)
