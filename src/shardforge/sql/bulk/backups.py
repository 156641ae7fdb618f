"""The worker job for a restore: converts pages of backed-up rows into sorted files that the shards can ingest.

The node forwards each page undecoded, which keeps that work off its event loop. `take` decodes the page and *renumbers*
its rows: it replaces the ids of the backed-up tables and types by those of the restored ones. `write` then writes the
rows as files. Very large rows are returned to the node instead, because the engine stores them in pieces.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from operator import itemgetter
from pathlib import Path
from typing import Final

from shardforge.errors import NetworkError
from shardforge.scheduler import sliced
from shardforge.sql.bulk.messages import MadeFile, Renumbered, RestoreRequest
from shardforge.sql.bulk.restored_pages import new_rows
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.storage.sst.writer import TableWriter, plain_pairs

_value: Final = itemgetter(1)


class Restoring:
    """Renumbers restored rows for their new tables, and writes them as sorted files."""

    def __init__(self, request: RestoreRequest) -> None:
        self._renumbered = Keys(request.tables, OidMap(request.types), request.left_out, request.regs)
        self._folder = Path(request.folder)
        self._plain = request.plain
        self._rows: list[Pair] = []
        self._files = 0

    def take(self, data: bytes) -> Renumbered:
        """Decode a page, replacing the previous one."""
        self.close()
        try:
            rows = new_rows(data, self._renumbered)
        except NetworkError as error:
            return Renumbered(0, None, [], error.message)
        if not rows:
            return Renumbered(0, None, [])
        self._rows, large = rows, []
        if max(map(len, map(_value, rows))) > sliced.PIECE:
            large = [row for row in rows if len(row[1]) > sliced.PIECE]
            self._rows = [row for row in rows if len(row[1]) <= sliced.PIECE]
        return Renumbered(len(rows), (rows[0][0], rows[-1][0]), large)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Write the page's rows as versions at `timestamp`, starting a new file at each key in `boundaries`."""
        rows, suffix = self._rows, mvcc.version_key(b"", timestamp)[1:]
        files = []
        for start, end in pairwise(sorted({0, len(rows), *(bisect_left(rows, (edge,)) for edge in boundaries)})):
            self._files += 1
            path = self._folder / f"restored.{self._files}"
            file_rows = rows[start:end]
            versions, values = [b"v" + key + suffix for key, _ in file_rows], map(_value, file_rows)
            if self._plain:
                path.write_bytes(plain_pairs(versions, values))
            else:
                writer = TableWriter(path)
                writer.add(versions, values)
                writer.finish()
            files.append(MadeFile(str(path), file_rows[0][0], file_rows[-1][0]))
        return files

    def close(self) -> None:
        """Discard the current page."""
        self._rows = []
