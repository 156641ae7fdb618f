"""Defines the format of backup files: blocks of key-value pairs, followed by an index and a footer.

    block ... block  index  footer:20      footer: index offset (8), its length (4), its CRC-32C (4), "SFB1"

A block is a MessagePack list of (engine key, value), compressed with Zstandard. The index is a `FileIndex`, encoded the
same way. The CRC-32C of a block or index covers the stored bytes, so it can be verified without the key.

With encryption, each block and the index is stored as a 12-byte nonce followed by the AES-256-GCM ciphertext of the
compressed bytes. The file name and position are authenticated as associated data, so blocks cannot be swapped. The
cipher key is derived from a key in the key file and the destination's salt.
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import google_crc32c
import msgspec

from shardforge import limits
from shardforge.backup.keys import ORIGINAL, Key, KeyFile, MissingKey, name_of
from shardforge.encoding.compression import FrameError, compressed, decompressed
from shardforge.errors import StorageError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

FILE_BYTES: Final = limits.declare(__name__, "FILE_BYTES", 24 << 20, small=1500)
"""A file ends with the block that reaches this size. The limit keeps a file within memory that the heap reuses."""
_FOOTER: Final = struct.Struct(">QII4s")
_MAGIC: Final = b"SFB1"
_NONCE_BYTES: Final = 12
_KEY_LABEL: Final = re.compile(rb"key ([0-9a-f]{8})\n")
"""Matches the line with the key id that precedes an encrypted document, unless the destination's first key was used.

With this id, a reader can distinguish a missing key from corruption.
"""

Pairs = list[tuple[bytes, bytes]]


class Block(msgspec.Struct, frozen=True, array_like=True):
    """The index entry of a block: its position, checksum and key range."""

    offset: int
    length: int
    crc: int
    first: bytes
    """`first` and `last` are engine keys: `v`, the user key, and the complement of the commit timestamp.

    See docs/internals/backup-format.md.
    """
    last: bytes
    count: int


class FileIndex(msgspec.Struct, frozen=True):
    """The index of a file's contents."""

    blocks: tuple[Block, ...]
    cursor: bytes
    """The cursor at which the backup's next file starts. Empty in the last file."""
    start: bytes | None = None
    """The cursor at which this file starts. None in merged files and in files of release 0.4.0."""


_pairs = msgspec.msgpack.Decoder(Pairs)
_index = msgspec.msgpack.Decoder(FileIndex)


class Codec:
    """Compresses data and, if there is a key, encrypts it.

    Calls take milliseconds and release the GIL, so run them on a thread.
    """

    def __init__(
        self,
        keys: Sequence[Key] = (),
        salt: bytes = b"",
        file: KeyFile | None = None,
        nonce: Callable[[int], bytes] = os.urandom,
    ) -> None:
        """The first of `keys` encrypts, and any of them can decrypt. `file` is the key file they were read from."""
        self.keys, self.file, self._nonce = keys, file, nonce
        self.key = keys[0].id if keys else ORIGINAL
        """The id of the key that encrypts new data."""
        self._ciphers = {key.id: _cipher(key.secret, salt) for key in keys}

    def seal_document(self, data: bytes, name: str) -> bytes:
        """Return the bytes to store for a document, such as a manifest. Without a key it stays plain text."""
        if not self.keys:
            return data
        return (b"" if self.key == ORIGINAL else f"key {self.key}\n".encode()) + self.seal(data, name)

    def open_document(self, stored: bytes, name: str) -> bytes | MissingKey:
        """Return the contents of a stored document. Raises StorageError XX001."""
        if not self.keys:
            return stored
        label = _KEY_LABEL.match(stored)
        key, sealed = (label[1].decode(), stored[label.end() :]) if label else (ORIGINAL, stored)
        if key not in self._ciphers:
            return MissingKey(f"{name_of(key)} is needed, and is not in the key file")
        return self.open(sealed, name)

    def seal(self, data: bytes, where: str) -> bytes:
        """Compress and encrypt data. `where` is its file name and position, which decryption must repeat."""
        return self.seal_compressed(compressed(data), where)

    def seal_compressed(self, packed: bytes, where: str) -> bytes:
        """Like `seal`, for data that is already compressed."""
        if not self.keys:
            return packed
        nonce = self._nonce(_NONCE_BYTES)
        return nonce + self._ciphers[self.key].encrypt(nonce, packed, where.encode())

    def decrypt(self, stored: bytes, where: str) -> bytes:
        """Decrypt the data that was sealed at `where`, without decompressing it. Raises StorageError XX001."""
        if not self.keys:
            return stored
        from cryptography.exceptions import InvalidTag

        for cipher in self._ciphers.values():
            with suppress(InvalidTag, ValueError):  # wrong key, or the data is shorter than a nonce
                return cipher.decrypt(stored[:_NONCE_BYTES], stored[_NONCE_BYTES:], where.encode())
        raise damaged(where)

    def open(self, stored: bytes, where: str) -> bytes:
        """Decrypt and decompress the data that was sealed at `where`. Raises StorageError XX001."""
        return _decompressed(self.decrypt(stored, where), where)


