"""Encrypts and decrypts OpenPGP messages with a password or a public key, for the SQL functions in `pgp`.

A message's data is encrypted with a symmetric *session key*. The packets before the data let a recipient recover that
key from a password or with a secret key. Decryption tries each such packet in turn.

Messages are written in the format that PostgreSQL writes (RFC 4880). RFC 9580 messages can also be read. The ciphers
come from the `cryptography` library. Existing OpenPGP libraries are unsuitable: they reject expired keys and old
algorithms, which would make stored data unreadable, and they lack pgcrypto's options.

Source: PostgreSQL 15, contrib/pgcrypto/pgp-{encrypt,decrypt}.c; RFC 9580, section 5.
"""

from __future__ import annotations

import bz2
import hmac
import secrets
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.contrib.pgp_keys import Key, encryption_key, keys_of
from shardforge.sql.functions.contrib.pgp_options import Options
from shardforge.sql.functions.contrib.pgp_packets import (
    CIPHERS,
    Reader,
    authenticated,
    cipher_of,
    corrupt,
    derived,
    digest_of,
    key_of_password,
    new_s2k,
    packet,
    packets,
)
from shardforge.sql.functions.strings.text import check_length

_FOR_KEY, _FOR_PASSWORD, _COMPRESSED, _UNPROTECTED, _LITERAL, _PROTECTED = 1, 3, 8, 9, 11, 18
_IGNORED_PACKETS: Final = frozenset({2, 4, 10, 21})
"""Packet types that are ignored: signatures, markers and padding."""
_MDC_HEADER: Final = b"\xd3\x14"
"""The header of the modification detection code packet, which holds the message's digest."""
_SHA1: Final = 2
_TAG_SIZE: Final = 16
_ZIP, _ZLIB, _BZIP2 = 1, 2, 3


class Literal(NamedTuple):
    """The contents of a message. `form` is b"b" for binary data, and b"t" or b"u" for text."""

    form: bytes
    data: bytes


class _Session(NamedTuple):
    """The session key that encrypts a message's data. `cipher` is 0 if the data packet specifies the cipher."""

    cipher: int
    key: bytes


@contextmanager
def _library_errors() -> Iterator[None]:
    try:
        yield
    except ValueError, OverflowError, EOFError, OSError, InvalidTag, InvalidUnwrap, zlib.error:
        raise corrupt() from None
    except UnsupportedAlgorithm:
        raise unsupported("this OpenPGP algorithm") from None


# ---------------------------------------------------------------- writing


def encrypt_with_password(literal: Literal, password: bytes, options: Options) -> bytes:
    """Encrypt a message with a password."""
    s2k, number = new_s2k(options), options.s2k_cipher_algo or options.cipher_algo
    key, sealed = key_of_password(Reader(s2k), password, cipher_of(number).key_size), b""
    if options.sess_key or number != options.cipher_algo:
        session = secrets.token_bytes(cipher_of(options.cipher_algo).key_size)
        key, sealed = session, cipher_of(number).encrypted(key, bytes((options.cipher_algo,)) + session)
    return sliced.joined([packet(_FOR_PASSWORD, bytes((4, number)), s2k, sealed), _encrypted(literal, key, options)])


def encrypt_with_key(literal: Literal, exported: bytes, options: Options) -> bytes:
    """Encrypt a message with a public key. Raises: 39000."""
    key, session = encryption_key(exported), secrets.token_bytes(cipher_of(options.cipher_algo).key_size)
    with _library_errors():
        sealed = key.scheme.sealed(key, bytes((options.cipher_algo,)), session)
    first = packet(_FOR_KEY, b"\3", key.id, bytes((key.algorithm,)), sealed)
    return sliced.joined([first, _encrypted(literal, session, options)])


