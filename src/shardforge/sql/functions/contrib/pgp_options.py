"""The options of pgcrypto's OpenPGP functions. Source: PostgreSQL 15, contrib/pgcrypto/pgp-pgsql.c."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.types.tokens import check_short

SIMPLE, SALTED, ITERATED, ARGON2 = 0, 1, 3, 4
"""The string-to-key (S2K) modes, which derive a key from a password."""
DIGESTS: Final = {1: "md5", 2: "sha1", 3: "ripemd160", 8: "sha256", 9: "sha384", 10: "sha512", 11: "sha224"}
_CIPHERS: Final = {"3des": 2, "cast5": 3, "bf": 4, "blowfish": 4, "aes": 7, "aes128": 7, "aes192": 8, "aes256": 9}
_OPTION: Final = re.compile(r"[\s,]*+([^\s,=]++)\s*+=\s*+([^\s,=]++)[\s,]*+", re.ASCII)
_SWITCHES: Final = ("convert-crlf", "disable-mdc", "sess-key", "unicode-mode")


@dataclass(slots=True)
class Options:
    """The options for writing a message. Algorithms are identified by their RFC 4880 numbers."""

    cipher_algo: int = 7
    compress_algo: int = 0
    compress_level: int = 6
    convert_crlf: int = 0
    disable_mdc: int = 0
    sess_key: int = 0
    s2k_mode: int = ITERATED
    s2k_count: int = 65536
    s2k_digest_algo: int = 8
    s2k_cipher_algo: int = 0
    """The cipher that encrypts the session key with the password. 0 means the same cipher as for the data."""
    unicode_mode: int = 0


def options_of(text: str) -> Options:
    """Parse `name = value, ...`, ignoring case. Raises: 39000, 0A000."""
    check_short(text, "the list of options")
    options, text, at = Options(), text.lower().strip(), 0
    while at < len(text):
        found = _OPTION.match(text, at)
        if found is None:
            raise _illegal()
        setattr(options, found[1].replace("-", "_"), _value(found[1], found[2], options))
        at = found.end()
    return options


def _value(name: str, value: str, options: Options) -> int:
    match name:
        case "cipher-algo" | "s2k-cipher-algo":
            return _algorithm(_CIPHERS, value, "cipher")
        case "s2k-digest-algo":
            return _algorithm({digest: number for number, digest in DIGESTS.items()}, value, "digest")
        case "compress-algo":
            if _number(value, range(4)) == 3:
                raise QueryError("Unsupported compression algorithm", "39000")
            return int(value)
        case "compress-level":
            return _number(value, range(10))
        case "s2k-mode":
            return _number(value, (SIMPLE, SALTED, ITERATED))
        case "s2k-count":
            return _number(value, range(1024, 65011713) if options.s2k_mode == ITERATED else ())
    if name in _SWITCHES:
        return _number(value, (0, 1))
    if name == "debug" or name.startswith("expect-"):
        raise unsupported(f'the option "{name}" of pgcrypto')
    raise _illegal()


def _algorithm(numbers: Mapping[str, int], name: str, kind: str) -> int:
    if name not in numbers:
        raise QueryError(f"Unsupported {kind} algorithm", "39000")
    return numbers[name]


def _number(value: str, allowed: Container[int]) -> int:
    if not re.fullmatch("[0-9]{1,9}", value) or int(value) not in allowed:
        raise _illegal()
    return int(value)


def _illegal() -> QueryError:
    return QueryError("Illegal argument to function", "39000")
