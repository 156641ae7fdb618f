"""Computes the number of rows and bytes in a span: exactly if the span is small, and otherwise from a sample.

The keys are treated as a binary trie. A range of keys, called a *stretch*, is split at the first bit in which its first
and last keys differ. This adapts to both clustered and sparse keys. A stretch with few pairs is read completely. Of the
larger stretches, only an evenly spread subset is split further at each level, and each chosen stretch is weighted to
represent its skipped neighbours. The estimate is the weighted sum over the stretches that were read.

PURE. Source: Chen, Heuristic sampling: a method for predicting the performance of tree searching programs, 1992.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from shardforge.scheduler.yielding import ROWS, yield_point
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.rocksdb.large_values import is_stub, stub_of

COUNTED_MAX: Final = 4000
"""A span with up to this many versions is counted exactly, unless they exceed a megabyte."""
_RUN: Final = 9
"""A stretch with up to this many pairs is read completely.

With one extra pair, that is two chunks of an engine scan.
"""
_WIDTH: Final = 64
"""Number of stretches to split at each level. A million rows then take a tenth of a second."""
_WIDTH_MIN: Final = 4
_PAIR_BYTES: Final = 2000
"""If the average pair is larger than this, the sample shrinks proportionally."""
_GUESS_MAX: Final = 1 << 16
_VERSIONS_MAX: Final = 50_000
"""Maximum number of versions to count in one span for stretches that contain a single row."""
_OUTLIERS_MAX: Final = 4
"""Rows with very many versions are outliers and count only once, unless the sample has more such rows than this."""
_SUFFIX: Final = 8
"""The length of the suffix that follows the row's key in a version's key."""


Owns = Callable[[bytes], bool] | None
"""A predicate that selects one table's keys in a span that several tables share. None counts all keys."""
Part = tuple[Engine, bytes, bytes, Owns]
"""An engine, the start and end of a span in it, and the filter for its keys."""


class Amount(NamedTuple):
    """The size of a span. `versions` and `bytes` include the old versions of deleted and updated rows."""

    rows: int
    versions: int
    bytes: int

    def plus(self, other: Amount) -> Amount:
        """Return the sum of two amounts."""
        return Amount(self.rows + other.rows, self.versions + other.versions, self.bytes + other.bytes)


class _Stretch(NamedTuple):
    """A range of adjacent pairs. `weight` is the number of such ranges that it represents."""

    start: bytes
    end: bytes
    weight: float
    guess: float = 1.0


class _Sample(NamedTuple):
    """A stretch that was read."""

    first: bytes
    amount: Amount
    weight: float


def amount_of(parts: Sequence[Part], *, rough: bool = False, parts_in_all: int = 1) -> Amount:
    """Estimate the total size of several spans. Their errors tend to cancel out, so each gets a smaller sample.

    `rough` uses the smallest sample, which takes a few milliseconds. `parts_in_all` is the total number of spans that
    the caller will add up.
    """
    width = _WIDTH_MIN if rough else round(_WIDTH / math.sqrt(max(len(parts), parts_in_all)))
    samples = [sample for part in parts for sample in _samples(*part, width)]
    return Amount(*(round(sum(one.amount[kind] * one.weight for one in samples)) for kind in range(3)))