def _cipher(secret: bytes, salt: bytes) -> AESGCM:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # few backups need it
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return AESGCM(HKDF(SHA256(), 32, salt, b"shardforge backup").derive(secret))


def _decompressed(packed: bytes, where: str) -> bytes:
    try:
        return decompressed(packed)
    except FrameError as error:
        raise damaged(where) from error


def damaged(where: str) -> StorageError:
    """Return the error for corrupt backup data."""
    return StorageError(f"the backup is corrupt: {where}", "XX001")


def crc_of(data: bytes) -> int:
    """The CRC-32C of stored bytes."""
    return int(google_crc32c.value(data))


class FileWriter:
    """Builds one backup file in memory."""

    def __init__(self, codec: Codec, where: str) -> None:
        self._codec = codec
        self.where = where
        self._parts: list[bytes] = []
        self._blocks: list[Block] = []
        self.size = 0

    def add(self, data: bytes, first: bytes, last: bytes, count: int, *, is_compressed: bool) -> None:
        """Append a block of pairs."""
        stored = self._codec.seal_compressed(data if is_compressed else compressed(data), f"{self.where}:{self.size}")
        self._blocks.append(Block(self.size, len(stored), crc_of(stored), first, last, count))
        self._parts.append(stored)
        self.size += len(stored)

    @property
    def count(self) -> int:
        """The number of pairs in the file."""
        return sum(block.count for block in self._blocks)

    def finish(self, cursor: bytes, start: bytes | None = None) -> bytes:
        """Return the complete file, with its index and footer."""
        contents = FileIndex(tuple(self._blocks), cursor, start)
        index = self._codec.seal(msgspec.msgpack.encode(contents), f"{self.where}:index")
        return b"".join((*self._parts, index, _FOOTER.pack(self.size, len(index), crc_of(index), _MAGIC)))


FOOTER_BYTES: Final = _FOOTER.size


def parse_footer(footer: bytes, where: str) -> tuple[int, int, int]:
    """Parse a file's footer into the offset, length and checksum of the index. Raises StorageError XX001."""
    if len(footer) != FOOTER_BYTES or not footer.endswith(_MAGIC):
        raise damaged(where)
    position, length, crc, _ = _FOOTER.unpack(footer)
    return position, length, crc


def read_index(codec: Codec, stored: bytes, crc: int, where: str) -> FileIndex:
    """Verify and decode a file's index. Raises StorageError XX001."""
    if crc_of(stored) != crc:
        raise damaged(f"{where}, its index")
    return _index.decode(codec.open(stored, f"{where}:index"))


def read_block(codec: Codec, stored: bytes, block: Block, where: str) -> Pairs:
    """Verify and decode a block. Raises StorageError XX001."""
    return _pairs.decode(_decompressed(packed_block(codec, stored, block, where), f"{where}:{block.offset}"))


def packed_block(codec: Codec, stored: bytes, block: Block, where: str) -> bytes:
    """Verify and decrypt a block without decompressing it. Raises StorageError XX001."""
    if len(stored) != block.length or crc_of(stored) != block.crc:
        raise damaged(f"{where}, at byte {block.offset}")
    return codec.decrypt(stored, f"{where}:{block.offset}")
