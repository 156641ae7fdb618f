"""The worker job for a COPY into a table that other sessions can access: it encodes the rows and index entries.

The session must still check constraints and lock keys, so the worker returns the encoded rows to it. For each block of
data, the session calls `read` and then `encode`. It then either writes the returned rows in its transaction, or only
locks their keys. In the second case, the worker buffers the rows, and `write` turns them into files when the
transaction commits.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from shardforge import limits
from shardforge.sql.bulk.entries import EntryMaker
from shardforge.sql.bulk.kept import BufferedRuns
from shardforge.sql.bulk.lines import Lines
from shardforge.sql.bulk.messages import Encoded, EncodeRequest, MadeFile, Numbers, Portion, Reading
from shardforge.sql.bulk.terms import TermMaker, maker_of
from shardforge.sql.bulk.texts import FallbackError
from shardforge.storage.rows.rowblocks import BlockWriter, Column, Mask, no_rows

PORTION_ROWS: Final = limits.declare(__name__, "PORTION_ROWS", 500, small=7)
"""The number of rows that a session writes before it yields to the event loop. That takes a few milliseconds."""
RUN_BYTES: Final = limits.declare(__name__, "RUN_BYTES", 48 << 20, small=1000)
"""The amount of buffered data that is held in memory before it spills to disk."""


class Encode:
    """Parses and encodes a client's COPY data."""

    def __init__(self, request: EncodeRequest) -> None:
        table = request.sent.table
        self._lines = Lines(request.sent)
        self._writer = BlockWriter(table.layouts)
        self._rows = EntryMaker(table, table.indexes[0])
        plain = [index for index in table.indexes[1:] if index.plain]
        self._makers = [maker_of(table, index) for index in plain]
        folder = Path(request.folder)
        self._kept = [
            BufferedRuns(folder, f"{index.number}", plain=request.plain) for index in (table.indexes[0], *plain)
        ]

    def read(self, data: bytes, final: bool) -> int:
        """Parse the next bytes and return their row count. `final` marks the last bytes."""
        return self._lines.read(data, final)

    def encode(self, numbers: Numbers, keep: bool) -> Encoded:
        """Encode the parsed rows, with the sequence values in `numbers`. If `keep`, also buffer them for `write`."""
        lines, before = self._lines.block, self._lines.lines
        try:
            block, count = self._lines.completed(numbers)
        except FallbackError:
            return Encoded([], lines or self._lines.left(), before, Reading.LEFT if lines else Reading.OVER)
        return Encoded(self._portions(block, count, keep) if count else [], lines, before, Reading.MADE, keep)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Write all buffered rows and entries as files."""
        return [file for runs in self._kept for file in runs.write(timestamp, boundaries)]

    def _portions(self, block: Mapping[int, Column], count: int, keep: bool) -> list[Portion]:
        keys, rows = self._rows.keys(block, count)[0], self._writer.rows(block, count)
        if keep:
            self._kept[0].add(keys, rows)
        unique: list[_Placing] = []
        others: list[_Placing] = []
        for maker, runs in zip(self._makers, self._kept[1:], strict=True):
            entry_keys, row_numbers, mask = _entries(maker, block, count)
            if keep and len(entry_keys):
                runs.add(entry_keys, keys.take(pa.array(row_numbers)))
            for group, selected in ((unique, mask), (others, ~mask)):
                if selected.any():
                    group.append((entry_keys.filter(pa.array(selected)), row_numbers[selected]))
        if sum(runs.size for runs in self._kept) >= RUN_BYTES:
            for runs in self._kept:
                runs.put_aside()
        unique_entries, other_entries = _Placed(unique), _Placed(others)
        return [
            Portion(
                keys[start : start + PORTION_ROWS].to_pylist(),
                rows[start : start + PORTION_ROWS].to_pylist(),
                unique_entries.of(start, start + PORTION_ROWS),
                other_entries.of(start, start + PORTION_ROWS),
            )
            for start in range(0, count, PORTION_ROWS)
        ]

    def close(self) -> None:
        """Do nothing, because the job holds no open resources."""


_Placing = tuple[pa.Array, npt.NDArray[np.int64]]
"""The keys of index entries, and the row number of each."""


class _Placed:
    """The entries of several indexes, sorted by row number."""

    def __init__(self, entries: Sequence[_Placing]) -> None:
        self._rows = np.concatenate([rows for _, rows in entries]) if entries else np.empty(0, np.int64)
        self._keys = pa.concat_arrays([keys for keys, _ in entries]) if entries else pa.array([], pa.binary())
        if len(entries) > 1:
            order = np.argsort(self._rows, kind="stable")
            self._rows, self._keys = self._rows[order], self._keys.take(pa.array(order))

    def of(self, start: int, end: int) -> list[tuple[bytes, int]]:
        """Return the entries of the rows from `start` to `end`, each with its row's offset from `start`."""
        low, high = np.searchsorted(self._rows, (start, end)).tolist()
        return list(zip(self._keys[low:high].to_pylist(), (self._rows[low:high] - start).tolist(), strict=True))


def _entries(
    maker: EntryMaker | TermMaker, block: Mapping[int, Column], count: int
) -> tuple[pa.Array, npt.NDArray[np.int64], Mask]:
    """Return the keys of all entries, the row number of each, and a mask of those that must be unique."""
    if isinstance(maker, TermMaker):
        keys, rows = maker.terms(block, count)
        return keys, rows, no_rows(len(rows))
    keys, unique = maker.keys(block, count)
    return keys, np.arange(count), ~no_rows(count) if unique is None else unique
