"""Cuts a chain of backups (a full one and its increments) into the pages of a restore, without decoding rows.

    full backup   |   block   |   block   |   block   |
    increment     |          block    :       |   block   |
    pages         |                   :   |  ...

A *page* is what a restore sends to the cluster in one call. It contains each backup's data for one key range. A block
that lies entirely within a page stays compressed. A block that extends beyond the page is decompressed and split
between two keys, found by binary search. So each byte is sent once, and only one or two blocks of each backup are in
memory. A worker on the node applies the backups on top of each other (`restored_pages`).
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from itertools import accumulate
from typing import Final

import msgspec

from shardforge.backup.archive import Run
from shardforge.backup.blocks import Block
from shardforge.sql.bulk.restored_pages import Marks, unpacked, unpacked_size
from shardforge.storage import mvcc

Source = AsyncGenerator[tuple[Block, bytes]]
"""The blocks of one backup in key order, each with its compressed bytes."""
Page = list[list[memoryview]]

_ARRAY32: Final = b"\xdd"
"""The MessagePack type byte of an array with a four-byte length."""
_MARK_STEP: Final = 8
"""The gap between two marks (see `Outlook`) is their distance from the current page divided by this number."""

_decode_list: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_pair: Final = msgspec.msgpack.Decoder(tuple[bytes, msgspec.Raw]).decode


async def pages_of(
    sources: Sequence[Source], run: Run, after_key: bytes, page_bytes: int
) -> AsyncGenerator[tuple[Page, bytes]]:
    """Yield the pages with the keys after `after_key`, each with its last key. A key's versions stay in one page.

    The page size doubles until it reaches `page_bytes`, so that a restore records progress early.
    """
    readers = [_Front(source, run) for source in sources]
    share = page_bytes // max(1, len(readers) - 1)
    try:
        for reader in readers:
            await reader.advance()
            await reader.take(after_key)
        sent = 0
        while any(reader.last for reader in readers):
            page: Page = [[] for _ in readers]
            size, high = 0, b""
            while any(reader.last for reader in readers) and (not size or size < min(sent, page_bytes)):
                # The full backup has most of the bytes, so a page ends with one of its blocks, unless an incremental
                # backup reaches its share of the page first.
                ends = [readers[0].last] + [await reader.reach(share) for reader in readers[1:]]
                high = min(filter(None, ends))
                for blocks, reader in zip(page, readers, strict=True):
                    taken = await reader.take(high)
                    blocks += taken
                    size += sum(map(unpacked_size, taken))
            yield page, high
            sent += size
    finally:
        for source in sources:
            await source.aclose()


class Outlook:
    """Describes the key distribution of a backup's remaining data, so that shards are split before they fill.

    The description is a list of *marks*. Each is a key, with the stored size of the data since the previous mark.
    """

    def __init__(self, blocks: Sequence[Block]) -> None:
        self._keys = [mvcc.key_of(block.last) for block in blocks]
        self._cumulative_sizes = list(accumulate((block.length for block in blocks), initial=0))

    def after(self, key: bytes) -> Marks:
        """Return `key` and increasingly sparse marks after it, in the format of `Blocks.ahead`."""
        first = index = bisect_right(self._keys, key)
        marks = [(key, 0)]
        while index < len(self._keys):
            before, index = index, min(index + 1 + (index - first) // _MARK_STEP, len(self._keys))
            if self._keys[index - 1] > marks[-1][0]:
                marks.append((self._keys[index - 1], self._cumulative_sizes[index] - self._cumulative_sizes[before]))
        return marks


class _Opened:
    """A decompressed block, with the offset of each pair."""

    def __init__(self, block: memoryview) -> None:
        self._data = unpacked(block)
        sizes = array("q", map(len, _decode_list(self._data)))
        self._starts = array("q", accumulate(sizes, initial=len(self._data) - sum(sizes)))
        self.count = len(sizes)

    def key(self, place: int) -> bytes:
        """The user key of a pair."""
        return mvcc.key_of(_decode_pair(self._data[self._starts[place] : self._starts[place + 1]])[0])

    def reach(self, start: int, size: int) -> int:
        """Return the index of the pair at which the pairs from `start` on reach `size` bytes, or the last index."""
        return bisect_left(self._starts, self._starts[start] + size, start + 1, self.count) - 1

    def part(self, start: int, end: int) -> memoryview:
        """Encode the pairs from `start` to `end` as a block."""
        pairs = self._data[self._starts[start] : self._starts[end]]
        return memoryview(b"".join((_ARRAY32, (end - start).to_bytes(4), pairs)))


class _Front:
    """A read position in one backup: its first block that has not been fully consumed."""

    def __init__(self, source: Source, run: Run) -> None:
        self._source = source
        self._run = run
        self._block = memoryview(b"")
        self._opened: _Opened | None = None
        self._consumed = 0
        """The number of consumed pairs in the block."""
        self._first = b""
        self.last = b""
        """The block's last key. Empty when the backup is exhausted."""

    async def advance(self) -> None:
        """Go to the next block."""
        found = await anext(self._source, None)
        self._opened, self._consumed = None, 0
        if found is None:
            self._block, self.last = memoryview(b""), b""
        else:
            self._block = memoryview(found[1])
            self._first, self.last = mvcc.key_of(found[0].first), mvcc.key_of(found[0].last)

    async def _open(self) -> _Opened:
        if self._opened is None:
            self._opened = await self._run(partial(_Opened, self._block))
        return self._opened

    async def reach(self, size: int) -> bytes:
        """Return the key that lies about `size` bytes further on in the block."""
        if unpacked_size(self._block) <= size:
            return self.last
        opened = await self._open()
        return opened.key(opened.reach(self._consumed, size))

    async def take(self, high: bytes) -> list[memoryview]:
        """Consume all versions up to and including the key `high`, and return them as blocks."""
        taken = []
        while self.last and self._first <= high:
            if self.last <= high and not self._consumed:
                taken.append(self._block)
                await self.advance()
                continue
            opened = await self._open()
            end = bisect_right(range(opened.count), high, self._consumed, key=opened.key)
            taken.append(opened.part(self._consumed, end))
            if end == opened.count:
                await self.advance()
            else:
                self._consumed, self._first = end, opened.key(end)
        return taken
