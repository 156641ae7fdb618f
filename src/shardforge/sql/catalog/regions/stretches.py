"""Defines a stretch: a contiguous range of one index column's encoded values. PURE.

A condition such as overlap or containment on a network or range column is translated into the stretches in which
matching values can lie, so that an index scan reads only those. `Relation` names these operators; it does not mean a
table here.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

from shardforge.encoding.keys import bytea_payload, prefix_end
from shardforge.ids import Bounds
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import yield_point

type Relation = Literal[
    "overlaps",
    "contains",
    "within",
    "strictly contains",
    "strictly within",
    "has element",
    "adjacent",
    "before",
    "after",
    "ends no later",
    "ends no earlier",
    "starts no later",
    "starts no earlier",
    "same row",
]
"""How an operator relates the indexed value to the other operand. "same row" is the `=` of ctid."""

_COMPLEMENT: Final = bytes(255 - byte for byte in range(256))


class Stretch(NamedTuple):
    """The values whose encoding is at least `start` and less than `end`."""

    start: bytes
    end: bytes
    placed_as: bytes | None = None
    """A value that hashes to the same bucket as all values of the stretch, or None if they may span buckets."""

    def behind(self, head: bytes, *, is_bytea: bool, descending: bool) -> Bounds:
        """The span of the keys in which `head` is followed by a value in this stretch."""
        start, end = self.start, self.end
        if is_bytea:
            start, end = bytea_payload(start)[:-2], bytea_payload(end)[:-2]  # strip the bytea's terminator
        if descending:
            return prefix_end(head + end.translate(_COMPLEMENT)), prefix_end(head + start.translate(_COMPLEMENT))
        return head + start, head + end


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
