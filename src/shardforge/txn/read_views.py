"""A cursor's view: the rows as they were when it was opened, whatever its transaction reads and writes meanwhile."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from shardforge.ids import Timestamp
from shardforge.txn.rows import Isolation

if TYPE_CHECKING:
    from shardforge.txn.snapshots import Snapshots
    from shardforge.txn.transaction import Transaction


class ReadView:
    """The snapshot of one statement, and the own writes that came after it. It has to be closed."""

    def __init__(self, transaction: Transaction, snapshots: Snapshots) -> None:
        """Requires: the statement has drawn its snapshot."""
        self._transaction = transaction
        self._snapshots = snapshots
        self._hidden = transaction.writes.open_view()
        # At the other levels the transaction keeps the snapshot anyway.
        self._own = transaction.isolation is Isolation.READ_COMMITTED
        self._snapshot = transaction.snapshot if self._own else Timestamp(0)
        if self._snapshot:
            snapshots.pin(self._snapshot)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Within it the transaction reads by this view."""
        transaction = self._transaction
        snapshot, stays = transaction.snapshot, transaction.stays
        transaction.writes.enter()
        transaction.writes.hidden, transaction.stays = self._hidden, False
        if self._own:
            transaction.snapshot = self._snapshot
        try:
            yield
        finally:
            if self._own:  # the reader may have drawn a newer one, whose pin the view takes over
                self._snapshot, transaction.snapshot = transaction.snapshot, snapshot
            transaction.stays = stays
            transaction.writes.leave()

    def close(self) -> None:
        """Let old versions go."""
        self._transaction.writes.close_view(self._hidden)
        if self._snapshot:
            self._snapshots.unpin(self._snapshot)
            self._snapshot = Timestamp(0)
