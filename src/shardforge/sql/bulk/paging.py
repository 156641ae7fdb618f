"""The worker job for a backup: reads row versions from a storage engine checkpoint, and packs them into pages.

A page is a MessagePack list of key-value pairs, already compressed as the backup stores it, so the node forwards it
without decoding it. An incremental backup reads only what may have changed (`storage/changes.py`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from shardforge import limits
from shardforge.encoding.compression import compressed
from shardforge.sql.bulk.messages import Packed, PagesRequest
from shardforge.storage import mvcc
from shardforge.storage.change_notes import ChangeNotes
from shardforge.storage.changes import ChangeReader
from shardforge.storage.rocksdb.checkpoints import Copy, open_copy
from shardforge.storage.rows.rowblocks import Rows, of_matrix
from shardforge.storage.rows.versions import retained_between, tombstones_of
from shardforge.storage.sst.long_scans import in_lockstep, in_order, pairs_between
from shardforge.storage.sst.pairs import Pairs

ASKED_AT_ONCE: Final = limits.declare(__name__, "ASKED_AT_ONCE", 1024, small=4)
"""The number of pairs per read, where the data has to be read through RocksDB."""

_LONG_LIST: Final = b"\xdd"
_PAIR: Final = b"\x92"
_LONG_BYTES: Final = 0xC6
"""These three are MessagePack type markers. The long forms are followed by a 4-byte length."""
_HEAD: Final = np.dtype([("mark", np.uint8), ("length", ">u4")])


class Paging:
    """Reads the versions that a backup needs from a checkpoint."""

    def __init__(self, request: PagesRequest) -> None:
        self._pages = _pages(request)

    def page(self) -> Packed:
        """Return the next page."""
        return next(self._pages)

    def close(self) -> None:
        """Close the checkpoint."""
        self._pages.close()


def _pages(request: PagesRequest) -> Generator[Packed]:
    """Yield pages. Each ends once `page_bytes` were examined, so no call is slow even if most versions are skipped."""
    opened, decided = open_copy(Path(request.path)), request.decided
    batches: list[tuple[pa.Array, pa.Array]] = []
    bytes_left = request.page_bytes
    with closing(opened):
        for pairs in _candidates(opened, request):
            sizes = np.cumsum(pairs.values.ends - pairs.values.starts + pairs.keys.nbytes // len(pairs.keys))
            at = before = 0
            while at < len(sizes):
                end = min(len(sizes), int(np.searchsorted(sizes, before + bytes_left)) + 1)
                part = pairs.part(at, end)
                positions = retained_between(part.keys, request.after, request.since, request.until, decided)
                if len(positions):
                    batches.append((part.keys.take(pa.array(positions)), _column(part.values.taken(positions))))
                last: bytes = part.keys[-1].as_py()
                decided = mvcc.key_of(last) if mvcc.seen_by(last, request.since) else b""
                bytes_left -= int(sizes[end - 1]) - before
                at, before = end, int(sizes[end - 1])
                if bytes_left <= 0:
                    yield _packed(batches, last)
                    batches, bytes_left = [], request.page_bytes
    yield _packed(batches, request.behind)


def _candidates(copy: Copy, request: PagesRequest) -> Iterator[Pairs]:
    """Return a superset of the needed versions, in key order."""
    versions = _versions(copy, request.start, request.end, min(request.after, request.since))
    if not request.after:
        return versions
    return (in_order(parts) for parts, _ in in_lockstep([(b"", versions), (b"", _deletions(copy, request))]))


def _versions(copy: Copy, start: bytes, end: bytes, after: int) -> Iterator[Pairs]:
    if not after:
        return pairs_between(copy, start, end, ASKED_AT_ONCE, after)
    return ChangeReader(copy.engine, ChangeNotes(copy.engine), after).columns(copy, start, end, ASKED_AT_ONCE)


def _deletions(copy: Copy, request: PagesRequest) -> Iterator[Pairs]:
    """Yield the recorded deletions as their original tombstones."""
    for deletions in pairs_between(copy, *mvcc.deletions_span(request.key, request.end[1:]), ASKED_AT_ONCE):
        found = tombstones_of(deletions)
        if (first := found.below(request.start)) < len(found.keys):
            yield found.part(first, len(found.keys))


def _column(rows: Rows) -> pa.Array:
    """Gather values that are scattered over one buffer into an Arrow column.

    Sorted by offset, the values and the gaps between them already form an Arrow array over that buffer. Taking every
    other element, in the original order, then drops the gaps.
    """
    order = np.lexsort((rows.ends, rows.starts))
    offsets = np.stack((rows.starts[order], rows.ends[order]), axis=1).astype(np.int32).ravel()
    spaced = pa.Array.from_buffers(
        pa.binary(), len(offsets) - 1, [None, pa.py_buffer(offsets), pa.py_buffer(rows.data)]
    )
    positions = np.empty(len(order), np.int64)
    positions[order] = np.arange(0, len(offsets), 2)
    return spaced.take(pa.array(positions))


def _msgpack_headers(column: pa.Array) -> pa.Array:
    """Return the MessagePack header of each value in a column."""
    heads = np.empty(len(column), _HEAD)
    heads["mark"], heads["length"] = _LONG_BYTES, pc.binary_length(column).to_numpy()
    return of_matrix(heads.view(np.uint8).reshape(len(column), -1))


def _packed(parts: Sequence[tuple[pa.Array, pa.Array]], cursor: bytes) -> Packed:
    """Build a page from columns of keys and values."""
    if not parts:
        return Packed(b"", 0, b"", b"", cursor)
    count = sum(len(keys) for keys, _ in parts)
    pieces = [_LONG_LIST, count.to_bytes(4)]
    for keys, values in parts:
        pairs = pc.binary_join_element_wise(_PAIR, _msgpack_headers(keys), keys, _msgpack_headers(values), values, b"")
        _, offsets, data = pairs.buffers()
        pieces.append(data[: int(np.frombuffer(offsets, np.int32)[len(pairs)])])
    return Packed(compressed(b"".join(pieces)), count, parts[0][0][0].as_py(), parts[-1][0][-1].as_py(), cursor)
