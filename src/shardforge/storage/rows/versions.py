"""Selects the visible versions from many engine pairs at once, as a vectorized form of `mvcc.newest_pairs`. PURE.

Long scans and backups read an engine in columnar batches. Each key's versions are adjacent, newest first, and the last
eight bytes of an engine key encode the version's timestamp and whether it is a tombstone (see `mvcc`).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.rows.rowblocks import MARGIN, Rows, of_matrix
from shardforge.storage.sst.pairs import Pairs

_TOP: Final = (1 << 64) - 1


class Seen(NamedTuple):
    """The visible rows of a batch, and the state needed to continue with the next batch."""

    keys: pa.Array
    """The user keys."""
    rows: Rows
    timestamps: npt.NDArray[np.uint64]
    last: bytes
    """The last user key examined."""
    decided: bytes
    """`last` if its visible version was found, so that the next batch must ignore its older versions. Otherwise b""."""
    newest: int
    """The newest timestamp among the examined versions, including tombstones, capped at the reader's timestamp."""

    def taken(self, places: Any) -> Seen:
        """Return the rows at the given indexes."""
        at = np.asarray(places, np.int64)
        return self._replace(
            keys=self.keys.take(pa.array(at)), rows=self.rows.taken(at), timestamps=self.timestamps[at]
        )


def _suffixes(engine_keys: pa.Array) -> npt.NDArray[np.uint64]:
    """Return the last eight bytes of each key as an integer, which is smaller for a later version."""
    _, offsets, data = engine_keys.buffers()
    ends = np.frombuffer(offsets, np.int32)[engine_keys.offset + 1 :][: len(engine_keys)]
    return np.asarray(np.ndarray((data.size - 7,), ">u8", data, strides=(1,))[ends - 8], np.uint64)


def timestamps_of(engine_keys: pa.Array) -> npt.NDArray[np.uint64]:
    """Return the timestamp of each version."""
    return ~_suffixes(engine_keys) >> np.uint64(1)


def retained_between(engine_keys: pa.Array, after: int, since: int, until: int, decided: bytes) -> npt.NDArray[np.intp]:
    """Return the indexes of each key's newest version in (after, since], and of all versions in (since, until].

    This keeps the state at `since` and the full history after it. If `after` is 0, there is no earlier state to delete
    from, so a key's newest version up to `since` is omitted if it is a tombstone. `decided` is a key whose newest
    version up to `since` was in an earlier batch.
    """
    times, keys = _suffixes(engine_keys), pc.binary_slice(engine_keys, 1, -8)
    is_old = times >= np.uint64(_TOP - (since << 1 | 1))
    is_later = ~is_old & (times >= np.uint64(_TOP - (until << 1 | 1)))
    again = pc.equal(keys[1:], keys[:-1]).to_numpy(zero_copy_only=False)
    is_hidden = np.concatenate(([keys[0].as_py() == decided], again & is_old[:-1]))
    is_news = times < np.uint64(_TOP - (after << 1 | 1)) if after else times & np.uint64(1) == 1
    return np.flatnonzero(is_later | (is_old & ~is_hidden & is_news))


def tombstones_of(deletions: Pairs) -> Pairs:
    """Convert deletion records back into tombstones, as a vectorized form of `mvcc.deletions`."""
    data, starts, _ = deletions.values
    times = np.ndarray((len(data) - 7,), ">u8", data, strides=(1,))[starts].astype(np.uint64)
    suffixes = (~(times << np.uint64(1) | np.uint64(1))).astype(">u8").view(np.uint8).reshape(-1, 8)
    keys = pc.binary_join_element_wise(pc.binary_replace_slice(deletions.keys, 0, 1, b"v"), of_matrix(suffixes), b"")
    zero_offsets = np.zeros(len(keys), np.int64)
    return Pairs(keys, Rows(np.zeros(MARGIN, np.uint8), zero_offsets, zero_offsets))


def seen_at(pairs: Pairs, timestamp: int, decided: bytes) -> Seen:
    """Select the rows that are visible at a timestamp from pairs in engine order.

    `decided` is `Seen.decided` from the previous batch.
    """
    times = _suffixes(pairs.keys)
    is_visible = times >= np.uint64(_TOP - (timestamp << 1 | 1))
    is_row = times & np.uint64(1) == 1
    keys = pc.binary_slice(pairs.keys, 1, -8)
    last = keys[-1].as_py()
    stamps = ~times >> np.uint64(1)
    found = Seen(keys, pairs.values, stamps, last, last if is_visible[-1] else b"", min(int(stamps.max()), timestamp))
    same_key = pc.equal(keys[1:], keys[:-1]).to_numpy(zero_copy_only=False)
    if keys[0].as_py() == decided or same_key.any() or not (is_visible & is_row).all():
        key = np.concatenate((np.array([keys[0].as_py() != decided], np.int64), ~same_key)).cumsum()  # 0 is `decided`
        indexes = np.flatnonzero(is_visible & (key > 0))
        newest = indexes[np.diff(key[indexes], prepend=0) > 0]
        return found.taken(newest[is_row[newest]])
    return found
