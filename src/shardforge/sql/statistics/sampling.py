"""Samples a table's rows for statistics, without reading all of a large table.

It reads through a transaction, so it works across shards and nodes and sees that transaction's own writes. The method
depends on the table:

- A small table is read in full.
- Of a hash-sharded table, some buckets are read, each of which is a uniform sample.
- Otherwise the key range is bisected recursively into *stretches*, until a stretch has few enough rows to be read as
  one *block*. At each level, only some of the large stretches are divided further, and they are weighted to represent
  the skipped ones. For example, if one in four is divided, each row found in it counts as four.
- The bisection only counts *huge* rows, of several megabytes. If most rows are huge, the first few are the sample.

A *colocated* table shares its key range with other tables, whose rows are filtered out.

Source: Chen, Heuristic sampling: a method for predicting the performance of tree searching programs, 1992.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from itertools import pairwise
from random import Random
from typing import Final, NamedTuple

from shardforge.encoding.keys import prefix_end
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.coordinator import Transaction

SAMPLE_ROWS: Final = 12_000
_FULL_SCAN_FACTOR: Final = 2.5
"""A table up to this multiple of the sample size is read in full, and its row count is exact."""
_VALUES_MAX: Final = 400_000
"""The maximum number of values in a sample, which reduces the rows sampled from a table with many columns."""
_BYTES_MAX: Final = 16 << 20
"""The maximum size of a sample, which reduces the rows sampled from a table with large rows."""
_BLOCK: Final = 32
"""The maximum rows per block. The mean is about three quarters of this."""
_WIDTH_MIN: Final = 8
_HUGE: Final = _BYTES_MAX // _WIDTH_MIN
"""The row size at which even the smallest bisection would exceed `_BYTES_MAX`."""
_SPANS_PER_READ: Final = 32
_RARE: Final = 8
"""A colocated table is resampled with four times as many stretches if it yields under 1/_RARE of the desired rows."""

Pair = tuple[bytes, bytes]


class Block(NamedTuple):
    """Adjacent stored rows. `weight` is the number of such blocks that they represent."""

    rows: list[bytes]
    weight: float
    following: bytes | None = None
    """The next row, which shows whether a run of equal values ends in the block."""


class Sample(NamedTuple):
    """Sampled rows of a table, and its estimated total row count."""

    blocks: list[Block]
    rows: float
    independent: bool
    """Whether the rows were sampled individually. They then form a single block."""
    ends: tuple[bytes, ...] = ()
    """The first and the last row of the table, which often hold the extreme ids and timestamps."""


class _Stretch(NamedTuple):
    """A contiguous key range. `weight` is the number of such ranges that it represents."""

    start: bytes
    end: bytes
    weight: float
    head: list[Pair]
    """The first rows of the range, up to one more than the block size. The extra row shows that it must be divided."""
    following: Pair | None


class Sampler:
    """Takes one sample of a table."""

    def __init__(self, transaction: Transaction, table: Table, rows: int = SAMPLE_ROWS) -> None:
        """Raises 0A000 for a colocated table that cannot be scanned in full."""
        self._transaction = transaction
        self._space = IndexSpace(table, table.indexes[0])
        self._owns = self._space.owner()
        self._random = Random(table.id)
        self._wanted = min(rows, _VALUES_MAX // len(table.layouts[-1]))
        self._full_scan_max = _FULL_SCAN_FACTOR * rows
        self._block_size = _BLOCK
        self._huge_rows: list[bytes] = []
        """The first rows, if they are huge on average. `_read` then replaces each huge row by an empty one."""

    async def take(self, landmarks: Callable[[], Awaitable[list[bytes]]] | None = None) -> Sample:
        """Take the sample. `landmarks` returns keys spread evenly among the rows, which show where rows are dense."""
        spans = self._space.whole()
        scanned = await self._scan_spans(spans)
        if scanned is not None:
            return scanned
        width = max(_WIDTH_MIN, self._wanted * 2 // (3 * self._block_size))
        ends = await self._ends(spans)
        if len(spans) == 1 and landmarks is not None:
            start, end = spans[0]
            cuts = sorted({key for key in await landmarks() if start < key < end})
            spans = list(pairwise([start, *cuts[:: 1 + len(cuts) // width], end]))
        blocks = await self._bisected(spans, width)
        if self._owns is not None and _RARE * sum(len(block.rows) for block in blocks) < self._wanted:
            blocks = await self._bisected(spans, 4 * width)
        rows = sum(block.weight * len(block.rows) for block in blocks)
        if self._huge_rows:
            blocks = [Block(kept, block.weight) for block in blocks if (kept := [row for row in block.rows if row])]
            ends = ends if all(ends) else ()
            if 2 * sum(block.weight * len(block.rows) for block in blocks) <= rows:
                rows = max(rows, len(self._huge_rows))  # bisection can miss all rows of a sparse colocated table
                return Sample([Block(self._huge_rows, rows / len(self._huge_rows))], float(round(rows)), True)
        block_limit = len(blocks) * self._wanted // max(1, sum(len(block.rows) for block in blocks))
        chosen = _subsample([block.weight for block in blocks], max(_WIDTH_MIN, block_limit), self._random)
        return Sample([blocks[at]._replace(weight=weight) for at, weight in chosen], float(round(rows)), False, ends)

    # ---- reading whole spans ---------------------------------------------------------------------

    async def _scan_spans(self, spans: list[Bounds]) -> Sample | None:
        """Sample by reading all spans, or some buckets of a hash-sharded table.

        Returns None if the first span is too large to read in full.
        """
        rows: list[bytes] = []
        seen = size = 0
        for done, span in enumerate(spans, 1):
            # A colocated table has a single span that it shares with others, and only its own rows count here.
            scan = self._transaction.scan(*span) if self._owns is None else self._transaction.scan_index(self._space)
            async with aclosing(scan) as chunks:
                async for chunk in chunks:
                    rows += self._own(chunk)
                    seen += len(chunk)
                    size += sum([len(value) for _, value in chunk])
                    if done == 1 and (seen > self._full_scan_max or size > 2 * _BYTES_MAX):
                        self._fit_row_size(size // seen)
                        if size // seen > _HUGE:
                            self._huge_rows = rows[: max(1, _BYTES_MAX * seen // size)]
                        return None
                    yield_point()
            if size > _BYTES_MAX or (seen >= self._wanted and seen * len(spans) > self._full_scan_max * done):
                break
        total = float(round(len(rows) * len(spans) / done))
        self._fit_row_size(size // max(1, seen))
        if len(rows) <= self._wanted:
            return Sample([Block(rows, total / len(rows))] if rows else [], total, True)
        chosen = self._random.sample(rows, self._wanted)
        return Sample([Block(chosen, total / len(chosen))], total, True, (rows[0], rows[-1]))

    def _fit_row_size(self, row_bytes: int) -> None:
        """Reduce the sample size and the block size if rows are large."""
        self._wanted = max(_WIDTH_MIN, min(self._wanted, _BYTES_MAX // max(1, row_bytes)))
        self._block_size = max(2, min(_BLOCK, self._wanted // 128))

    def _own(self, pairs: Sequence[Pair]) -> list[bytes]:
        owns = self._owns
        return [value for key, value in pairs if owns is None or owns(key)]

    # ---- bisecting -------------------------------------------------------------------------------

    async def _ends(self, spans: list[Bounds]) -> tuple[bytes, ...]:
        first, last = await self._read(spans[:1], 1), await self._read(spans[-1:], 1, reverse=True)
        return tuple(self._own([*first[0], *last[0]]))

    async def _bisected(self, spans: list[Bounds], width: int) -> list[Block]:
        """Sample blocks by bisection, and return them in key order.

        About `width` stretches are divided at each level.
        """
        heads = await self._read(spans, self._block_size + 1)
        level: list[_Stretch] = []
        following: Pair | None = None
        for (start, end), head in zip(reversed(spans), reversed(heads), strict=True):
            if head:
                level.append(_Stretch(start, end, 1.0, head, following))
                following = head[0]
        level.reverse()
        small: list[_Stretch] = []
        while level:
            small += [stretch for stretch in level if len(stretch.head) <= self._block_size]
            large = [stretch for stretch in level if len(stretch.head) > self._block_size]
            chosen = _subsample([stretch.weight for stretch in large], width, self._random)
            level = await self._halves([large[at]._replace(weight=weight) for at, weight in chosen])
        small.sort(key=lambda stretch: stretch.start)
        return [block for block in map(self._block_of, each(small)) if block.rows]

    def _block_of(self, stretch: _Stretch) -> Block:
        following = self._own([] if stretch.following is None else [stretch.following])
        return Block(self._own(stretch.head), stretch.weight, following[0] if following else None)

    async def _halves(self, stretches: list[_Stretch]) -> list[_Stretch]:
        """Split each stretch in two, midway between its first and its last key."""
        lasts = await self._read([(stretch.start, stretch.end) for stretch in stretches], 1, reverse=True)
        plans: list[tuple[_Stretch, bool, Bounds]] = []
        for stretch, [(last, _)] in zip(stretches, lasts, strict=True):
            first, end = stretch.head[0][0], prefix_end(last)
            table_span = self._table_span(first, last)
            if table_span is None:
                plans.append((stretch, True, (_middle(first, last), end)))
            elif table_span[0] < end and first < table_span[1]:
                plans.append((stretch, False, (max(first, table_span[0]), min(end, table_span[1]))))
        heads = await self._read([span for _, _, span in plans], self._block_size + 1)
        halves: list[_Stretch] = []
        for (stretch, divided, (_, end)), head in zip(plans, heads, strict=True):
            if divided:
                cut = head[0][0]  # cut at a real key: the midpoint may extend a full key, whose row would be lost
                left = stretch.head[: bisect_left(stretch.head, (cut,))]
                halves.append(_Stretch(stretch.start, cut, stretch.weight, left, head[0]))
            if head:
                halves.append(_Stretch(head[0][0], end, stretch.weight, head, stretch.following))
        return halves

    def _table_span(self, first: bytes, last: bytes) -> Bounds | None:
        """Narrow keys that share one shard key to the colocated table's span. Returns None if that does not apply."""
        owns, place = self._owns, self._space.place()
        if owns is None or place is None:
            return None
        own = _own_prefix(first[: _common_length(first, last)], place[0], place[1], owns)
        if own is None or (first.startswith(own) and last.startswith(own)):
            return None
        return own, prefix_end(own)

    async def _read(self, spans: Sequence[Bounds], limit: int, *, reverse: bool = False) -> list[list[Pair]]:
        """Read the first `limit` rows of each span, or the last ones if `reverse`."""
        found: list[list[Pair]] = [[] for _ in spans]
        pending = deque(enumerate(spans))
        while pending:
            batch = [pending.popleft() for _ in range(min(len(pending), 1 if self._huge_rows else _SPANS_PER_READ))]
            heads = await self._transaction.spans_many([span for _, span in batch], limit, reverse=reverse)
            for (at, _), head in zip(batch, heads, strict=True):
                pairs = head.pairs[: limit - len(found[at])]
                found[at] += (
                    [(key, b"" if len(row) > _HUGE else row) for key, row in pairs] if self._huge_rows else pairs
                )
                if head.rest is not None and len(found[at]) < limit:  # large rows cut the response short
                    pending.append((at, head.rest))
            yield_point()
        return found


