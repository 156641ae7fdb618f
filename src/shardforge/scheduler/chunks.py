"""Provides immutable sequences of millions of items that never block the event loop for long. PURE.

Python builds, copies, compares, hashes and frees a tuple in one uninterruptible call, which takes a second for 100
million items. A long sequence is therefore stored as many short tuples, and every traversal yields between them (see
`yielding`).

    items = frozen(iterable)        a tuple if there are few items, and `Chunks` if there are many

The representation depends only on the number of items, so equal sequences have the same class and the same hash.
"""

from __future__ import annotations

import gc
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import total_ordering
from heapq import merge
from itertools import chain, islice, repeat
from typing import Any, Final, overload

from shardforge.scheduler.yielding import each, free_later, yield_point

CHUNK: Final = 512
"""The number of items processed between two yield points."""
SHORT: Final = 8 * CHUNK
"""The maximum length of a sequence that is stored as a plain tuple."""
SAMPLED: Final = 64
"""The sampling interval at which `sorted_keys` picks candidates for its partition bounds."""
RUNS_PER_COLLECTION: Final = 100_000 // SHORT
"""The number of sorted runs between explicit collections of Python's young generations.

The runs are too few objects to trigger a collection themselves. The collector would otherwise scan all their items at
once later, which takes 70 ms for a million keys.
"""


@total_ordering
class Chunks[T](Sequence[T]):
    """A sequence of more than SHORT items. Every chunk but the last is full."""

    __slots__ = ("_chunks", "_count", "_hash")

    def __init__(self, chunks: list[tuple[T, ...]], items: Iterable[T]) -> None:
        """`chunks` are full chunks, which other sequences may share. `items` follow them."""
        self._chunks = chunks
        iterator = iter(items)
        while chunk := tuple(islice(iterator, CHUNK)):
            chunks.append(chunk)
            yield_point()
        self._count = (len(chunks) - 1) * CHUNK + len(chunks[-1])
        self._hash: int | None = None

    def __del__(self) -> None:
        free_later(self._chunks.copy(), weight=CHUNK)  # a copy, because an iterator may still be reading the list

    def __reduce__(self) -> tuple[Any, ...]:
        return _of_chunks, (self._chunks,)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(_yielding_between(self._chunks))

    def __reversed__(self) -> Iterator[T]:
        return chain.from_iterable(map(reversed, _yielding_between(reversed(self._chunks))))

    def __contains__(self, item: object) -> bool:
        return any(item in chunk for chunk in _yielding_between(self._chunks))

    @overload
    def __getitem__(self, at: int) -> T: ...
    @overload
    def __getitem__(self, at: slice) -> Sequence[T]: ...
    def __getitem__(self, at: int | slice) -> T | Sequence[T]:
        if not isinstance(at, slice):
            number, offset = divmod(range(self._count)[at] if at < 0 else at, CHUNK)
            return self._chunks[number][offset]
        indexes = range(self._count)[at]
        if indexes.step != 1:
            return frozen(map(self.__getitem__, indexes))
        first, skipped = divmod(indexes.start, CHUNK)
        chunks = self._chunks[first : indexes.stop // CHUNK + 1]
        if skipped or len(indexes) <= SHORT:
            return frozen(islice(chain.from_iterable(chunks), skipped, skipped + len(indexes)))
        full, remainder = divmod(len(indexes), CHUNK)
        return Chunks(chunks[:full], chunks[full][:remainder] if remainder else ())

    def followed_by(self, items: Iterable[T]) -> Chunks[T]:
        """Return this sequence with `items` appended."""
        return Chunks(self._chunks[:-1], chain(self._chunks[-1], items))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Chunks) and self._count == other._count and self._difference(other._chunks) is None

    def __lt__(self, other: Sequence[T]) -> bool:
        """Compare lexicographically, as tuples do. The other sequence may be a tuple."""
        theirs = other._chunks if isinstance(other, Chunks) else _cut(other)
        found = self._difference(theirs)
        return len(self) < len(other) if found is None else found[0] < found[1]

    def _difference(self, theirs: Iterable[tuple[T, ...]]) -> tuple[tuple[Any, ...], tuple[Any, ...]] | None:
        """The first pair of chunks that differ."""
        pairs = zip(_yielding_between(self._chunks), theirs, strict=False)
        return next(((mine, other) for mine, other in pairs if mine is not other and mine != other), None)

    def __hash__(self) -> int:
        if self._hash is None:
            self._hash = hash(tuple(map(hash, _yielding_between(self._chunks))))
        return self._hash

    def __repr__(self) -> str:
        return repr(tuple(self))


