"""Decodes the batches of rows (*pages*) that a restore receives, either in the node or in a bulk worker. PURE.

A page has one of two forms: a list of rows, or backup blocks as they were stored. Blocks hold row versions, so the rows
are found by applying the full backup and then each incremental backup in order. The rows are then *renumbered*, which
replaces the ids of the backed-up tables and types by those of the restored ones.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from operator import itemgetter
from typing import Annotated, Final

import msgspec

from shardforge.encoding.compression import FrameError, decompressed, decompressed_size, is_frame
from shardforge.errors import NetworkError
from shardforge.ids import INFINITY
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair

_VERSION_BYTES_MIN: Final = 10
_STORED_PER_COMPRESSED_BYTE: Final = 2
"""The approximate number of bytes in a shard's files per byte of a backup."""
_key: Final = itemgetter(0)

Marks = list[tuple[bytes, int]]
_Size = Annotated[int, msgspec.Meta(ge=0, le=1 << 48)]


class Blocks(msgspec.Struct, frozen=True):
    """A page of backup blocks, which define the rows of a key range at timestamp `at`."""

    at: Annotated[int, msgspec.Meta(ge=0, le=INFINITY)]
    backups: list[list[memoryview]]
    """The blocks for these keys from a full backup, followed by those from each incremental backup.

    A block is a MessagePack list of versions, which may be compressed.
    """
    ahead: Annotated[list[tuple[bytes, _Size]], msgspec.Meta(max_length=1000)] = []
    """The page's last key and some later keys, each with the compressed bytes since the previous one.

    This preview lets the cluster split a shard before the rows arrive.
    """
    after: Annotated[int, msgspec.Meta(ge=1, le=INFINITY)] = 1
    """Rows last written at or before this timestamp are skipped, because the standby already has them."""


_decode_page: Final = msgspec.msgpack.Decoder(list[Pair] | Blocks).decode
_decode_form: Final = msgspec.msgpack.Decoder(list[msgspec.Raw] | Blocks).decode
_decode_block: Final = msgspec.msgpack.Decoder(
    list[tuple[Annotated[bytes, msgspec.Meta(min_length=_VERSION_BYTES_MIN)], bytes]]
).decode


def _unreadable(reason: object) -> NetworkError:
    """Build the error for a malformed page."""
    return NetworkError(f"rows of a restore cannot be read: {reason}")


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except (msgspec.MsgspecError, FrameError, RecursionError) as error:
        raise _unreadable(error) from error


@contextmanager
def _row_mismatch_errors() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # the type codecs do not validate their input
        raise _unreadable("a row does not match its table") from error


def unpacked(block: memoryview) -> memoryview:
    """Decompress a block if it is compressed. Raises NetworkError 08P01."""
    with _reading():
        return memoryview(decompressed(block)) if is_frame(block) else block


def unpacked_size(block: memoryview) -> int:
    """Return the length of `unpacked(block)`, from the block's header. Raises NetworkError 08P01."""
    with _reading():
        return decompressed_size(block) if is_frame(block) else len(block)


def size_of(data: bytes) -> int:
    """Return the uncompressed size of a page. Raises NetworkError 08P01."""
    with _reading():
        page: list[msgspec.Raw] | Blocks = _decode_form(data)
    if isinstance(page, list):
        return len(data)
    return sum(unpacked_size(block) for blocks in page.backups for block in blocks)


def renumbered_marks(data: bytes, keys: Keys) -> Marks:
    """Return the renumbered keys of a page's `ahead`, each with the cumulative stored bytes. Raises NetworkError 08P01.

    A key that is not restored is skipped together with its bytes. The keys are a sample, so most of the rows just
    before it are probably not restored either.
    """
    with _reading():
        page: list[msgspec.Raw] | Blocks = _decode_form(data)
    found: Marks = []
    total = 0
    for old, size in [] if isinstance(page, list) else page.ahead:
        with _row_mismatch_errors():
            key = keys.key(old)
        if key is not None:
            total += _STORED_PER_COMPRESSED_BYTE * size if found else 0
            found.append((key, total))
    return found


def rows_of(data: bytes) -> dict[bytes, bytes]:
    """Decode the rows of a page of either form, nearly in key order. Raises NetworkError 08P01."""
    with _reading():
        page: list[Pair] | Blocks = _decode_page(data)
        if isinstance(page, list):
            return dict(page)
        rows: dict[bytes, bytes] = {}
        for blocks in page.backups:
            for key, value in changes_in(blocks, page.after, page.at):
                if key[-1] & 1:
                    rows[key[1:-8]] = value
                else:
                    rows.pop(key[1:-8], None)
    return rows


def new_rows(data: bytes, keys: Keys) -> list[Pair]:
    """Return the renumbered rows of a page in key order. Raises NetworkError 08P01."""
    rows = rows_of(data)
    with _row_mismatch_errors():
        found = keys(rows.items())
    found.sort(key=_key)
    if any(map(bytes.startswith, map(_key, found[1:]), map(_key, found))):
        raise _unreadable("one key is a prefix of another")  # their versions would be out of order
    return found


def changes_in(blocks: Sequence[memoryview], after: int, at: int) -> list[Pair]:
    """Return one backup's changes: each key's newest version or tombstone between `after` and `at`."""
    versions: list[Pair] = []
    for block in blocks:
        versions += _decode_block(unpacked(block))
    return mvcc.newest_pairs(versions, after, at)