def _own_prefix(common: bytes, number: int, index: int, owns: Callable[[bytes], bool]) -> bytes | None:
    """Return the prefix of a colocated table's keys, if `common` starts with a complete shard key."""
    index_tag = number.to_bytes(4) + index.to_bytes(4)
    return next(filter(owns, (common[:length] + index_tag for length in range(4, len(common) + 1))), None)


def _common_length(first: bytes, last: bytes) -> int:
    """Return the length of the common prefix of two different keys. No key is a prefix of another."""
    return next(at for at, (low, high) in enumerate(zip(first, last, strict=False)) if low != high)


def _middle(first: bytes, last: bytes) -> bytes:
    """Return a key about halfway between the two, greater than `first` and at most `last`."""
    at = _common_length(first, last)
    low, high = (int.from_bytes(key[at : at + 8].ljust(8, b"\x00")) for key in (first, last))
    middle = last[:at] + ((low + high + 1) // 2).to_bytes(8)
    return middle if not middle.startswith(first) and middle <= last else last[: at + 1]


def _subsample(weights: Sequence[float], limit: int, random: Random) -> Iterator[tuple[int, float]]:
    """Choose about `limit` evenly spread items to represent all, and yield their positions and new weights.

    The choice is random within each step, because a fixed stride would always take the same half of each stretch.
    """
    if len(weights) <= limit:
        yield from enumerate(weights)
        return
    step = sum(weights) / limit
    cumulative, steps, point = 0.0, 0, random.random() * step
    for at, weight in enumerate(weights):
        if weight >= step:
            yield at, weight
            continue
        cumulative, before = cumulative + weight, steps
        while point < cumulative:
            steps += 1
            point = (steps + random.random()) * step
        if steps > before:
            yield at, (steps - before) * step
