"""A remote filter tells remote shards which rows a scan will throw away, so that they need not send them.

A transaction does not know what a row is: to it a remote filter is bytes, which a node with a replica understands. What
does not pass may be left out of a scan, and need not be: shards that are led here, own writes and what is committed but
not yet resolved come as they are. So a scan with a remote filter is for a reader who looks at all that comes.
"""

from __future__ import annotations

from collections.abc import Callable


class RemoteFilter:
    """A scan's filter, which `make` encodes when a remote shard is first read. Empty bytes let all rows pass."""

    __slots__ = ("_data", "_make")

    def __init__(self, make: Callable[[], bytes]) -> None:
        self._make = make
        self._data: bytes | None = None

    @property
    def data(self) -> bytes:
        """The bytes."""
        if self._data is None:
            self._data = self._make()
        return self._data
