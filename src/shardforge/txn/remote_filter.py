"""A remote filter tells remote shards which rows a scan will throw away, so that they need not send them.

A transaction does not know what a row is: to it a remote filter is bytes, which a node with a replica understands. What
does not pass may be left out of a scan, and need not be: shards that are led here, own writes and what is committed but
not yet resolved come as they are. So a scan with a remote filter is for a reader who looks at all that comes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from shardforge.ids import Bounds
from shardforge.storage.version_scan import Onward


class RemoteFilter:
    """A scan's filter, which `make` encodes when a remote shard is first read. Empty bytes let all rows pass."""

    __slots__ = ("_data", "_make", "on_filtered", "onward")

    def __init__(
        self, make: Callable[[], bytes], onward: Onward | None = None, on_filtered: Callable[[int], None] | None = None
    ) -> None:
        self.on_filtered = on_filtered
        """Gets the number of rows that a shard has read and left out, when the scan takes that shard's answer."""
        self.onward = onward
        """Where tables lie between each other: by this, a replica on this machine seeks past the other tables."""
        self._make = make
        self._data: bytes | None = None

    @property
    def data(self) -> bytes:
        """The bytes."""
        if self._data is None:
            self._data = self._make()
        return self._data


class IndexKeys(Protocol):
    """The keys of a table or an index; see `IndexSpace`."""

    def whole(self) -> list[Bounds]: ...

    def owner(self) -> Callable[[bytes], bool] | None: ...

    def onward(self) -> Onward | None: ...

    def owner_filter(self) -> bytes: ...


def filter_of_owner(keys: IndexKeys) -> RemoteFilter | None:
    """The filter that leaves out the other tables in the `whole` spans of an index; None if there are none."""
    onward = keys.onward()
    return None if onward is None else RemoteFilter(keys.owner_filter, onward)
