"""The job of a worker for a restore: it makes sorted files of pages, which the node passes on as bytes."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

from shardforge.errors import NetworkError
from shardforge.scheduler import sliced
from shardforge.sql.bulk.messages import MadeFile, Renumbered, RestoreRequest
from shardforge.sql.bulk.restored_pages import rows_of
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.numbers import Numbers
from shardforge.storage import mvcc
from shardforge.storage.sst.writer import TableWriter, plain_pairs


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
