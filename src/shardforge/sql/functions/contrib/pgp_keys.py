"""Parses OpenPGP public and secret keys, and uses them to encrypt and decrypt session keys.

A session key is the random symmetric key that encrypts the data of one message (see `pgp_messages`). Each public-key
algorithm is a subclass of `Scheme`. As in PostgreSQL, the caller's keys are trusted: signatures are not verified, and
expiry is ignored.

Source: RFC 9580, sections 5.1 and 5.5; the IETF's "Post-Quantum Cryptography in OpenPGP" for ML-KEM.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric import ec, mlkem, padding, rsa, x448, x25519
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_wrap
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.contrib.pgp_packets import (
    Reader,
    authenticated,
    checksum,
    cipher_of,
    corrupt,
    derived,
    digest_of,
    key_of_password,
    mpi,
    packets,
)

_SIGNATURE, _SECRET_KEY, _PUBLIC_KEY, _SECRET_SUBKEY, _PUBLIC_SUBKEY = 2, 5, 6, 7, 14
_SUBKEY_REVOCATION: Final = 0x28
_KEY_FLAGS, _MAY_ENCRYPT = 27, 0x0C
_BITS_MAX: Final = 16384


# ---------------------------------------------------------------- algorithms


class Scheme(ABC):
    """A public-key algorithm, together with the public part of one key.

    Some packets store the one-byte ID of the data's cipher with the session key. In the methods, `named` is that byte,
    and `is_named` is whether the packet has it.
    """

    @abstractmethod
    def sealed(self, key: Key, named: bytes, session: bytes) -> bytes:
        """Encrypt a session key, and return the fields of the packet that carries it."""

    @abstractmethod
    def opened(self, key: Key, secret: Reader, fields: Reader, *, is_named: bool) -> bytes:
        """Reverse `sealed` using the key's secret part, and return `named + session`."""


def _without_checksum(data: bytes, *, is_named: bool) -> bytes:
    if not hmac.compare_digest(checksum(data[is_named:-2]), data[-2:]):
        raise corrupt()
    return data[:-2]


def _numbers(reader: Reader, count: int) -> list[int]:
    numbers = [int.from_bytes(reader.mpi()) for _ in range(count)]
    if any(number.bit_length() > _BITS_MAX for number in numbers):
        raise unsupported(f"an OpenPGP key of more than {_BITS_MAX} bits")
    return numbers


