"""Extension pgcrypto: OpenPGP messages.

Sequoia reads them, and writes those for public keys. Those for passwords are written here, because PostgreSQL reads
text only from messages that say that it is text, which Sequoia's do not.
Source: PostgreSQL 15, contrib/pgcrypto/pgp*.c; RFC 4880.
"""

from __future__ import annotations

import base64
import hashlib
import re
import secrets
import zlib
from collections.abc import Iterator
from functools import cache, partial
from itertools import chain
from typing import Final

import regex

from shardforge import copies, sequoia
from shardforge.errors import QueryError, unsupported
from shardforge.sql.functions.encoding import decode_base64, digested, encode_base64
from shardforge.sql.functions.matching import SECONDS_MAX
from shardforge.sql.functions.pgcrypto import as_bytes, feedback
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.text import concatenate
from shardforge.sql.types.tokens import check_short, group_of, patiently
from shardforge.sql.types.values import Array
from shardforge.turns import on_thread

_CIPHERS: Final = {"aes": (7, 16), "aes128": (7, 16), "aes192": (8, 24), "aes256": (9, 32)}
"""cipher-algo -> (its number, bytes in its key)."""
_IGNORED: Final = frozenset(
    ("compress-level", "convert-crlf", "s2k-mode", "s2k-count", "s2k-digest-algo", "s2k-cipher-algo", "unicode-mode")
)
_SHA256: Final = 8
_COUNT: Final = 0x60
"""65,536 bytes are hashed for a key."""


def _options(text: str) -> dict[str, str]:
    """`name=value, ...`. Raises: 39000."""
    check_short(text, "the list of options")
    found = {}
    for part in filter(None, re.split(r"[\s,]+", text)):
        name, _, value = part.partition("=")
        if name in ("disable-mdc", "sess-key") and value != "0":
            raise unsupported(f"option {name}")
        if name not in (*_IGNORED, "cipher-algo", "compress-algo", "disable-mdc", "sess-key"):
            raise QueryError("Illegal argument to function", "39000")
        found[name] = value
    return found


def _packet(tag: int, *body: bytes) -> bytes:
    return copies.joined([bytes((0xC0 | tag, 255)), sum(map(len, body)).to_bytes(4, "big"), *body])


def _compressed(packet: bytes, algorithm: str) -> bytes:
    if algorithm == "0":
        return packet
    if algorithm not in ("1", "2"):
        raise QueryError("Unsupported compression algorithm", "39000")
    deflate = zlib.compressobj(wbits=-15 if algorithm == "1" else 15)
    return _packet(
        8, bytes((int(algorithm),)), *map(deflate.compress, copies.slices(packet, copies.SMALL)), deflate.flush()
    )


