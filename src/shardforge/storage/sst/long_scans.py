"""Long spans of an engine's copy as columns, from its files where that is quicker.

The versions of one key may lie in several files. So the files are read side by side, each up to a key that all of them
have reached. What they have up to there counts, unless something is removed there, or written twice: then the engine
is asked, which knows what is newer.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.engine import Engine
from shardforge.storage.rocksdb.checkpoints import CopiedFile, Copy
from shardforge.storage.rows.key_order import order_of
from shardforge.storage.rows.rowblocks import joined_rows
from shardforge.storage.sst.pairs import Pairs, UnusualError, pairs_of
from shardforge.storage.sst.reader import Table

log = logging.getLogger("shardforge.storage")


def pairs_between(copy: Copy, start: bytes, end: bytes, size: int) -> Iterator[Pairs]:
    """The pairs of the span in key order; `size` at a time where the engine is asked."""
    at, read = start, _of_files(copy.files, start, end)
    while True:
        try:
            found, last = next(read)
        except StopIteration:
            return
        except Exception as error:  # noqa: BLE001 - RocksDB reads its files in any case, and says if they are damaged
            if not isinstance(error, UnusualError):
                log.warning("the quick reader of data files failed, and RocksDB reads them instead: %r", error)
            break
        if found is None:
            yield from _asked(copy.engine, at, last + b"\x00", size)
        else:
            yield found
        at = last + b"\x00"
    yield from _asked(copy.engine, at, end, size)


def _asked(engine: Engine, start: bytes, end: bytes, size: int) -> Iterator[Pairs]:
    return map(pairs_of, engine.batches(start, end, size))


def _of_files(files: Sequence[CopiedFile] | None, start: bytes, end: bytes) -> Iterator[tuple[Pairs | None, bytes]]:
    """The files' pairs up to some key, and that key; None: the engine has to be asked. Raises: UnusualError."""
    if files is None:
        raise UnusualError
    touched = sorted((first, last, path) for path, first, last in files if first < end and start <= last)
    waiting = [(first, Table(path)) for first, _, path in reversed(touched)]
    if any(first < end and start < last for _, table in waiting for first, last in table.removed()):
        raise UnusualError
    reading: list[_FileReader] = []
    while True:
        reading = [one for one in reading if one.more()]
        last = min((one.last for one in reading), default=None)
        while waiting and (last is None or waiting[-1][0] <= last):
            one = _FileReader(waiting.pop()[1].pairs(start, end))
            if one.more():
                reading.append(one)
                last = one.last if last is None else min(last, one.last)
        if last is None:
            return
        yield _merged([part for one in reading if (part := one.taken(last)).keys]), last


class _FileReader:
    """One file."""

    def __init__(self, source: Iterator[Pairs]) -> None:
        self._source = source
        self._found: Pairs | None = None

    def more(self) -> bool:
        """Whether there is something left, which is at hand then."""
        if self._found is None or not len(self._found.keys):
            self._found = next(self._source, None)
        return self._found is not None

    @property
    def last(self) -> bytes:
        """The last key at hand."""
        assert self._found is not None, "there is more"
        last: bytes = self._found.keys[-1].as_py()
        return last

    def taken(self, last: bytes) -> Pairs:
        """Take the pairs that are at hand, up to a key."""
        found = self._found
        assert found is not None, "there is more"
        count = len(found.keys) if last == self.last else found.below(last + b"\x00")
        self._found = found.part(count, len(found.keys))
        return found.part(0, count)


def _merged(parts: Sequence[Pairs]) -> Pairs | None:
    """Parts of several files as one; None: only the engine knows what counts."""
    if not all(part.plain for part in parts):
        return None
    if len(parts) == 1:
        return parts[0]
    keys, values = pa.concat_arrays([part.keys for part in parts]), joined_rows([part.values for part in parts])
    order = order_of(keys)
    if order is not None:
        keys, values = keys.take(pa.array(order)), values.taken(order)
        if pc.any(pc.equal(keys[:-1], keys[1:])).as_py():
            return None
    return Pairs(keys, values)