class Pile[T](list[T]):
    """A list that may grow very long. Its items are freed incrementally, however the list is dropped."""

    __slots__ = ()

    def __del__(self) -> None:
        free_later(self)


def _yielding_between[T](chunks: Iterable[tuple[T, ...]]) -> Iterator[tuple[T, ...]]:
    for chunk in chunks:
        yield chunk
        yield_point()


def _cut[T](items: Sequence[T]) -> Iterator[tuple[T, ...]]:
    return (tuple(items[at : at + CHUNK]) for at in range(0, len(items), CHUNK))


def _of_chunks[T](chunks: list[tuple[T, ...]]) -> Chunks[T]:
    return Chunks(chunks, ())


def frozen[T](items: Iterable[T]) -> Sequence[T]:
    """Like `tuple(items)`, but returns `Chunks` for a long sequence."""
    if (type(items) is tuple and len(items) <= SHORT) or type(items) is Chunks:
        return items
    iterator = iter(items)
    first = tuple(islice(iterator, SHORT + 1))
    return first if len(first) <= SHORT else Chunks([], chain(first, iterator))


def concatenated[T](first: Sequence[T], *others: Sequence[T]) -> Sequence[T]:
    """Concatenate sequences."""
    return first.followed_by(chain(*others)) if isinstance(first, Chunks) else frozen(chain(first, *others))


def repeated[T](item: T, count: int) -> Sequence[T]:
    """`(item,) * count`."""
    if count <= SHORT:
        return (item,) * count
    return Chunks([(item,) * CHUNK] * (count // CHUNK), repeat(item, count % CHUNK))


def in_order(
    items: Collection[Any], key: Callable[[Any], Any] | None = None, descending: bool = False
) -> Iterable[Any]:
    """Like `sorted(items)`. Large inputs are sorted in runs, which are merged lazily as the result is read."""
    if len(items) <= SHORT:
        return sorted(items, key=key, reverse=descending)
    return _merged(_sorted_runs(items, key, descending), key, descending)


def sorted_keys(keys: Iterable[bytes]) -> Pile[bytes]:
    """Like `sorted(keys)` for distinct keys, but yields. Faster than `in_order`, which merges key by key.

    Samples from the sorted runs divide the keys into partitions of about SHORT, and one call of `sorted` merges each.
    """
    runs = _sorted_runs(keys, None, False)
    if len(runs) <= 1:
        return Pile(*runs)
    result: Pile[bytes] = Pile()
    try:
        samples = sorted_keys(chain.from_iterable(run[SAMPLED - 1 :: SAMPLED] for run in runs))
        starts = [0] * len(runs)
        for bound in (*samples[:: SHORT // SAMPLED], max(run[-1] for run in runs)):
            part: list[bytes] = []
            for number, run in enumerate(runs):
                start = starts[number]
                starts[number] = end = bisect_right(run, bound, start)
                part += run[start:end]
            result += sorted(part)
            yield_point()
    finally:
        free_later(runs, SHORT)
    return result


def _sorted_runs(items: Iterable[Any], key: Callable[[Any], Any] | None, descending: bool) -> list[list[Any]]:
    iterator = iter(items)
    runs = []
    while run := sorted(islice(iterator, SHORT), key=key, reverse=descending):
        runs.append(run)
        if not len(runs) % RUNS_PER_COLLECTION:
            gc.collect(1)
        yield_point()
    return runs


def _merged(runs: list[list[Any]], key: Callable[[Any], Any] | None, descending: bool) -> Iterator[Any]:
    try:
        yield from merge(*map(each, runs), key=key, reverse=descending)
    finally:
        free_later(runs, SHORT)  # each run is short, but all would be freed at once