@implements("pgp_sym_encrypt_text", "pgp_sym_encrypt_bytea")
def encrypt_for_password(data: str | bytes, password: str, options: str = "") -> bytes:
    """A message that the password opens."""
    chosen = _options(options)
    cipher = _CIPHERS.get(chosen.get("cipher-algo", "aes128"))
    if cipher is None:
        raise QueryError("Unsupported cipher algorithm", "39000")
    number, size = cipher
    salt = secrets.token_bytes(8)
    repeated = concatenate(salt, copies.encoded(password))
    hashed = repeated if len(repeated) >= 65536 else (repeated * -(-65536 // len(repeated)))[:65536]
    key = digested(hashlib.sha256, hashed).digest()[:size]
    kind = b"t" if isinstance(data, str) else b"b"
    plain = _compressed(_packet(11, kind, bytes(5), as_bytes(data)), chosen.get("compress-algo", "0"))
    start = secrets.token_bytes(16)
    start += start[-2:]
    checked = copies.joined([start, plain, b"\xd3\x14"])
    check = digested(partial(hashlib.sha1, usedforsecurity=False), checked).digest()
    secret = _packet(18, b"\x01", feedback(key, copies.joined([checked, check])))
    return copies.joined([_packet(3, bytes((4, number, 3, _SHA256)), salt, bytes((_COUNT,))), secret])


def _opened(task: bytes, message: bytes, key: bytes, password: str) -> bytes:
    data = sequoia.call(task, message, key, copies.encoded(password))
    if data is None:
        raise QueryError("Wrong key or corrupt data", "39000")
    return data


def _text(data: bytes) -> str:
    try:
        return copies.decoded(data)
    except UnicodeDecodeError:
        raise QueryError("Not text data", "39000") from None


@implements("pgp_sym_decrypt_bytea")
def decrypt_with_password(message: bytes, password: str, options: str = "") -> bytes:
    """What a message for a password holds. Raises: 39000."""
    _options(options)
    return _opened(sequoia.WITH_PASSWORD, message, b"", password)


@implements("pgp_sym_decrypt_text")
def decrypt_text_with_password(message: bytes, password: str, options: str = "") -> str:
    """The text that a message for a password holds. Raises: 39000."""
    return _text(decrypt_with_password(message, password, options))


@implements("pgp_pub_encrypt_text", "pgp_pub_encrypt_bytea")
def encrypt_for_key(data: str | bytes, key: bytes, options: str = "") -> bytes:
    """A message that the secret key of a public one opens."""
    _options(options)
    made = sequoia.call(sequoia.ENCRYPT, as_bytes(data), key)
    if made is None:
        raise QueryError("No encryption key found", "39000")
    return made


@implements("pgp_pub_decrypt_bytea")
def decrypt_with_key(message: bytes, key: bytes, password: str = "", options: str = "") -> bytes:
    """What a message for a public key holds. Raises: 39000."""
    _options(options)
    return _opened(sequoia.WITH_KEY, message, key, password)


@implements("pgp_pub_decrypt_text")
def decrypt_text_with_key(message: bytes, key: bytes, password: str = "", options: str = "") -> str:
    """The text that a message for a public key holds. Raises: 39000."""
    return _text(decrypt_with_key(message, key, password, options))


# ---------------------------------------------------------------- armor

_ARMOR: Final = regex.compile(
    r"-----BEGIN PGP ([A-Z ]+)-----\s*?\n((?:[^\n]+\n)*?)[^\S\n]*+\n"
    r"([A-Za-z0-9+/=\s]*?)\n=([A-Za-z0-9+/]{4})\s*\n-----END PGP \1-----"
)


@cache
def _remainders() -> list[int]:
    """CRC-24's remainder for each byte."""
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
    value, remainders = 0xB704CE, _remainders()
    for piece in copies.slices(data, copies.STRETCH):
        for byte in piece:
            value = (value & 0xFFFF) << 8 ^ remainders[value >> 16 ^ byte]
    return value.to_bytes(3, "big")


@implements("pg_armor")
def armor(data: bytes, keys: Array | None = None, values: Array | None = None) -> str:
    """Data as text, with headers."""
    headers = zip(keys.elements, values.elements, strict=False) if keys is not None and values is not None else ()
    first = copies.grown(chain.from_iterable((str(key), ": ", str(value), "\n") for key, value in headers))
    lines = encode_base64(data)
    last = f"={base64.b64encode(_checksum(data)).decode()}\n-----END PGP MESSAGE-----\n"
    return copies.enclosed(
        "-----BEGIN PGP MESSAGE-----\n", [first, lines], "\n", last if lines[-1:] in ("", "\n") else "\n" + last
    )


def _corrupt() -> QueryError:
    return QueryError("Corrupt ascii-armor", "39000")


def _armored(text: str) -> tuple[str, str, str]:
    """Its lines of headers, its data and its checksum."""
    text = copies.replaced(text, "\r\n", "\n")
    seconds = SECONDS_MAX + len(text) / copies.PIECE  # only what is no armor makes the search try many ways
    try:
        if len(text) <= copies.SMALL:
            found = patiently(_ARMOR.search, text, seconds_max=seconds)
        else:
            found = on_thread(partial(_ARMOR.search, concurrent=True, timeout=seconds), text)
    except TimeoutError:
        found = None
    if found is None:
        raise _corrupt()
    return group_of(found, 2), group_of(found, 3), found[4]


@implements("pg_dearmor")
def dearmor(text: str) -> bytes:
    """The data of an armored text. Raises: 39000."""
    _, symbols, checksum = _armored(text)
    try:
        data = base64.b64decode(symbols) if len(symbols) <= copies.PIECE else decode_base64(symbols)
    except (ValueError, QueryError):
        raise _corrupt() from None
    if base64.b64decode(checksum) != _checksum(data):
        raise _corrupt()
    return data


@implements("pgp_armor_headers")
def armor_headers(text: str) -> Iterator[tuple[str, str]]:
    """(key, value) of each header. Raises: 39000."""
    headers = _armored(text)[0]
    for line in headers.splitlines() if len(headers) <= copies.SMALL else filter(None, copies.split(headers, "\n")):
        at = copies.find(line, ": ")
        yield (line, "") if at < 0 else (copies.cut(line, 0, at), copies.cut(line, at + 2, len(line)))
