"""Stretches of one column's keys, and the operators that select them. PURE."""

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
"""What an operator says of the indexed value, in relation to the other operand. "same row" is the `=` of ctid."""

_COMPLEMENT: Final = bytes(255 - byte for byte in range(256))


class Stretch(NamedTuple):
    """The values whose bytes are at least `start`, and less than `end`."""

    start: bytes
    end: bytes
    placed_as: bytes | None = None
    """The bytes of a value that lies in the same bucket as all of these, if there is one."""

    def behind(self, head: bytes, *, is_bytea: bool, descending: bool) -> Bounds:
        """The span of the keys that have such a value behind `head`."""
        start, end = self.start, self.end
        if is_bytea:
            start, end = bytea_payload(start)[:-2], bytea_payload(end)[:-2]  # without the end of the bytea
        if descending:
            return prefix_end(head + end.translate(_COMPLEMENT)), prefix_end(head + start.translate(_COMPLEMENT))
        return head + start, head + end


def united(spans: Iterable[Bounds]) -> list[Bounds]:
    """The spans in order, and those that overlap as one. So a scan of them reads no key twice."""
    found: list[Bounds] = []
    for start, end in in_order(list(spans)):
        yield_point()
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(found[-1][1], end)
        else:
            found.append((start, end))
    return found
