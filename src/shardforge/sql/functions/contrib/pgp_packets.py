"""OpenPGP packets, symmetric ciphers and password-based key derivation. Source: RFC 9580, sections 3 to 5."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from cryptography.hazmat.decrepit.ciphers import algorithms as old
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import Cipher, aead, algorithms, modes
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread, yield_point
from shardforge.sql.functions.contrib.pgp_options import ARGON2, DIGESTS, ITERATED, SALTED, SIMPLE, Options
from shardforge.sql.functions.strings.encoding import digested
from shardforge.sql.functions.strings.text import concatenate

ARGON2_MEMORY_MAX: Final = 1 << 20
"""The most memory, in kilobytes, that deriving a key with Argon2 may use."""


def corrupt() -> QueryError:
    """Build the error used for every defect in a message, so that errors reveal nothing about its contents."""
    return QueryError("Wrong key or corrupt data", "39000")


# ---------------------------------------------------------------- packets


class Reader:
    """Reads the fields of a packet. Its methods raise 39000 at the end of the data."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    @property
    def left(self) -> int:
        """The number of unread bytes."""
        return len(self.data) - self.at

    def take(self, size: int) -> bytes:
        """Read `size` bytes."""
        if not 0 <= size <= self.left:
            raise corrupt()
        self.at += size
        return self.data[self.at - size : self.at]

    def rest(self) -> bytes:
        """Read the remaining bytes."""
        return self.take(self.left)

    def number(self, size: int = 1) -> int:
        """Read an unsigned integer."""
        return int.from_bytes(self.take(size))

    def counted(self) -> bytes:
        """Read a byte string with a one-byte length prefix."""
        return self.take(self.number())

    def mpi(self) -> bytes:
        """Read a multiprecision integer, and return its bytes."""
        return self.take((self.number(2) + 7) // 8)

    def length(self, first: int) -> int:
        """Read the rest of a one-, two- or five-byte length whose first byte is `first`."""
        if first < 192:
            return first
        return self.number(4) if first == 255 else (first - 192 << 8) + self.number() + 192


def packets(data: bytes) -> Iterator[tuple[int, bytes]]:
    """The type and the body of each packet."""
    reader = Reader(data)
    while reader.left:
        yield_point()
        head = reader.number()
        if not head & 0x80:
            raise corrupt()
        if not head & 0x40:  # the format of RFC 1991
            yield head >> 2 & 15, reader.rest() if head & 3 == 3 else reader.take(reader.number(1 << (head & 3)))
            continue
        pieces = []
        while 224 <= (first := reader.number()) < 255:
            pieces.append(reader.take(1 << (first & 31)))
            yield_point()
        yield head & 63, sliced.joined([*pieces, reader.take(reader.length(first))])


def packet(tag: int, *body: bytes) -> bytes:
    """Encode a packet of type `tag`."""
    size = sum(map(len, body))
    length = bytes((size,)) if size < 192 else b"\xff" + size.to_bytes(4)
    return sliced.joined([bytes((0xC0 | tag,)), length, *body])


def mpi(data: bytes) -> bytes:
    """Encode big-endian bytes as a multiprecision integer."""
    return int.from_bytes(data).bit_length().to_bytes(2) + data.lstrip(b"\0")


def checksum(data: bytes) -> bytes:
    """The sum of the bytes of a key."""
    return (sum(data) & 0xFFFF).to_bytes(2)


# ---------------------------------------------------------------- ciphers


class Symmetric(NamedTuple):
    """A block cipher, with its key size and block size in bytes."""

    algorithm: Any
    key_size: int
    block_size: int

    def encrypted(self, key: bytes, data: bytes, start: bytes = b"") -> bytes:
        """Encrypt in CFB mode. The key stream is the CBC encryption of the IV followed by the data."""
        encrypt = Cipher(self.algorithm(key), modes.CBC(bytes(self.block_size))).encryptor().update
        return self._with_key_stream(encrypt, data, start)

    def decrypted(self, key: bytes, data: bytes, start: bytes = b"") -> bytes:
        """Decrypt in CFB mode. The key stream of each block is the encryption of the previous ciphertext block."""
        if len(key) != self.key_size:
            raise corrupt()
        encrypt = Cipher(self.algorithm(key), modes.ECB()).encryptor().update
        return self._with_key_stream(encrypt, data, start)

    def _with_key_stream(self, encrypt: Callable[[bytes], bytes], data: bytes, iv: bytes) -> bytes:
        output, stream = [], encrypt(iv or bytes(self.block_size))
        for piece in sliced.slices(data, sliced.SMALL):
            stream += encrypt(piece)
            output.append(_xor(piece, stream))
            stream = stream[len(piece) :]
        return sliced.joined(output)


def _xor(piece: bytes, stream: bytes) -> bytes:
    return (int.from_bytes(piece) ^ int.from_bytes(stream[: len(piece)])).to_bytes(len(piece))


CIPHERS: Final = {
    2: Symmetric(old.TripleDES, 24, 8),
    3: Symmetric(old.CAST5, 16, 8),
    4: Symmetric(old.Blowfish, 16, 8),
    **{7 + n: Symmetric(algorithms.AES, 16 + 8 * n, 16) for n in range(3)},
    **{11 + n: Symmetric(old.Camellia, 16 + 8 * n, 16) for n in range(3)},
}


def cipher_of(number: int) -> Symmetric:
    """Return the cipher with this ID. Raises: 39000."""
    if number not in CIPHERS:
        raise QueryError("Unsupported cipher algorithm", "39000")
    return CIPHERS[number]


def authenticated(cipher: int, mode: int) -> tuple[Any, int]:
    """Return the class of an AEAD cipher and its nonce size in bytes. Raises: 0A000."""
    if cipher_of(cipher).algorithm is not algorithms.AES or mode not in (2, 3):
        raise unsupported("authenticated encryption in OpenPGP other than AES with OCB or GCM")
    return (aead.AESOCB3, 15) if mode == 2 else (aead.AESGCM, 12)


def derived(secret: bytes, size: int, info: bytes, salt: bytes | None = None, *, long: bool = False) -> bytes:
    """Derive a key using HKDF with SHA-256, or with SHA-512 if `long` is set."""
    return HKDF(hashes.SHA512() if long else hashes.SHA256(), size, salt, info).derive(secret)


def digest_of(number: int, data: bytes = b"") -> Any:
    """Return a hash object for the algorithm with this ID, updated with `data`. Raises: 39000."""
    if DIGESTS.get(number) not in hashlib.algorithms_available:
        raise QueryError("Unsupported digest algorithm", "39000")
    return digested(lambda *first: hashlib.new(DIGESTS[number], *first, usedforsecurity=False), data)


# ---------------------------------------------------------------- passwords


def _count(coded: int) -> int:
    return 16 + (coded & 15) << (coded >> 4) + 6


def new_s2k(options: Options) -> bytes:
    """Return a string-to-key (S2K) specifier with a new salt."""
    fields = bytes((options.s2k_mode, options.s2k_digest_algo))
    if options.s2k_mode != SIMPLE:
        fields += secrets.token_bytes(8)
    if options.s2k_mode == ITERATED:
        fields += bytes((next(coded for coded in range(256) if _count(coded) >= options.s2k_count),))
    return fields


def key_of_password(s2k: Reader, password: bytes, size: int) -> bytes:
    """Read an S2K specifier, as written by `new_s2k`, and derive the key from the password."""
    mode = s2k.number()
    if mode == ARGON2:
        salt, (passes, lanes, memory) = s2k.take(16), s2k.take(3)
        if 1 << memory > ARGON2_MEMORY_MAX:
            raise unsupported("Argon2 with more than 1 GB of memory")
        argon2 = Argon2id(salt=salt, length=size, iterations=passes, lanes=lanes, memory_cost=1 << memory)
        return on_thread(argon2.derive, password)
    if mode not in (SIMPLE, SALTED, ITERATED):
        raise QueryError("Bad S2K mode", "39000")
    digest = s2k.number()
    salted = password if mode == SIMPLE else concatenate(s2k.take(8), password)
    count = max(_count(s2k.number()), len(salted)) if mode == ITERATED else len(salted)
    repeated = salted * (sliced.SMALL // len(salted)) if 0 < len(salted) < sliced.SMALL else salted
    key, zeros = b"", b""
    while len(key) < size:
        state = digest_of(digest, zeros)
        for done in range(0, count, len(repeated) or 1):
            for piece in sliced.slices(memoryview(repeated)[: count - done], sliced.SMALL):
                state.update(piece)
            yield_point()
        key, zeros = key + state.digest(), zeros + b"\0"
    return key[:size]