def split_keys_of_span(engine: Engine, start: bytes, end: bytes, parts: int) -> list[bytes]:
    """Return keys that split [start, end) into roughly equal parts, or none if the span is small."""
    samples = sorted(_samples(engine, start, end, None, _WIDTH // 2))
    total, cumulative = sum(one.amount.versions * one.weight for one in samples), 0.0
    found: list[bytes] = []
    for one in samples:
        if cumulative and len(found) + 1 < parts and cumulative >= total * (len(found) + 1) / parts:
            found.append(one.first[1:-_SUFFIX])
        cumulative += one.amount.versions * one.weight
    return found


def _amount(pairs: Iterable[Pair], owns: Owns) -> Amount:
    rows = versions = size = 0
    previous_key = b""
    for number, (key, value) in enumerate(pairs, 1):
        if not number % ROWS:
            yield_point()
        if owns is None or owns(key[1:]):
            large = stub_of(value) if is_stub(value) else None
            rows += key[:-_SUFFIX] != previous_key and key[-1] & 1  # the newest version is not a tombstone
            versions += 1
            size += len(key) + (len(value) if large is None else large.size)
            previous_key = key[:-_SUFFIX]
    return Amount(rows, versions, size)


def _samples(engine: Engine, start: bytes, end: bytes, owns: Owns, width: int) -> list[_Sample]:
    start, end = mvcc.versions_of(start, end)
    pairs, more = mvcc.portion(engine.scan_stubs(start, end), COUNTED_MAX + 1)
    if not more:
        return [_Sample(start, _amount(pairs, owns), 1.0)]
    pair_bytes = sum(len(value) for _, value in pairs) // len(pairs)
    width = max(_WIDTH_MIN, width * _PAIR_BYTES // max(_PAIR_BYTES, pair_bytes))
    samples: list[_Sample] = []
    single_rows: list[_Stretch] = []
    level = [_Stretch(start, end, 1.0)]
    while level:
        large: list[_Stretch] = []
        for stretch in level:
            yield_point()
            pairs = list(islice(engine.scan_stubs(stretch.start, stretch.end), _RUN + 1))
            if len(pairs) > _RUN:
                first, last = (
                    pairs[0][0],
                    next(engine.scan_stubs(stretch.start, stretch.end, reverse=True), pairs[-1])[0],
                )
                found = _Stretch(first, last + b"\x00", stretch.weight, _guess_size(first, pairs[-1][0], last))
                (single_rows if first[:-_SUFFIX] == last[:-_SUFFIX] else large).append(found)
            elif pairs:
                samples.append(_Sample(pairs[0][0], _amount(pairs, owns), stretch.weight))
        level = [half for stretch in _subsample(large, width) for half in _halves(stretch)]
    for stretch in single_rows:
        versions = islice(engine.scan_stubs(stretch.start, stretch.end), _VERSIONS_MAX // len(single_rows) + _RUN)
        weight = stretch.weight if len(single_rows) > _OUTLIERS_MAX else 1.0
        samples.append(_Sample(stretch.start, _amount(versions, owns), weight))
    return samples


def _guess_size(first: bytes, near: bytes, last: bytes) -> float:
    """Guess a stretch's size from the key range of its first pairs. The square root allows for uneven keys."""
    length = max(len(first), len(near), len(last))
    low, middle, high = (int.from_bytes(key[:-_SUFFIX].ljust(length, b"\x00")) for key in (first, near, last))
    return math.sqrt(max(1, min(_GUESS_MAX, (high - low) // (middle - low)))) if middle > low else 1.0


def _subsample(stretches: list[_Stretch], width: int) -> Iterator[_Stretch]:
    """Sample about `width` stretches to represent all, favouring those that appear to be large."""
    step = sum(stretch.weight * stretch.guess for stretch in stretches) / width if len(stretches) > width else 0.0
    accumulated = step / 2
    for stretch in stretches:
        share = stretch.weight * stretch.guess
        if share >= step:
            yield stretch
        elif (accumulated := accumulated + share) >= step:
            accumulated -= step
            yield stretch._replace(weight=step / stretch.guess)


def _halves(stretch: _Stretch) -> tuple[_Stretch, _Stretch]:
    """Split a stretch of several rows at the first bit in which its first and last keys differ."""
    first, last = stretch.start, stretch.end
    at = next(at for at, (low, high) in enumerate(zip(first, last, strict=False)) if low != high)
    differing_bit = (first[at] ^ last[at]).bit_length() - 1
    middle = last[:at] + bytes((last[at] >> differing_bit << differing_bit,))
    return stretch._replace(end=middle), stretch._replace(start=middle)
