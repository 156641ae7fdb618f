"""Picks the versions that a reader sees from many rows at once, as `mvcc.newest_pairs` does one by one. PURE."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.rows.rowblocks import Rows
from shardforge.storage.sst.pairs import Pairs

_TOP: Final = (1 << 64) - 1


class Seen(NamedTuple):
    """Rows, and how far that decides."""

    keys: pa.Array
    """The user keys."""
    rows: Rows
    timestamps: npt.NDArray[np.uint64]
    last: bytes
    """The last user key that was looked at."""
    decided: bytes
    """The last key, if its older versions do not count any more."""
    newest: int
    """No version that was looked at lies between this timestamp and the reader's, not even a tombstone."""

    def taken(self, places: Any) -> Seen:
        """The rows at these places."""
        at = np.asarray(places, np.int64)
        return self._replace(
            keys=self.keys.take(pa.array(at)), rows=self.rows.taken(at), timestamps=self.timestamps[at]
        )


def _suffixes(engine_keys: pa.Array) -> npt.NDArray[np.uint64]:
    """The last eight bytes of each key as a number, which is smaller for a later version."""
    _, offsets, data = engine_keys.buffers()
    ends = np.frombuffer(offsets, np.int32)[engine_keys.offset + 1 :][: len(engine_keys)]
    return np.ndarray((data.size - 7,), ">u8", data, strides=(1,))[ends - 8].astype(np.uint64)


def kept_between(engine_keys: pa.Array, since: int, until: int, decided: bytes) -> npt.NDArray[np.intp]:
    """The places of the rows that a reader at `since` sees, and of all later versions up to `until`.

    `decided` is a key of which that reader has met a version before these.
    """
    times, keys = _suffixes(engine_keys), pc.binary_slice(engine_keys, 1, -8)
    is_old = times >= np.uint64(_TOP - (since << 1 | 1))
    is_later = ~is_old & (times >= np.uint64(_TOP - (until << 1 | 1)))
    again = pc.equal(keys[1:], keys[:-1]).to_numpy(zero_copy_only=False)
    is_hidden = np.concatenate(([keys[0].as_py() == decided], again & is_old[:-1]))
    return np.flatnonzero(is_later | (is_old & ~is_hidden & (times & np.uint64(1) == 1)))


def seen_at(pairs: Pairs, timestamp: int, decided: bytes) -> Seen:
    """The versions that a reader at a timestamp sees, of pairs in the engine's order.

    `decided`: as the call before told.
    """
    times = _suffixes(pairs.keys)
    is_seen = times >= np.uint64(_TOP - (timestamp << 1 | 1))
    is_row = times & np.uint64(1) == 1
    keys = pc.binary_slice(pairs.keys, 1, -8)
    last = keys[-1].as_py()
    stamps = ~times >> np.uint64(1)
    found = Seen(keys, pairs.values, stamps, last, last if is_seen[-1] else b"", min(int(stamps.max()), timestamp))
    again = pc.equal(keys[1:], keys[:-1]).to_numpy(zero_copy_only=False)
    if keys[0].as_py() == decided or again.any() or not (is_seen & is_row).all():
        key = np.concatenate((np.array([keys[0].as_py() != decided], np.int64), ~again)).cumsum()  # 0: the one before
        places = np.flatnonzero(is_seen & (key > 0))
        newest = places[np.diff(key[places], prepend=0) > 0]
        return found.taken(newest[is_row[newest]])
    return found
