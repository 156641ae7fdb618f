"""Extension pgcrypto: digests, password hashes, ciphers and random bytes. For PGP see `pgp`.

Blowfish password hashing is deliberately slow, so it runs on a thread to avoid blocking other sessions.

Source: PostgreSQL 15, contrib/pgcrypto.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from shardforge.errors import QueryError, abridged, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread, yield_point
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.encoding import digested
from shardforge.sql.functions.strings.text import concatenate, cycled

RANDOM_BYTES_MAX: Final = 1024
_ITOA64: Final = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"


def as_bytes(value: str | bytes) -> bytes:
    """Convert an argument to bytes. pgcrypto's functions accept both text and bytea."""
    return sliced.encoded(value) if isinstance(value, str) else value


# ---------------------------------------------------------------- digests


def _hash(name: str) -> Callable[..., Any]:
    name = abridged(name)
    if name.lower() not in hashlib.algorithms_available or name.lower().startswith("shake"):
        raise QueryError(f'Cannot use "{name}": No such hash algorithm', "22023")
    return partial(hashlib.new, name.lower(), usedforsecurity=False)


@implements("pg_digest")
def digest(data: str | bytes, name: str) -> bytes:
    """The digest of data."""
    result: bytes = digested(_hash(name), as_bytes(data)).digest()
    return result


@implements("pg_hmac")
def hmac_of(data: str | bytes, key: str | bytes, name: str) -> bytes:
    """Compute the HMAC of data."""
    make, key = _hash(name), as_bytes(key)
    if len(key) > sliced.SMALL:  # HMAC's first step for a key that is longer than a block
        key = digested(make, key).digest()
    result: bytes = digested(partial(hmac.new, key, digestmod=make), as_bytes(data)).digest()
    return result


# ---------------------------------------------------------------- passwords


@implements("pg_crypt")
def crypt(password: str, salt: str) -> str:
    """Hash a password. The hash starts with the salt, whose prefix identifies the algorithm. Raises: 22023."""
    if salt[:3] in ("$2a", "$2y", "$2b") and salt[3:4] == "$":
        return on_thread(_blowfish, password, salt)
    if salt.startswith("$1$"):
        return _md5(sliced.encoded(password), salt[3:11].partition("$")[0].encode())
    if salt.startswith("$2") or len(salt) < 2 or salt[0] not in _ITOA64 + "_" or salt[1] not in _ITOA64:
        raise QueryError("invalid salt", "22023")
    raise unsupported("crypt() with DES", hint="Use gen_salt('bf').")


def _blowfish(password: str, salt: str) -> str:
    import bcrypt

    try:
        hashed = bcrypt.hashpw(password[:72].encode()[:72], salt[:29].encode())
    except ValueError:
        raise QueryError("invalid salt", "22023") from None
    return salt[:4] + hashed[4:].decode()


def _md5(password: bytes, salt: bytes) -> str:
    """FreeBSD's MD5 crypt: 1000 rounds of MD5, encoded in its own base-64 alphabet."""
    hash_of = partial(hashlib.md5, usedforsecurity=False)
    join: Callable[[Sequence[bytes]], bytes] = b"".join if len(password) <= sliced.SMALL else sliced.joined

    def md5(*pieces: bytes) -> bytes:
        yield_point()
        result: bytes = digested(hash_of, join(pieces)).digest()
        return result

    inner, length = md5(password, salt, password), len(password)
    first = [password, b"$1$", salt, *cycled(inner, length)]
    while length:
        first.append(b"\0" if length & 1 else password[:1])
        length >>= 1
    final = md5(*first)
    for number in range(1000):
        head, tail = (password, final) if number & 1 else (final, password)
        final = md5(head, salt if number % 3 else b"", password if number % 7 else b"", tail)
    order = ((0, 6, 12), (1, 7, 13), (2, 8, 14), (3, 9, 15), (4, 10, 5))
    text = "".join(_base64(final[a] << 16 | final[b] << 8 | final[c], 4) for a, b, c in order)
    return f"$1${salt.decode()}${text}{_base64(final[11], 2)}"


def _base64(value: int, count: int) -> str:
    return "".join(_ITOA64[value >> 6 * place & 63] for place in range(count))