def _encrypted(literal: Literal, key: bytes, options: Options) -> bytes:
    plain = packet(_LITERAL, literal.form, bytes(5), literal.data)
    if options.compress_algo and options.compress_level:
        deflate = zlib.compressobj(options.compress_level, wbits=-15 if options.compress_algo == _ZIP else 15)
        pieces = map(deflate.compress, sliced.slices(plain, sliced.SMALL))
        plain = packet(_COMPRESSED, bytes((options.compress_algo,)), *pieces, deflate.flush())
    cipher = cipher_of(options.cipher_algo)
    prefix = secrets.token_bytes(cipher.block_size)
    prefix += prefix[-2:]
    if options.disable_mdc:
        first = cipher.encrypted(key, prefix)
        return packet(_UNPROTECTED, first, cipher.encrypted(key, plain, first[2:]))
    checked = sliced.joined([prefix, plain, _MDC_HEADER])
    return packet(
        _PROTECTED, b"\1", cipher.encrypted(key, sliced.joined([checked, digest_of(_SHA1, checked).digest()]))
    )


# ---------------------------------------------------------------- reading


def decrypt_by_password(message: bytes, password: bytes) -> Literal:
    """Decrypt a message with a password. Raises: 39000."""
    sealed, decrypt = _parts(message, _FOR_PASSWORD)
    return _try_session_keys([partial(_session_by_password, Reader(body), password) for body in sealed], decrypt)


def decrypt_by_key(message: bytes, exported: bytes, password: bytes) -> Literal:
    """Decrypt a message with a secret key, which `password` unlocks. Raises: 39000."""
    keys = [key for key in keys_of(exported) if key.secret]
    if not keys:
        raise QueryError("Cannot decrypt with public key", "39000")
    sealed, decrypt = _parts(message, _FOR_KEY)
    session_sources: list[Callable[[], _Session]] = []
    for body in sealed:
        yield_point()
        for key in keys:
            fields = Reader(body)
            version = fields.number()
            recipient = fields.counted()[1:] if version == 6 else fields.take(8)
            # An all-zero key ID means that the message hides its recipient.
            if fields.number() == key.algorithm and (recipient in (key.id, key.fingerprint) or not any(recipient)):
                session_sources.append(partial(_session_by_key, fields, key, password, is_named=version != 6))
    if sealed and not session_sources:
        raise QueryError("Wrong key", "39000")
    return _try_session_keys(session_sources, decrypt)


def _parts(message: bytes, kind: int) -> tuple[list[bytes], Callable[[_Session], bytes]]:
    """Return the session key packets of type `kind`, and a function that decrypts the data with a session key."""
    sealed = []
    for tag, body in packets(message):
        if tag == kind:
            sealed.append(body)
        elif tag in (_PROTECTED, _UNPROTECTED):
            return sealed, partial(_decrypt_protected if tag == _PROTECTED else _decrypt_unprotected, body)
        elif tag not in (_FOR_KEY, _FOR_PASSWORD, *_IGNORED_PACKETS):
            break
    raise corrupt()


def _try_session_keys(session_sources: list[Callable[[], _Session]], decrypt: Callable[[_Session], bytes]) -> Literal:
    """Try each source of the session key in turn, and return the first successful decryption."""
    failure = corrupt()
    for session_source in session_sources:
        yield_point()
        try:
            with _library_errors():
                return _literal(decrypt(session_source()))
        except QueryError as error:
            if error.sqlstate != "39000":
                raise
            failure = error
    raise failure


def _session_by_password(fields: Reader, password: bytes) -> _Session:
    version = fields.number()
    if version == 6:
        _, number, mode, _ = fields.take(4)
        (algorithm, nonce_size), head = authenticated(number, mode), bytes((0xC0 | _FOR_PASSWORD, 6, number, mode))
        key = key_of_password(fields, password, cipher_of(number).key_size)
        return _Session(
            0, algorithm(derived(key, len(key), head)).decrypt(fields.take(nonce_size), fields.rest(), head)
        )
    if version != 4:
        raise corrupt()
    number = fields.number()
    key = key_of_password(fields, password, cipher_of(number).key_size)
    return _named(cipher_of(number).decrypted(key, fields.rest())) if fields.left else _Session(number, key)


