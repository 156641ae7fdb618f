"""The files of a backup: blocks of pairs, an index behind them, and an end that says where it is.

    block ... block  index  end:20      end: position of the index (8), its length (4), its CRC-32C (4), "SFB1"

A block is a list of (engine key, value) in MessagePack, compressed by Zstandard. The index is a `FileIndex`, made the
same way. Blocks and index have a CRC-32C as stored, so that they can be verified without the key.

Encrypted, each of them is a nonce (12 bytes) and what AES-256-GCM makes of the compressed bytes, bound to the place
where it stands: blocks cannot be exchanged. The cipher's key comes from a key of the key file and the place's salt.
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
"""A file ends with the block that reaches this. So it fits into memory that the heap uses again."""
_END: Final = struct.Struct(">QII4s")
_MAGIC: Final = b"SFB1"
_NONCE_BYTES: Final = 12
_KEY_LABEL: Final = re.compile(rb"key ([0-9a-f]{8})\n")
"""A document begins with this unless the original key has sealed it. So a missing key is not taken for damage."""

Pairs = list[tuple[bytes, bytes]]


class Block(msgspec.Struct, frozen=True, array_like=True):
    """Where a block is, and what it holds."""

    offset: int
    length: int
    crc: int
    first: bytes
    """Engine keys: `v`, the user key, and the complement of the commit timestamp (docs/internals/backup-format.md)."""
    last: bytes
    count: int


class FileIndex(msgspec.Struct, frozen=True):
    """The index of a file's contents."""

    blocks: tuple[Block, ...]
    cursor: bytes
    """Where the next file of the backup goes on; empty: this is the last one."""
    start: bytes | None = None
    """The cursor at which the file begins. Merged files and those of release 0.4.0 do not tell it."""


_pairs = msgspec.msgpack.Decoder(Pairs)
_index = msgspec.msgpack.Decoder(FileIndex)


class Codec:
    """Compresses and, with a key, encrypts. Calls take milliseconds and do not hold the interpreter: use threads."""

    def __init__(
        self,
        keys: Sequence[Key] = (),
        salt: bytes = b"",
        file: KeyFile | None = None,
        nonce: Callable[[int], bytes] = os.urandom,
    ) -> None:
        """The first of the `keys` encrypts, and any of them decrypts. They were read from `file`."""
        self.keys, self.file, self._nonce = keys, file, nonce
        self.key = keys[0].id if keys else ORIGINAL
        """The id of the key that writes."""
        self._ciphers = {key.id: _cipher(key.secret, salt) for key in keys}

    def seal_document(self, data: bytes, name: str) -> bytes:
        """The bytes to store for a document, such as a manifest. Without a key it stays readable."""
        if not self.keys:
            return data
        return (b"" if self.key == ORIGINAL else f"key {self.key}\n".encode()) + self.seal(data, name)

    def open_document(self, stored: bytes, name: str) -> bytes | MissingKey:
        """The data of a document. Raises StorageError XX001."""
        if not self.keys:
            return stored
        label = _KEY_LABEL.match(stored)
        key, sealed = (label[1].decode(), stored[label.end() :]) if label else (ORIGINAL, stored)
        if key not in self._ciphers:
            return MissingKey(f"{name_of(key)} is needed, and is not in the key file")
        return self.open(sealed, name)

    def seal(self, data: bytes, where: str) -> bytes:
        """The bytes to store."""
        return self.seal_compressed(compressed(data), where)

    def seal_compressed(self, packed: bytes, where: str) -> bytes:
        """The bytes to store, for data that is compressed already."""
        if not self.keys:
            return packed
        nonce = self._nonce(_NONCE_BYTES)
        return nonce + self._ciphers[self.key].encrypt(nonce, packed, where.encode())

    def decrypt(self, stored: bytes, where: str) -> bytes:
        """The compressed form of the data that was sealed at `where`. Raises StorageError XX001."""
        if not self.keys:
            return stored
        from cryptography.exceptions import InvalidTag

        for cipher in self._ciphers.values():
            with suppress(InvalidTag, ValueError):  # it is another key's, or is shorter than a nonce
                return cipher.decrypt(stored[:_NONCE_BYTES], stored[_NONCE_BYTES:], where.encode())
        raise damaged(where)

    def open(self, stored: bytes, where: str) -> bytes:
        """Open the data that was sealed at `where`. Raises StorageError XX001."""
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
    """The error for bytes that are not what was written."""
    return StorageError(f"the backup is damaged: {where}", "XX001")


def crc_of(data: bytes) -> int:
    """The CRC-32C of stored bytes."""
    return int(google_crc32c.value(data))


class FileWriter:
    """One file being filled."""

    def __init__(self, codec: Codec, where: str) -> None:
        self._codec = codec
        self.where = where
        self._parts: list[bytes] = []
        self._blocks: list[Block] = []
        self.size = 0

    def add(self, data: bytes, first: bytes, last: bytes, count: int, *, is_compressed: bool) -> None:
        """One more block of pairs."""
        stored = self._codec.seal_compressed(data if is_compressed else compressed(data), f"{self.where}:{self.size}")
        self._blocks.append(Block(self.size, len(stored), crc_of(stored), first, last, count))
        self._parts.append(stored)
        self.size += len(stored)

    @property
    def count(self) -> int:
        """How many pairs it holds."""
        return sum(block.count for block in self._blocks)

    def finish(self, cursor: bytes, start: bytes | None = None) -> bytes:
        """The file's bytes."""
        contents = FileIndex(tuple(self._blocks), cursor, start)
        index = self._codec.seal(msgspec.msgpack.encode(contents), f"{self.where}:index")
        return b"".join((*self._parts, index, _END.pack(self.size, len(index), crc_of(index), _MAGIC)))


END_BYTES: Final = _END.size


def index_place(end: bytes, where: str) -> tuple[int, int, int]:
    """Position, length and checksum of a file's index, from its last bytes. Raises StorageError XX001."""
    if len(end) != END_BYTES or not end.endswith(_MAGIC):
        raise damaged(where)
    position, length, crc, _ = _END.unpack(end)
    return position, length, crc


def read_index(codec: Codec, stored: bytes, crc: int, where: str) -> FileIndex:
    """A file's index. Raises StorageError XX001."""
    if crc_of(stored) != crc:
        raise damaged(f"{where}, its index")
    return _index.decode(codec.open(stored, f"{where}:index"))


def read_block(codec: Codec, stored: bytes, block: Block, where: str) -> Pairs:
    """A block's pairs. Raises StorageError XX001."""
    return _pairs.decode(_decompressed(packed_block(codec, stored, block, where), f"{where}:{block.offset}"))


def packed_block(codec: Codec, stored: bytes, block: Block, where: str) -> bytes:
    """A block's pairs, still compressed. Raises StorageError XX001."""
    if len(stored) != block.length or crc_of(stored) != block.crc:
        raise damaged(f"{where}, at byte {block.offset}")
    return codec.decrypt(stored, f"{where}:{block.offset}")
