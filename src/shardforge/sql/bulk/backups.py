"""The jobs of workers for backups: `Paging` makes pages of a shard's files, and `Restoring` makes files of pages.

A page is a list of pairs in MessagePack. The node passes it on as bytes, and looks at none of its rows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Sequence
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.errors import NetworkError
from shardforge.scheduler import sliced
from shardforge.sql.bulk.messages import MadeFile, Packed, PagesRequest, Renumbered, RestoreRequest
from shardforge.sql.bulk.restored_pages import rows_of
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.numbers import Numbers
from shardforge.storage import mvcc
from shardforge.storage.rocksdb.checkpoints import open_copy
from shardforge.storage.rows.rowblocks import Rows, of_matrix
from shardforge.storage.rows.versions import kept_between
from shardforge.storage.sst.long_scans import pairs_between
from shardforge.storage.sst.writer import TableWriter, plain_pairs

ASKED_AT_ONCE: Final = 256
"""Where RocksDB has to read, it is asked for this many pairs. Each may have a megabyte."""

_LONG_LIST: Final = b"\xdd"
_PAIR: Final = b"\x92"
_LONG_BYTES: Final = 0xC6
"""These three are marks of MessagePack. The long forms are followed by a length of four bytes."""
_HEAD: Final = np.dtype([("mark", np.uint8), ("length", ">u4")])


class Paging:
    """Reads the versions of a full backup from the copy of an engine."""

    def __init__(self, request: PagesRequest) -> None:
        self._pages = _pages(request)

    def page(self) -> Packed:
        """Return the next page."""
        return next(self._pages)

    def close(self) -> None:
        """Let go of the copy."""
        self._pages.close()


def _pages(request: PagesRequest) -> Generator[Packed, None, None]:
    """Each page ends when `page_bytes` were looked at, so it comes in time also among versions that are not wanted."""
    opened, decided = open_copy(Path(request.path)), request.decided
    found: list[tuple[pa.Array, pa.Array]] = []
    room = request.page_bytes
    with closing(opened):
        for pairs in pairs_between(opened, request.start, request.end, ASKED_AT_ONCE):
            sizes = np.cumsum(pairs.values.ends - pairs.values.starts + pairs.keys.nbytes // len(pairs.keys))
            at = before = 0
            while at < len(sizes):
                end = min(len(sizes), int(np.searchsorted(sizes, before + room)) + 1)
                part = pairs.part(at, end)
                places = kept_between(part.keys, request.since, request.until, decided)
                if len(places):
                    found.append((part.keys.take(pa.array(places)), _column(part.values.taken(places))))
                last: bytes = part.keys[-1].as_py()
                decided = mvcc.key_of(last) if mvcc.seen_by(last, request.since) else b""
                room -= int(sizes[end - 1]) - before
                at, before = end, int(sizes[end - 1])
                if room <= 0:
                    yield _packed(found, last)
                    found, room = [], request.page_bytes
    yield _packed(found, request.behind)


def _column(rows: Rows) -> pa.Array:
    """Values as a column. In the order of their places, they and the gaps between them are a column already."""
    order = np.lexsort((rows.ends, rows.starts))
    offsets = np.stack((rows.starts[order], rows.ends[order]), axis=1).astype(np.int32).ravel()
    spaced = pa.Array.from_buffers(
        pa.binary(), len(offsets) - 1, [None, pa.py_buffer(offsets), pa.py_buffer(rows.data)]
    )
    places = np.empty(len(order), np.int64)
    places[order] = np.arange(0, len(offsets), 2)
    return spaced.take(pa.array(places))


def _heads(column: pa.Array) -> pa.Array:
    """What MessagePack writes before each value of a column."""
    heads = np.empty(len(column), _HEAD)
    heads["mark"], heads["length"] = _LONG_BYTES, pc.binary_length(column).to_numpy()
    return of_matrix(heads.view(np.uint8).reshape(len(column), -1))


def _packed(parts: Sequence[tuple[pa.Array, pa.Array]], behind: bytes) -> Packed:
    """The page of some columns of keys and values."""
    if not parts:
        return Packed(b"", 0, b"", b"", behind)
    count = sum(len(keys) for keys, _ in parts)
    pieces = [_LONG_LIST, count.to_bytes(4)]
    for keys, values in parts:
        pairs = pc.binary_join_element_wise(_PAIR, _heads(keys), keys, _heads(values), values, b"")
        _, offsets, data = pairs.buffers()
        pieces.append(data[: int(np.frombuffer(offsets, np.int32)[len(pairs)])])
    return Packed(b"".join(pieces), count, parts[0][0][0].as_py(), parts[-1][0][-1].as_py(), behind)


class Restoring:
    """Gives the rows of a restore their new numbers, and writes them as sorted files."""

    def __init__(self, request: RestoreRequest) -> None:
        self._renumbered = Keys(request.tables, Numbers(request.types))
        self._folder = Path(request.folder)
        self._plain = request.plain
        self._keys: list[bytes] = []
        self._values: list[bytes] = []
        self._files = 0

    def take(self, data: bytes) -> Renumbered:
        """Take a page in place of the one before."""
        self.close()
        try:
            page = rows_of(data)
        except NetworkError as error:
            return Renumbered(0, None, [], error.message)
        rows = dict(self._renumbered(page))
        if not rows:
            return Renumbered(0, None, [])
        keys = sorted(rows)
        span, large = (keys[0], keys[-1]), []
        if max(map(len, rows.values())) > sliced.PIECE:
            large = [(key, rows.pop(key)) for key in keys if len(rows[key]) > sliced.PIECE]
            keys = sorted(rows)
        self._keys, self._values = keys, list(map(rows.__getitem__, keys))
        return Renumbered(len(keys) + len(large), span, large)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Write the page as versions of a timestamp. No file has keys on both sides of a boundary."""
        keys, suffix = self._keys, mvcc.version_key(b"", timestamp)[1:]
        made = []
        for start, end in pairwise(sorted({0, len(keys), *(bisect_left(keys, edge) for edge in boundaries)})):
            self._files += 1
            path = self._folder / f"restored.{self._files}"
            versions = [b"v" + key + suffix for key in keys[start:end]]
            if self._plain:
                path.write_bytes(plain_pairs(versions, self._values[start:end]))
            else:
                writer = TableWriter(path)
                writer.add(versions, self._values[start:end])
                writer.finish()
            made.append(MadeFile(str(path), keys[start], keys[end - 1]))
        return made

    def close(self) -> None:
        """Forget the page."""
        self._keys, self._values = [], []