def _session_by_key(fields: Reader, key: Key, password: bytes, *, is_named: bool) -> _Session:
    opened = key.scheme.opened(key, key.unlocked(password), fields, is_named=is_named)
    return _named(opened) if is_named else _Session(0, opened)


def _named(data: bytes) -> _Session:
    """Parse a cipher ID followed by a session key."""
    if not data or data[0] not in CIPHERS:
        raise corrupt()
    return _Session(data[0], data[1:])


def _decrypt_unprotected(body: bytes, session: _Session) -> bytes:
    cipher, reader = cipher_of(session.cipher), Reader(body)
    first = reader.take(cipher.block_size + 2)
    prefix, plain = cipher.decrypted(session.key, first), cipher.decrypted(session.key, reader.rest(), first[2:])
    if prefix[-4:-2] != prefix[-2:]:
        raise corrupt()
    return plain


def _decrypt_protected(body: bytes, session: _Session) -> bytes:
    reader = Reader(body)
    version = reader.number()
    if version == 2:
        return sliced.joined(list(_chunks(reader, session.key)))
    if version != 1:
        raise corrupt()
    cipher = cipher_of(session.cipher)
    whole = Reader(cipher.decrypted(session.key, reader.rest()))
    checked = whole.take(whole.left - 20)
    if not (hmac.compare_digest(digest_of(_SHA1, checked).digest(), whole.rest()) and checked.endswith(_MDC_HEADER)):
        raise corrupt()
    return checked[cipher.block_size + 2 : len(checked) - len(_MDC_HEADER)]


def _chunks(reader: Reader, session: bytes) -> Iterator[bytes]:
    """Decrypt the chunks of an AEAD-encrypted packet."""
    number, mode, size = reader.take(3)
    (algorithm, nonce_size), key_size = authenticated(number, mode), cipher_of(number).key_size
    head = bytes((0xC0 | _PROTECTED, 2, number, mode, size))
    material = derived(session, key_size + nonce_size - 8, head, reader.take(32))
    decrypt, start = algorithm(material[:key_size]).decrypt, material[key_size:]
    count = total = 0
    while reader.left > _TAG_SIZE:
        sealed = reader.take(min((64 << size) + _TAG_SIZE, reader.left - _TAG_SIZE))
        yield decrypt(start + count.to_bytes(8), sealed, head)
        count, total = count + 1, total + len(sealed) - _TAG_SIZE
        yield_point()
    decrypt(start + count.to_bytes(8), reader.rest(), head + total.to_bytes(8))  # the final tag detects truncation


def _literal(plain: bytes, *, inflated: bool = False) -> Literal:
    found = [(tag, body) for tag, body in packets(plain) if tag not in _IGNORED_PACKETS]
    if len(found) != 1:
        raise corrupt()
    tag, reader = found[0][0], Reader(found[0][1])
    if tag == _COMPRESSED and not inflated:
        return _literal(sliced.joined(list(_inflated(reader.number(), reader.rest()))), inflated=True)
    if tag != _LITERAL:
        raise corrupt()
    form, _name, _time = reader.take(1), reader.counted(), reader.take(4)
    return Literal(form, reader.rest())


def _inflated(algorithm: int, data: bytes) -> Iterator[bytes]:
    """Decompress data in chunks. Raises: 54000 if the result exceeds the maximum value size."""
    if not algorithm:
        yield data
        return
    if algorithm > _BZIP2:
        raise QueryError("Unsupported compression algorithm", "39000")
    state: Any = bz2.BZ2Decompressor() if algorithm == _BZIP2 else zlib.decompressobj(-15 if algorithm == _ZIP else 15)
    total = 0
    for piece in sliced.slices(data, sliced.SMALL):
        pending = piece
        while not state.eof and (chunk := state.decompress(pending, sliced.SMALL)):
            pending = b"" if algorithm == _BZIP2 else state.unconsumed_tail
            total += len(chunk)
            check_length(total)
            yield chunk
            yield_point()
