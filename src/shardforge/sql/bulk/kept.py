"""Buffers the rows and index entries of a COPY until its transaction commits, then writes them as files to ingest.

`encoding` uses this for a COPY into a table that other sessions can access. The keys in the files contain the commit
timestamp, so the files cannot be written earlier. Until then, each batch that fills the memory buffer (a *run*) is
sorted and spilled to disk.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pyarrow as pa

from shardforge.sql.bulk.messages import MadeFile
from shardforge.sql.bulk.runs import Runs
from shardforge.storage.rows.rowblocks import no_rows

_SCHEMA: Final = pa.schema([("key", pa.binary()), ("value", pa.binary())])


class BufferedRuns:
    """The buffered rows of a table, or entries of one index. The caller must ensure that keys are unique."""

    def __init__(self, folder: Path, name: str, *, plain: bool) -> None:
        """With `plain`, the files contain plain key-value pairs, for in-memory engines."""
        self._runs = Runs(folder, name, plain=plain)
        self._path = folder / f"{name}.run"
        self._spill_files: list[Path] = []
        self._last: tuple[pa.Array, pa.Array] | None = None
        """The last run, which stays in memory.

        All runs survive `write`, because the caller repeats that call after a leader change.
        """

    @property
    def size(self) -> int:
        """The number of bytes buffered in memory."""
        return self._runs.size

    def add(self, keys: pa.Array, values: pa.Array) -> None:
        """Buffer more entries."""
        self._runs.add(keys, values, no_rows(len(keys)))

    def put_aside(self) -> None:
        """Sort the in-memory entries and spill them to a file."""
        if not self._runs.size:
            return
        self._runs.sort()
        keys, values = self._runs.run
        self._runs.clear()
        path = self._path.with_suffix(f".run{len(self._spill_files)}")
        with pa.OSFile(str(path), "wb") as file, pa.ipc.new_file(file, _SCHEMA) as stream:
            stream.write_batch(pa.record_batch([keys, values], schema=_SCHEMA))
        self._spill_files.append(path)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Write all entries as versions at `timestamp`, starting a new file at each key in `boundaries`."""
        files = []
        if self._runs.size:
            self._runs.sort()
            self._last = self._runs.run
        if self._last is not None:
            self._runs.run = self._last
            files += self._runs.write(timestamp, boundaries)
            self._runs.clear()
        for path in self._spill_files:
            with pa.memory_map(str(path)) as file, pa.ipc.open_file(file) as stream:
                batch = stream.get_batch(0)
                self._runs.run = (batch.column(0), batch.column(1))
                files += self._runs.write(timestamp, boundaries)
                self._runs.clear()
                del batch
        return files
