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

import msgspec
import numpy as np
import pyarrow as pa

from shardforge.scheduler import sliced
from shardforge.sql.bulk.messages import MadeFile, Packed, PagesRequest, Renumbered, RestoreRequest
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.numbers import Numbers
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.checkpoints import open_copy
from shardforge.storage.rows.versions import kept_between
from shardforge.storage.sst.long_scans import pairs_between
from shardforge.storage.sst.pairs import Pairs
from shardforge.storage.sst.writer import TableWriter, plain_pairs

ASKED_AT_ONCE: Final = 256
"""Where RocksDB has to read, it is asked for this many pairs. Each may have a megabyte."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[Pair]).decode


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
    found: list[tuple[bytes, memoryview]] = []
    room = request.page_bytes
    with closing(opened.engine):
        for pairs in pairs_between(opened, request.start, request.end, ASKED_AT_ONCE):
            sizes = np.cumsum(pairs.values.ends - pairs.values.starts + pairs.keys.nbytes // len(pairs.keys))
            at = before = 0
            while at < len(sizes):
                end = min(len(sizes), int(np.searchsorted(sizes, before + room)) + 1)
                part = pairs.part(at, end)
                found += _wanted(part, request, decided)
                last: bytes = part.keys[-1].as_py()
                decided = mvcc.key_of(last) if mvcc.seen_by(last, request.since) else b""
                room -= int(sizes[end - 1]) - before
                at, before = end, int(sizes[end - 1])
                if room <= 0:
                    yield _packed(found, last)
                    found, room = [], request.page_bytes
    yield _packed(found, request.behind)


def _wanted(pairs: Pairs, request: PagesRequest, decided: bytes) -> list[tuple[bytes, memoryview]]:
    places = kept_between(pairs.keys, request.since, request.until, decided)
    keys = pairs.keys.take(pa.array(places)).to_numpy(zero_copy_only=False).tolist()
    data, rows = pairs.values.data.data, pairs.values.taken(places)
    return list(zip(keys, map(data.__getitem__, map(slice, rows.starts.tolist(), rows.ends.tolist())), strict=True))


def _packed(pairs: Sequence[tuple[bytes, memoryview]], behind: bytes) -> Packed:
    if not pairs:
        return Packed(b"", 0, b"", b"", behind)
    return Packed(_encode(pairs), len(pairs), pairs[0][0], pairs[-1][0], behind)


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
            page = _decode(data)
        except msgspec.MsgspecError as error:
            return Renumbered(None, [], str(error))
        rows = dict(self._renumbered(page))
        if not rows:
            return Renumbered(None, [])
        keys = sorted(rows)
        span, large = (keys[0], keys[-1]), []
        if max(map(len, rows.values())) > sliced.PIECE:
            large = [(key, rows.pop(key)) for key in keys if len(rows[key]) > sliced.PIECE]
            keys = sorted(rows)
        self._keys, self._values = keys, list(map(rows.__getitem__, keys))
        return Renumbered(span, large)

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
