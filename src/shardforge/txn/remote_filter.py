"""Defines remote filters, which push a scan's predicate down to remote shards so that they send fewer rows.

The transaction layer cannot decode rows, so it treats a filter as opaque bytes that the node with the replica
interprets. Filtering is best-effort: rows from locally led shards, the transaction's own writes, and committed but
unresolved intents are returned unfiltered. The caller must therefore still evaluate the predicate on every row.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from shardforge.encoding.colocated_indexes import colocated_index
from shardforge.ids import Bounds
from shardforge.storage.version_scan import Interleaved, Onward


class RemoteFilter:
    """A scan's filter, encoded by `make` when a remote shard is first read. Empty bytes match all rows."""

    __slots__ = ("_data", "_make", "interleaved", "on_filtered")

    def __init__(
        self,
        make: Callable[[], bytes],
        interleaved: Interleaved | None = None,
        on_filtered: Callable[[int], None] | None = None,
    ) -> None:
        self.on_filtered = on_filtered
        """Called with the number of rows that a shard filtered out, when the scan consumes its response."""
        self.interleaved = interleaved
        """What a replica on this machine needs in order to seek past other tables' keys.

        It is set for tables with a shard key, whose rows are interleaved with those of other tables.
        """
        self._make = make
        self._data: bytes | None = None

    @property
    def data(self) -> bytes:
        """The encoded filter."""
        if self._data is None:
            self._data = self._make()
        return self._data


class IndexKeys(Protocol):
    """The keys of a table or an index; see `IndexSpace`."""

    def whole(self) -> list[Bounds]: ...

    def owner(self) -> Callable[[bytes], bool] | None: ...

    def onward(self) -> Onward | None: ...

    def place(self) -> tuple[int, int, Sequence[int]] | None: ...

    def owner_filter(self) -> bytes: ...


def filter_of_owner(keys: IndexKeys) -> RemoteFilter | None:
    """Return a filter that omits other tables' keys from a scan of a whole index.

    Return None if no other table is interleaved with the index.
    """
    onward, place = keys.onward(), keys.place()
    if onward is None or place is None:
        return None
    return RemoteFilter(keys.owner_filter, Interleaved(onward, colocated_index(*place)))
