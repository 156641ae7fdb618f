"""Reads the newest committed rows for a statement that runs to completion without yielding to the event loop.

As long as the statement reads only from leaders in this process and from its cache of replicated tables, nothing can
change while it runs, so it needs no snapshot timestamp. Other processes do keep running, so a statement that reads one
of their shards through a replica on this machine does need a timestamp. Any read that cannot be answered immediately
raises DeclinedError, and the caller falls back to the general path.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import ROWS, yield_point
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.point_reads import try_value
from shardforge.txn.reader import Reader
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.scan import UNLIMITED, Scan
from shardforge.txn.transaction import Transaction


class Newest(Reader):
    """The reader for one session's non-yielding statements. It holds no resources, so it need not be closed."""

    def __init__(self, coordinator: Coordinator) -> None:
        super().__init__(coordinator)
        self._transaction: Transaction | None = None
        self._no_writes = self.writes
        self._timestamp = Timestamp(0)

    def enter(self, transaction: Transaction | None, timestamp: Timestamp) -> None:
        """Start a statement that sees the writes of `transaction`, or runs outside any transaction if that is None.

        The statement reads at `timestamp`, or reads the newest versions if that is 0.
        """
        self._transaction, self._timestamp, self.missing = transaction, timestamp, None
        self.writes = self._no_writes if transaction is None else transaction.writes

    def _value(self, key: bytes) -> bytes | None:
        transaction, coordinator = self._transaction, self.coordinator
        if self._timestamp and key not in self.writes.values:
            entry = try_value(coordinator, key, self._timestamp)
        else:
            entry = coordinator.try_newest(key) if transaction is None else transaction.try_newest(key)
        if entry is None:
            self.missing = coordinator.router.shard_of(key)
            raise DeclinedError
        return entry[1]

    async def read_timestamp(self) -> Timestamp:
        """Always decline, because a caller that needs a timestamp may wait afterwards."""
        raise DeclinedError

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`."""
        return self._value(key)

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, in order."""
        found: list[bytes | None] = []
        for key in keys:
            if len(found) % ROWS == ROWS - 1:
                yield_point()
            found.append(self._value(key))
        return found

    def open_scan(
        self, spans: list[Bounds], most: int = UNLIMITED, *, reverse: bool, remote_filter: RemoteFilter | None = None
    ) -> Scan:
        """Open a scan at the latest known timestamp. The scan declines if it encounters a commit in progress."""
        self.snapshot = self._timestamp or self.coordinator.newest_timestamp()
        if not self.snapshot or not (self._transaction is None or self._transaction.sees_newest):
            raise DeclinedError
        return super().open_scan(spans, most, reverse=reverse)
