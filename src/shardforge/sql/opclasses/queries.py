"""Defines key queries, which describe the index keys that a row must have to satisfy a condition. PURE.

An operator class translates the operand of a condition into a `KeyQuery`, and `IndexSpace` converts that to the spans
that a scan reads. The key query `None` matches every row.

Invariant: a key query may match rows that fail the condition, but it never misses one that satisfies it. The scan
rechecks the condition.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from shardforge.encoding.keys import bytea_payload, prefix_end
from shardforge.ids import Bounds
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import each, yield_point

_COMPLEMENT: Final = bytes(255 - byte for byte in range(256))
_PAIRS_MAX: Final = 4096
"""The maximum number of pairs of stretches that `intersected` compares."""


class Stretch(NamedTuple):
    """The keys of one column that are at least `start` and less than `end`."""

    start: bytes
    end: bytes
    placed_as: bytes | None = None
    """A key that hashes to the same bucket as all keys of the stretch, or None if they may span buckets."""

    def behind(self, head: bytes, *, is_bytea: bool, descending: bool) -> Bounds:
        """The span of the entries in which `head` is followed by a key in this stretch."""
        start, end = self.start, self.end
        if is_bytea:
            start, end = bytea_payload(start)[:-2], bytea_payload(end)[:-2]  # strip the bytea's terminator
        if descending:
            return prefix_end(head + end.translate(_COMPLEMENT)), prefix_end(head + start.translate(_COMPLEMENT))
        return head + start, head + end


class Region(NamedTuple):
    """Matches any key in one of the stretches, which may overlap."""

    stretches: tuple[Stretch, ...]
    column: int = 0
    """The position of the column in the index. The executor sets it, as it does for a `Term`."""


class Term(NamedTuple):
    """Matches one key of an inverted index."""

    text: bytes
    column: int = 0
    digests: bytes = b""
    """The digests of the leading columns that the executor has found equalities for (`IndexSpace.digest`)."""


class Some(NamedTuple):
    """Matches if at least `least` of its parts match."""

    least: int
    parts: tuple[Any, ...]


KeyQuery = Region | Term | Some | None
NOTHING: Final = Region(())


def every(parts: Iterable[KeyQuery]) -> KeyQuery:
    """Combine key queries with AND."""
    known = tuple(dict.fromkeys(part for part in parts if part is not None))
    return None if not known else known[0] if len(known) == 1 else Some(len(known), known)


def either(parts: Iterable[KeyQuery]) -> KeyQuery:
    """Combine key queries on one column with OR."""
    known = tuple(dict.fromkeys(parts))
    if len(known) == 1 or None in known:
        return known[0] if len(known) == 1 else None
    regions = [part for part in known if isinstance(part, Region)]
    if len(regions) == len(known):
        return Region(tuple([stretch for region in each(regions) for stretch in region.stretches]))
    return Some(1, known)


def intersected(regions: Sequence[Region]) -> Region:
    """Combine regions with AND, for a column that has one key per row. The result may cover more than they share."""
    found, *others = sorted([region.stretches for region in regions], key=len)
    for stretches in others:
        if len(found) * len(stretches) <= _PAIRS_MAX:
            shared = (
                Stretch(max(one.start, other.start), min(one.end, other.end), one.placed_as or other.placed_as)
                for one in found
                for other in stretches
            )
            found = tuple([stretch for stretch in shared if stretch.start < stretch.end])
    return Region(found)


def united(spans: Iterable[Bounds]) -> list[Bounds]:
    """Sort the spans and merge those that overlap, so that a scan reads no key twice."""
    found: list[Bounds] = []
    for start, end in in_order(list(spans)):
        yield_point()
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(found[-1][1], end)
        else:
            found.append((start, end))
    return found
