"""Tracks the read timestamps that are in use, so that garbage collection retains the versions they need.

Pins are reference-counted, so a transaction and its open scans can pin the same timestamp.

PURE.
"""

from __future__ import annotations

from shardforge.ids import Timestamp


class Snapshots:
    """The read timestamps in use on this node."""

    __slots__ = ("_pins",)

    def __init__(self) -> None:
        self._pins: dict[Timestamp, int] = {}

    def __len__(self) -> int:
        """Return the number of distinct timestamps in use."""
        return len(self._pins)

    def pin(self, timestamp: Timestamp) -> None:
        """Retain every version that is visible at `timestamp`."""
        pins = self._pins
        pins[timestamp] = pins.get(timestamp, 0) + 1

    def unpin(self, timestamp: Timestamp) -> None:
        """Undo one `pin`."""
        pins = self._pins
        count = pins[timestamp]
        if count == 1:
            del pins[timestamp]
        else:
            pins[timestamp] = count - 1

    def oldest(self, otherwise: Timestamp) -> Timestamp:
        """Return the smallest pinned timestamp, or `otherwise` if there is none."""
        return min(self._pins, default=otherwise)
