"""The two forms of a restore's pages: a list of rows, or blocks of a backup as they were stored. PURE."""

from __future__ import annotations

from bisect import bisect_left
from typing import Annotated, Final

import msgspec

from shardforge.errors import NetworkError
from shardforge.ids import INFINITY
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair


class Blocks(msgspec.Struct, frozen=True):
    """The rows with low < key <= high at a timestamp. Since version 0.5."""

    at: Annotated[int, msgspec.Meta(ge=0, le=INFINITY)]
    low: bytes
    high: bytes
    blocks: list[bytes]
    """Neighbouring blocks of a full backup, each a list of versions in MessagePack."""
    changes: list[tuple[bytes, bytes | None]]
    """What later backups say of these keys; None: the row is deleted."""


_decode_page: Final = msgspec.msgpack.Decoder(list[Pair] | Blocks).decode
_decode_block: Final = msgspec.msgpack.Decoder(list[Pair]).decode


def rows_of(data: bytes) -> list[Pair]:
    """The rows of a page of either form, nearly in the order of their keys. Raises NetworkError 08P01."""
    try:
        page: list[Pair] | Blocks = _decode_page(data)
        return _rows_in(page) if isinstance(page, Blocks) else page
    except msgspec.MsgspecError as error:
        raise NetworkError(f"rows of a restore cannot be read: {error}") from error


def _rows_in(page: Blocks) -> list[Pair]:
    versions: list[Pair] = []
    for block in page.blocks:
        versions += _decode_block(block)
    start, end = (bisect_left(versions, bound + b"\x00", key=_user_key) for bound in (page.low, page.high))
    rows = [(key[1:-8], value) for key, value in mvcc.newest_pairs(versions[start:end], 0, page.at)]
    if not page.changes:
        return rows
    changed = dict(page.changes)
    rows = [row for row in rows if row[0] not in changed]
    return rows + [(key, value) for key, value in changed.items() if value is not None]


def _user_key(pair: Pair) -> bytes:
    return mvcc.key_of(pair[0])