class _Rsa(Scheme):
    def __init__(self, public: Reader) -> None:
        self._n, self._e = _numbers(public, 2)

    def sealed(self, key: Key, named: bytes, session: bytes) -> bytes:
        public = rsa.RSAPublicNumbers(self._e, self._n).public_key()
        return mpi(public.encrypt(named + session + checksum(session), padding.PKCS1v15()))

    def opened(self, key: Key, secret: Reader, fields: Reader, *, is_named: bool) -> bytes:
        d, p, q = _numbers(secret, 3)
        if p * q != self._n or min(p, q) < 3 or not self._n & 1:
            raise corrupt()
        public = rsa.RSAPublicNumbers(self._e, self._n)
        numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
        # Skip the library's validation, whose primality tests would cost about 0.1 s per row.
        private = numbers.private_key(unsafe_skip_rsa_key_validation=True)
        plain = private.decrypt(fields.mpi().rjust((private.key_size + 7) // 8, b"\0"), padding.PKCS1v15())
        return _without_checksum(plain, is_named=is_named)


def _power(base: int, exponent: int, modulus: int) -> int:
    """`pow`, one byte of the exponent at a time, so that it can yield."""
    result = 1
    for byte in exponent.to_bytes((exponent.bit_length() + 7) // 8):
        result = pow(result, 256, modulus) * pow(base, byte, modulus) % modulus
        yield_point()
    return result


class _Elgamal(Scheme):
    def __init__(self, public: Reader) -> None:
        self._p, self._g, self._y = _numbers(public, 3)
        self._size = (self._p.bit_length() + 7) // 8

    def sealed(self, key: Key, named: bytes, session: bytes) -> bytes:
        if self._size < 128:
            raise QueryError("Elgamal keys must be at least 1024 bits long", "39000")
        plain = named + session + checksum(session)
        filling = bytes(1 + secrets.randbelow(255) for _ in range(self._size - len(plain) - 3))
        message, k = int.from_bytes(b"\2" + filling + b"\0" + plain), 1 + secrets.randbelow(self._p - 2)
        pair = _power(self._g, k, self._p), message * _power(self._y, k, self._p) % self._p
        return b"".join(mpi(number.to_bytes(self._size)) for number in pair)

    def opened(self, key: Key, secret: Reader, fields: Reader, *, is_named: bool) -> bytes:
        (x,), (first, second) = _numbers(secret, 1), _numbers(fields, 2)
        if self._p < 3:
            raise corrupt()
        padded = (second * pow(_power(first, x, self._p), -1, self._p) % self._p).to_bytes(self._size)
        if not padded.startswith(b"\0\2"):
            raise corrupt()
        return _without_checksum(padded[2:].partition(b"\0")[2], is_named=is_named)


_CURVE_25519: Final = bytes.fromhex("2b060104019755010501")
_CURVES: Final[dict[bytes, Callable[[], ec.EllipticCurve]]] = {
    bytes.fromhex("2a8648ce3d030107"): ec.SECP256R1,
    bytes.fromhex("2b81040022"): ec.SECP384R1,
    bytes.fromhex("2b81040023"): ec.SECP521R1,
    bytes.fromhex("2b2403030208010107"): ec.BrainpoolP256R1,
    bytes.fromhex("2b240303020801010b"): ec.BrainpoolP384R1,
    bytes.fromhex("2b240303020801010d"): ec.BrainpoolP512R1,
}


class _Ecdh(Scheme):
    def __init__(self, public: Reader) -> None:
        self._oid, self._point, self._kdf = public.counted(), public.mpi(), public.counted()

    def _curve(self) -> ec.EllipticCurve:
        if self._oid not in _CURVES:
            raise unsupported("this elliptic curve of an OpenPGP key")
        return _CURVES[self._oid]()

    def _wrapping_key(self, key: Key, private: Any, point: bytes) -> bytes:
        if self._oid == _CURVE_25519:
            shared = private.exchange(x25519.X25519PublicKey.from_public_bytes(point[1:]))
        else:
            shared = private.exchange(ec.ECDH(), ec.EllipticCurvePublicKey.from_encoded_point(self._curve(), point))
        _, digest, cipher = self._kdf
        described = bytes((len(self._oid), *self._oid, key.algorithm, len(self._kdf), *self._kdf))
        state = digest_of(digest, b"\0\0\0\1" + shared + described + b"Anonymous Sender    " + key.fingerprint)
        return bytes(state.digest()[: cipher_of(cipher).key_size])

    def sealed(self, key: Key, named: bytes, session: bytes) -> bytes:
        private: Any
        if self._oid == _CURVE_25519:
            private = x25519.X25519PrivateKey.generate()
            point = b"\x40" + private.public_key().public_bytes_raw()
        else:
            private = ec.generate_private_key(self._curve())
            point = private.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        plain = named + session + checksum(session)
        fill = 8 - len(plain) % 8
        wrapped = aes_key_wrap(self._wrapping_key(key, private, self._point), plain + bytes((fill,)) * fill)
        return mpi(point) + bytes((len(wrapped),)) + wrapped

    def opened(self, key: Key, secret: Reader, fields: Reader, *, is_named: bool) -> bytes:
        private: Any
        if self._oid == _CURVE_25519:
            private = x25519.X25519PrivateKey.from_private_bytes(secret.mpi().rjust(32, b"\0")[::-1])
        else:
            private = ec.derive_private_key(int.from_bytes(secret.mpi()), self._curve())
        padded = aes_key_unwrap(self._wrapping_key(key, private, fields.mpi()), fields.counted())
        return _without_checksum(padded[: -padded[-1]], is_named=is_named)


_MONTGOMERY: Final[dict[int, tuple[Any, Any]]] = {
    32: (x25519.X25519PrivateKey, x25519.X25519PublicKey),
    56: (x448.X448PrivateKey, x448.X448PublicKey),
}
_LATTICES: Final[dict[int, tuple[Any, Any, int, int]]] = {
    32: (mlkem.MLKEM768PrivateKey, mlkem.MLKEM768PublicKey, 1184, 1088),
    56: (mlkem.MLKEM1024PrivateKey, mlkem.MLKEM1024PublicKey, 1568, 1568),
}
"""The ML-KEM variant paired with each curve: its key classes, public key size and ciphertext size."""


class _Montgomery(Scheme):
    """X25519 or X448, distinguished by point size, and optionally combined with ML-KEM."""

    def __init__(self, size: int, public: Reader, *, hybrid: bool = False) -> None:
        self._size = size
        self._point = public.take(size)
        self._lattice = public.take(_LATTICES[size][2]) if hybrid else b""

    def _wrapping_key(self, key: Key, ephemeral: bytes, shared: bytes, of_lattice: bytes) -> bytes:
        if self._lattice:
            domain = bytes((key.algorithm,)) + b"OpenPGPCompositeKDFv1\x15"
            return hashlib.sha3_256(of_lattice + shared + ephemeral + self._point + domain).digest()
        if self._size == 32:
            return derived(ephemeral + self._point + shared, 16, b"OpenPGP X25519")
        return derived(ephemeral + self._point + shared, 32, b"OpenPGP X448", long=True)

    def sealed(self, key: Key, named: bytes, session: bytes) -> bytes:
        private_class, public_class = _MONTGOMERY[self._size]
        private = private_class.generate()
        ephemeral: bytes = private.public_key().public_bytes_raw()
        shared, lattice_secret, capsule = private.exchange(public_class.from_public_bytes(self._point)), b"", b""
        if self._lattice:
            lattice_secret, capsule = _LATTICES[self._size][1].from_public_bytes(self._lattice).encapsulate()
        wrapped = named + aes_key_wrap(self._wrapping_key(key, ephemeral, shared, lattice_secret), session)
        return ephemeral + capsule + bytes((len(wrapped),)) + wrapped

    def opened(self, key: Key, secret: Reader, fields: Reader, *, is_named: bool) -> bytes:
        private_class, public_class = _MONTGOMERY[self._size]
        private, ephemeral = private_class.from_private_bytes(secret.take(self._size)), fields.take(self._size)
        shared, lattice_secret = private.exchange(public_class.from_public_bytes(ephemeral)), b""
        if self._lattice:
            lattice_class, _, _, capsule_size = _LATTICES[self._size]
            lattice_secret = lattice_class.from_seed_bytes(secret.take(64)).decapsulate(fields.take(capsule_size))
        wrapped = fields.counted()
        wrapping = self._wrapping_key(key, ephemeral, shared, lattice_secret)
        return wrapped[:is_named] + aes_key_unwrap(wrapping, wrapped[is_named:])


_SCHEMES: Final[dict[int, Callable[[Reader], Scheme]]] = {
    1: _Rsa,
    2: _Rsa,
    16: _Elgamal,
    18: _Ecdh,
    25: partial(_Montgomery, 32),
    26: partial(_Montgomery, 56),
    35: partial(_Montgomery, 32, hybrid=True),
    36: partial(_Montgomery, 56, hybrid=True),
}
"""The public-key algorithms that can encrypt, by OpenPGP algorithm ID."""


# ---------------------------------------------------------------- keys


@dataclass(slots=True)
class Key:
    """A key or subkey whose algorithm can encrypt."""

    tag: int
    algorithm: int
    scheme: Scheme
    public: bytes
    secret: bytes
    """The rest of the key packet: the secret part, which a password may protect. Empty for a public key."""
    for_encryption: bool
    """False if the key's signatures assign it another purpose or revoke it."""
    revoked: bool = False

    @property
    def version(self) -> int:
        """The version of the key packet: 4 or 6."""
        return self.public[0]

    @property
    def fingerprint(self) -> bytes:
        """The digest of the key's public part."""
        if self.version == 6:
            return hashlib.sha256(b"\x9b" + len(self.public).to_bytes(4) + self.public).digest()
        return hashlib.sha1(b"\x99" + len(self.public).to_bytes(2) + self.public, usedforsecurity=False).digest()

    @property
    def id(self) -> bytes:
        """The eight-byte key ID by which messages refer to the key."""
        return self.fingerprint[:8] if self.version == 6 else self.fingerprint[-8:]

    def unlocked(self, password: bytes) -> Reader:
        """A reader of the key's decrypted secret part. Raises: 39000."""
        reader = Reader(self.secret)
        protection = reader.number()
        if not protection:
            return reader
        if not password:
            raise QueryError("Need password for secret key", "39000")
        if protection < 253:
            raise unsupported("secret key protection that predates RFC 2440")
        reader.take(self.version == 6)  # the length of the next fields
        number = reader.number()
        cipher, mode = cipher_of(number), reader.number() if protection == 253 else 0
        reader.take(self.version == 6)  # the length of the S2K
        key = key_of_password(reader, password, cipher.key_size)
        if protection == 253:
            (algorithm, nonce_size), head = authenticated(number, mode), bytes((0xC0 | self.tag,))
            key = derived(key, len(key), head + bytes((self.version, number, mode)))
            return Reader(algorithm(key).decrypt(reader.take(nonce_size), reader.rest(), head + self.public))
        iv = reader.take(cipher.block_size)
        plain = cipher.decrypted(key, reader.rest(), iv)
        if protection == 255:
            return Reader(_without_checksum(plain, is_named=False))
        if not hmac.compare_digest(hashlib.sha1(plain[:-20], usedforsecurity=False).digest(), plain[-20:]):
            raise corrupt()
        return Reader(plain)


def keys_of(data: bytes) -> list[Key]:
    """Return the keys in exported key data whose algorithms can encrypt. Raises: 39000."""
    keys: list[Key] = []
    last: Key | None = None
    primaries = 0
    for tag, body in packets(data):
        if tag in (_SECRET_KEY, _PUBLIC_KEY, _SECRET_SUBKEY, _PUBLIC_SUBKEY):
            primaries += tag in (_SECRET_KEY, _PUBLIC_KEY)
            if primaries > 1:
                raise QueryError("Several keys given - pgcrypto does not handle keyring", "39000")
            last = _key(tag, body)
            keys += filter(None, [last])
        elif tag == _SIGNATURE and last is not None:
            _note_signature(last, Reader(body))
    return keys


def _key(tag: int, body: bytes) -> Key | None:
    reader = Reader(body)
    version, _created, algorithm = reader.number(), reader.take(4), reader.number()
    if version not in (4, 6):
        raise QueryError("Only V4 and V6 key packets are supported", "39000")
    if algorithm not in _SCHEMES:
        return None
    if len(body) > sliced.SMALL:
        raise corrupt()
    reader.take(4 if version == 6 else 0)  # the length of the public part
    scheme = _SCHEMES[algorithm](reader)
    return Key(tag, algorithm, scheme, body[: reader.at], reader.rest(), tag in (_SECRET_SUBKEY, _PUBLIC_SUBKEY))


def _note_signature(key: Key, signature: Reader) -> None:
    """Update a key's usage and revocation flags from a signature that follows it."""
    version = signature.number()
    if version not in (4, 6):
        return
    key.revoked |= signature.number() == _SUBKEY_REVOCATION
    signature.take(2)
    hashed = Reader(signature.take(signature.number(4 if version == 6 else 2)))
    while hashed.left:
        yield_point()
        field = hashed.take(hashed.length(hashed.number()))
        if len(field) > 1 and field[0] & 0x7F == _KEY_FLAGS:
            key.for_encryption = bool(field[1] & _MAY_ENCRYPT)


def encryption_key(data: bytes) -> Key:
    """Return the newest encryption subkey in exported key data, or else the primary key. Raises: 39000."""
    keys = [key for key in keys_of(data) if key.for_encryption and not key.revoked]
    if not keys:
        raise QueryError("No encryption key found", "39000")
    return max(keys, key=lambda key: (key.tag in (_SECRET_SUBKEY, _PUBLIC_SUBKEY), key.public[1:5]))
