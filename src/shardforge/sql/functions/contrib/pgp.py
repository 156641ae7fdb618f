"""Extension pgcrypto: the SQL functions for OpenPGP messages and ASCII armor.

`pgp_messages` is imported lazily, because it loads the `cryptography` library.

Source: PostgreSQL 15, contrib/pgcrypto/pgp-{pgsql,armor}.c.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from functools import cache, partial
from itertools import chain
from typing import Final

import regex

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread
from shardforge.sql.functions.contrib.pgp_options import Options, options_of
from shardforge.sql.functions.regex.engines import SECONDS_MAX
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.encoding import decode_base64, encode_base64
from shardforge.sql.types import encodings
from shardforge.sql.types.tokens import group_of, patiently
from shardforge.sql.types.values import Array


def _contents(data: str | bytes, options: Options) -> tuple[bytes, bytes]:
    """Return the format byte and the data of the literal packet for a value."""
    if isinstance(data, bytes):
        return b"b", data
    text = sliced.replaced(data, "\n", "\r\n") if options.convert_crlf else data
    return b"u" if options.unicode_mode else b"t", sliced.encoded(text)


def _text(data: bytes, options: Options) -> str:
    text = encodings.decode(data, "UTF8")
    return sliced.replaced(text, "\r\n", "\n") if options.convert_crlf else text


def _not_text() -> QueryError:
    return QueryError("Not text data", "39000")


def _binary(data: bytes) -> bytes:
    """Return a key or message in binary form, removing its ASCII armor if present."""
    return dearmor(encodings.decode(data, "UTF8")) if data[:100].lstrip().startswith(b"-----BEGIN") else data


@implements("pgp_sym_encrypt_text", "pgp_sym_encrypt_bytea")
def encrypt_for_password(data: str | bytes, password: str, options: str = "") -> bytes:
    """Encrypt data with a password."""
    from shardforge.sql.functions.contrib.pgp_messages import Literal, encrypt_with_password

    parsed_options = options_of(options)
    return encrypt_with_password(Literal(*_contents(data, parsed_options)), sliced.encoded(password), parsed_options)


@implements("pgp_pub_encrypt_text", "pgp_pub_encrypt_bytea")
def encrypt_for_key(data: str | bytes, key: bytes, options: str = "") -> bytes:
    """Encrypt data with a public key."""
    from shardforge.sql.functions.contrib.pgp_messages import Literal, encrypt_with_key

    parsed_options = options_of(options)
    return encrypt_with_key(Literal(*_contents(data, parsed_options)), _binary(key), parsed_options)


def _decrypt(message: bytes, key: bytes | None, password: str) -> tuple[bytes, bytes]:
    from shardforge.sql.functions.contrib.pgp_messages import decrypt_by_key, decrypt_by_password

    if key is None:
        return decrypt_by_password(_binary(message), sliced.encoded(password))
    return decrypt_by_key(_binary(message), _binary(key), sliced.encoded(password))


@implements("pgp_sym_decrypt_bytea")
def decrypt_with_password(message: bytes, password: str, options: str = "") -> bytes:
    """Decrypt a password-encrypted message. Raises: 39000."""
    options_of(options)
    return _decrypt(message, None, password)[1]


@implements("pgp_sym_decrypt_text")
def decrypt_text_with_password(message: bytes, password: str, options: str = "") -> str:
    """Decrypt a password-encrypted message as text. Raises: 39000, 22021."""
    parsed_options = options_of(options)
    form, data = _decrypt(message, None, password)
    if form not in b"tu":
        raise _not_text()
    return _text(data, parsed_options)


@implements("pgp_pub_decrypt_bytea")
def decrypt_with_key(message: bytes, key: bytes, password: str = "", options: str = "") -> bytes:
    """Decrypt a message that was encrypted with a public key. Raises: 39000."""
    options_of(options)
    return _decrypt(message, key, password)[1]


@implements("pgp_pub_decrypt_text")
def decrypt_text_with_key(message: bytes, key: bytes, password: str = "", options: str = "") -> str:
    """Decrypt a message that was encrypted with a public key, as text. Raises: 39000, 22021."""
    parsed_options = options_of(options)
    form, data = _decrypt(message, key, password)
    try:
        # Earlier releases marked text in these messages as binary, so accept binary data if it is valid text.
        return _text(data, parsed_options)
    except QueryError:
        if form not in b"tu":
            raise _not_text() from None
        raise


# ---------------------------------------------------------------- armor

_ARMOR: Final = regex.compile(
    r"-----BEGIN PGP ([A-Z ]+)-----\s*?\n((?:[^\n]+\n)*?)[^\S\n]*+\n"
    r"([A-Za-z0-9+/=\s]*?)(?:\n=([A-Za-z0-9+/]{4}))?\s*\n-----END PGP \1-----"
)


@cache
def _crc24_table() -> list[int]:
    """Return the CRC-24 lookup table."""
    found = []
    for byte in range(256):
        value = byte << 16
        for _ in range(8):
            value <<= 1
            if value & 0x1000000:
                value ^= 0x1864CFB
        found.append(value)
    return found


def _checksum(data: bytes) -> bytes:
    value, remainders = 0xB704CE, _crc24_table()
    for piece in sliced.slices(data, sliced.STRETCH):
        for byte in piece:
            value = (value & 0xFFFF) << 8 ^ remainders[value >> 16 ^ byte]
    return value.to_bytes(3, "big")


@implements("pg_armor")
def armor(data: bytes, keys: Array | None = None, values: Array | None = None) -> str:
    """Encode data in ASCII armor, with optional headers."""
    headers = zip(keys.elements, values.elements, strict=False) if keys is not None and values is not None else ()
    first = sliced.grown(chain.from_iterable((str(key), ": ", str(value), "\n") for key, value in headers))
    lines = encode_base64(data)
    last = f"={base64.b64encode(_checksum(data)).decode()}\n-----END PGP MESSAGE-----\n"
    return sliced.enclosed(
        "-----BEGIN PGP MESSAGE-----\n", [first, lines], "\n", last if lines[-1:] in ("", "\n") else "\n" + last
    )


def _corrupt() -> QueryError:
    return QueryError("Corrupt ascii-armor", "39000")


def _parse_armor(text: str) -> tuple[str, str, str]:
    """Return the header lines, data and checksum of an armored text. RFC 9580 omits the checksum."""
    text = sliced.replaced(text, "\r\n", "\n")
    seconds = SECONDS_MAX + len(text) / sliced.PIECE  # only invalid armor causes heavy backtracking
    try:
        if len(text) <= sliced.SMALL:
            found = patiently(_ARMOR.search, text, seconds_max=seconds)
        else:
            found = on_thread(partial(_ARMOR.search, concurrent=True, timeout=seconds), text)
    except TimeoutError:
        found = None
    if found is None:
        raise _corrupt()
    return group_of(found, 2), group_of(found, 3), found[4] or ""


@implements("pg_dearmor")
def dearmor(text: str) -> bytes:
    """Decode an armored text. Raises: 39000."""
    _, symbols, checksum = _parse_armor(text)
    try:
        data = base64.b64decode(symbols) if len(symbols) <= sliced.PIECE else decode_base64(symbols)
    except ValueError, QueryError:
        raise _corrupt() from None
    if checksum and base64.b64decode(checksum) != _checksum(data):
        raise _corrupt()
    return data


@implements("pgp_armor_headers")
def armor_headers(text: str) -> Iterator[tuple[str, str]]:
    """(key, value) of each header. Raises: 39000."""
    headers = _parse_armor(text)[0]
    for line in headers.splitlines() if len(headers) <= sliced.SMALL else filter(None, sliced.split(headers, "\n")):
        at = line.find(": ")
        yield (line, "") if at < 0 else (line[:at], line[at + 2 :])
