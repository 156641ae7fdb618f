"""Implements a set of keys that can spill to disk, and still answers membership queries immediately.

For example, a recursive UNION must know whether a row is new before its next step, so it cannot defer spilled keys to
the end as hash partitioning does.

The newest keys are in memory. The others are in files sorted by hash, so a lookup reads one block per file. A Bloom
filter avoids that read for most new keys. Membership is exact: it compares keys, not just hashes.
"""

from __future__ import annotations

import pickle
from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator, MutableMapping, Sequence
from heapq import merge
from typing import Any, Final

from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.hashtables import ENTRY_BYTES, roomy
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.execute.spilling.accounts import Account, Allowance
from shardforge.sql.execute.spilling.sizes import size_of, size_of_rows
from shardforge.storage.spill import Piece, SpillFile

type Key = Any
"""A row or a single value. It must be hashable and picklable."""

BLOCK_BYTES: Final = 16 * 1024
"""The approximate memory of a block's keys. It is small, because a whole block is read to look up one key."""
BLOCKS_READ: Final = 16
"""The number of blocks in one read."""
KEYS_COUNTED: Final = 16
"""New keys are charged to the account in groups of this size, because a recursive CTE can add one key per step."""
FILTER_BYTES_MAX: Final = 8 * 1024 * 1024


class _KeyFile:
    """A file of keys sorted by hash. Keys with equal hashes are always in the same block."""

    def __init__(self, file: SpillFile) -> None:
        self.file = file
        self.count = 0
        self._first_hashes = array("q")
        """The first hash of each block."""
        self._offsets = array("q", [0])

    def fill(self, keys: Iterable[Key]) -> None:
        """Write keys that are already sorted by hash."""
        block: list[Key] = []
        size = 0
        for key in keys:
            if size >= BLOCK_BYTES and hash(key) != hash(block[-1]):
                self._write(block)
                block, size = [], 0
            block.append(key)
            size += size_of(key)
        self._write(block)
        self.file.flush()

    def _write(self, block: list[Key]) -> None:
        piece = self.file.write(pickle.dumps(block, pickle.HIGHEST_PROTOCOL))
        self._first_hashes.append(hash(block[0]))
        self._offsets.append(piece.offset + piece.size)
        self.count += len(block)
        yield_point()

    def _blocks(self, numbers: Sequence[int]) -> Iterator[list[Key]]:
        offsets = self._offsets
        for start in range(0, len(numbers), BLOCKS_READ):
            batch = numbers[start : start + BLOCKS_READ]
            for data in self.file.read([Piece(offsets[at], offsets[at + 1] - offsets[at]) for at in batch]):
                yield pickle.loads(data)
                yield_point()

    def __iter__(self) -> Iterator[Key]:
        for block in self._blocks(range(len(self._first_hashes))):
            yield from block

    def among(self, keys: set[Key]) -> set[Key]:
        """Return those of the keys that the file contains."""
        numbers = {bisect_right(self._first_hashes, hash(key)) - 1 for key in each(keys)} - {-1}
        return {key for block in self._blocks(sorted(numbers)) for key in block if key in keys}


class SeenKeys:
    """The keys that one execution has seen. It must be closed."""

    def __init__(self, allowance: Allowance) -> None:
        self._allowance = allowance
        self._newest: MutableMapping[Key, None] = {}
        self._uncounted: list[Key] = []
        self._account = Account(allowance)
        self._files: list[_KeyFile] = []
        """Each file has more than twice as many keys as the next, so there are few files."""
        self._filter = bytearray()
        self._filter_account = Account(allowance)

    def fresh[T](self, keys: Sequence[Key], rows: Sequence[T]) -> list[T]:
        """Return the rows whose keys are new, and add those keys to the set."""
        in_memory, new_keys = self._newest, self._uncounted
        stored = self._stored(keys) if self._files else ()
        found = []
        for key, row in zip(keys, rows, strict=True):
            if key not in in_memory and key not in stored:
                in_memory[key] = None
                new_keys.append(key)
                found.append(row)
        self._count()
        return found

    def add(self, keys: Sequence[Key]) -> None:
        """Add keys without reading any file. A key that was seen before can therefore be stored twice."""
        self._newest.update(dict.fromkeys(keys))
        self._uncounted += keys
        self._count()

    def among(self, keys: Sequence[Key]) -> set[Key]:
        """Return those of the keys that are in the set."""
        found = {key for key in keys if key in self._newest}
        return found | self._stored(keys) if self._files else found

    def _count(self) -> None:
        new_keys = self._uncounted
        if len(new_keys) >= KEYS_COUNTED:
            self._newest = roomy(self._newest)
            self._account.keep_bytes(size_of_rows(new_keys) + ENTRY_BYTES * len(new_keys))
            new_keys.clear()
            if self._account.is_full:
                self._spill()

    def _stored(self, keys: Sequence[Key]) -> set[Key]:
        """Return those of the keys that are in files."""
        bits, in_memory = self._filter, self._newest
        candidates: set[Key] = set()
        for key in each(keys):
            byte_index, mask = self._bits_of(key)
            if bits[byte_index] & mask == mask and key not in in_memory:
                candidates.add(key)
        stored: set[Key] = set()
        for file in self._files:
            if candidates:
                stored |= file.among(candidates)
                candidates -= stored
        return stored

    def _bits_of(self, key: Key) -> tuple[int, int]:
        """Return the index of the key's byte in the Bloom filter, and its bit mask."""
        rest, byte_index = divmod(hash(key), len(self._filter))
        return byte_index, 1 << (rest & 7) | 1 << (rest >> 3 & 7) | 1 << (rest >> 6 & 7)

    def _spill(self) -> None:
        """Merge the in-memory keys and the small files into one new file."""
        if not self._filter:
            self._filter = bytearray(min(self._allowance.limit // 16 + 1, FILTER_BYTES_MAX))
            self._filter_account.keep_bytes(len(self._filter))
        for key in each(self._newest):
            byte_index, mask = self._bits_of(key)
            self._filter[byte_index] |= mask
        files, count = self._files, len(self._newest)
        first_merged = len(files)
        while first_merged and files[first_merged - 1].count <= 2 * count:
            first_merged -= 1
            count += files[first_merged].count
        small = files[first_merged:]
        files.append(_KeyFile(self._allowance.spill.file()))
        files[-1].fill(merge(in_order(self._newest, hash), *small, key=hash))
        del files[first_merged:-1]
        for file in small:
            file.file.close()
        self._newest = {}
        self._account.release()

    def close(self) -> None:
        """Release the memory and the files."""
        self._newest = {}
        self._account.close()
        self._filter_account.close()
        while self._files:
            self._files.pop().file.close()