@implements("pg_gen_salt", "pg_gen_salt_rounds")
def gen_salt(kind: str, rounds: int = 0) -> str:
    """A new salt for `crypt`. Raises: 22023."""
    kind = abridged(kind).lower()
    if kind in ("des", "xdes"):
        raise unsupported(f"gen_salt('{kind}')", hint="Use gen_salt('bf').")
    if kind not in ("bf", "md5"):
        raise QueryError("gen_salt: Unknown salt algorithm", "22023")
    if not (4 <= (rounds or 6) <= 31 if kind == "bf" else rounds in (0, 1000)):
        raise QueryError("gen_salt: Incorrect number of rounds", "22023")
    if kind == "md5":
        return "$1$" + "".join(secrets.choice(_ITOA64) for _ in range(8))
    import bcrypt

    return bcrypt.gensalt(rounds or 6, prefix=b"2a").decode()


# ---------------------------------------------------------------- ciphers

_CIPHER: Final = re.compile(r"(aes|rijndael|bf|blowfish)(?:-(cbc|ecb))?(?:/pad:(pkcs|none))?")


def _cipher(name: str, key: bytes, iv: bytes) -> tuple[Any, int, bool]:
    """Return the cipher, its block size in bytes, and whether the last block is padded."""
    from cryptography.hazmat.decrepit.ciphers.algorithms import Blowfish
    from cryptography.hazmat.primitives.ciphers import Cipher, modes
    from cryptography.hazmat.primitives.ciphers.algorithms import AES

    name = abridged(name)
    found = _CIPHER.fullmatch(name.lower())
    if found is None:
        raise QueryError(f'Cannot use "{name}": No such cipher algorithm', "22023")
    algorithm: Any
    if found[1] in ("aes", "rijndael"):
        size = next((size for size in (16, 24, 32) if len(key) <= size), 0)
        if not size:
            raise QueryError("encrypt error: Key was too big", "39000")
        algorithm, block = AES(key.ljust(size, b"\0")), 16
    else:
        algorithm, block = Blowfish(key[:56].ljust(4, b"\0")), 8
    mode: Any = modes.ECB() if found[2] == "ecb" else modes.CBC(iv[:block].ljust(block, b"\0"))
    return Cipher(algorithm, mode), block, found[3] != "none"


@implements("pg_encrypt")
def encrypt(data: bytes, key: bytes, name: str) -> bytes:
    """Encrypt data with a key. Raises: 39000, 22023."""
    return encrypt_iv(data, key, b"", name)


@implements("pg_encrypt_iv")
def encrypt_iv(data: bytes, key: bytes, start: bytes, name: str) -> bytes:
    """`encrypt` with an initialization vector."""
    cipher, block, padded = _cipher(name, key, start)
    if padded:
        fill = block - len(data) % block
        data = concatenate(data, bytes([fill]) * fill)
    if len(data) % block:
        raise QueryError("encrypt error: Encryption failed", "39000")
    return _run_cipher(cipher.encryptor(), data)


def _run_cipher(cipher: Any, data: bytes) -> bytes:
    """Run whole blocks through an encryptor or a decryptor."""
    return sliced.joined([*map(cipher.update, sliced.slices(data, sliced.SMALL)), cipher.finalize()])


@implements("pg_decrypt")
def decrypt(data: bytes, key: bytes, name: str) -> bytes:
    """The inverse of `encrypt`. Raises: 39000, 22023."""
    return decrypt_iv(data, key, b"", name)


@implements("pg_decrypt_iv")
def decrypt_iv(data: bytes, key: bytes, start: bytes, name: str) -> bytes:
    """`decrypt` with an initialization vector."""
    cipher, block, padded = _cipher(name, key, start)
    if len(data) % block:
        raise QueryError("decrypt error: Decryption failed", "39000")
    plain = _run_cipher(cipher.decryptor(), data)
    if not padded:
        return plain
    fill = plain[-1] if plain else 0
    if not 0 < fill <= block or plain[-fill:] != bytes([fill]) * fill:
        raise QueryError("decrypt error: Decryption failed", "39000")
    return plain[: len(plain) - fill]


# ---------------------------------------------------------------- random


@implements("pg_random_bytes")
def gen_random_bytes(count: int) -> bytes:
    """`count` random bytes."""
    if not 1 <= count <= RANDOM_BYTES_MAX:
        raise QueryError("Length not in range", "39000")
    return secrets.token_bytes(count)
