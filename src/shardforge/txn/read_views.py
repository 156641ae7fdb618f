"""Defines read views, which let part of a statement read at a different snapshot than the enclosing statement.

They are unrelated to SQL views. For example, a cursor keeps the snapshot at which it was opened, and a volatile
function gets newer snapshots at READ COMMITTED.

A transaction's views form a stack. Entering a view swaps its snapshot with the transaction's, and leaving it swaps them
back. A view therefore keeps any snapshot that was allocated inside it. That snapshot stays pinned, which protects its
row versions from garbage collection, until the view is closed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from shardforge.ids import Timestamp
from shardforge.txn.hidden import HiddenWrites
from shardforge.txn.rows import Isolation

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


class ReadView:
    """A separate snapshot, such as that of a large object descriptor.

    Read inside `with`, and call `close` when done.
    """

    def __init__(self, transaction: Transaction, snapshot: Timestamp | None) -> None:
        self.snapshot = snapshot
        """The view's own snapshot. While the view is entered, this holds the enclosing snapshot instead.

        It is 0 until a snapshot is allocated, and None if the view shares the enclosing snapshot.
        """
        self.outer: ReadView | None = None
        self.is_stable = False
        """Whether statements inside the view see the same rows as the enclosing statement."""
        self._transaction = transaction
        if snapshot:
            transaction.snapshots.pin(snapshot)

    def enter(self) -> None:
        """Push the view onto the transaction's stack."""
        self.outer, self._transaction.view = self._transaction.view, self
        self._swap_snapshots()

    def leave(self) -> None:
        """Pop the view from the transaction's stack."""
        self._transaction.view, self.outer = self.outer, None
        self._swap_snapshots()

    def _swap_snapshots(self) -> None:
        if self.snapshot is not None:
            self.snapshot, self._transaction.snapshot = self._transaction.snapshot, self.snapshot

    def __enter__(self) -> None:
        self.enter()

    def __exit__(self, *_: object) -> None:
        self.leave()

    def close(self) -> None:
        """Unpin the snapshot, so that old versions can be garbage collected."""
        if self.snapshot:
            self._transaction.snapshots.unpin(self.snapshot)
            self.snapshot = Timestamp(0)


class BodyView(ReadView):
    """The view of one function call. Unless the function is stable, each of its statements sees all earlier writes."""

    def __init__(self, transaction: Transaction, *, stable: bool) -> None:
        shares = stable or transaction.isolation is not Isolation.READ_COMMITTED
        super().__init__(transaction, None if shares else Timestamp(0))
        self.is_stable = stable

    def enter(self) -> None:
        super().enter()
        if not self.is_stable:
            self._transaction.writes.enter()

    def leave(self) -> None:
        super().leave()
        self.close()
        if not self.is_stable:
            self._transaction.writes.leave()


class CursorView(ReadView):
    """Preserves the rows that the current statement sees, regardless of the transaction's later reads and writes."""

    def __init__(self, transaction: Transaction) -> None:
        self._hidden: HiddenWrites | None = transaction.writes.open_view()
        shares = transaction.isolation is not Isolation.READ_COMMITTED
        super().__init__(transaction, None if shares else transaction.snapshot)

    def enter(self) -> None:
        super().enter()
        self._transaction.writes.enter()
        self._transaction.writes.hidden = self._hidden

    def leave(self) -> None:
        super().leave()
        self._transaction.writes.leave()

    def close(self) -> None:
        super().close()
        if self._hidden is not None:
            self._transaction.writes.close_view(self._hidden)
            self._hidden = None


class PresentView(ReadView):
    """Runs part of a transaction at READ COMMITTED despite a higher isolation level.

    COMMIT does not validate its reads.
    """

    def __init__(self, transaction: Transaction) -> None:
        super().__init__(transaction, Timestamp(0))
        self.is_stable = transaction.is_in_stable_view
        self._isolation, self._reads = transaction.isolation, transaction.reads

    def enter(self) -> None:
        super().enter()
        self._transaction.isolation, self._transaction.reads = Isolation.READ_COMMITTED, None

    def leave(self) -> None:
        self._transaction.isolation, self._transaction.reads = self._isolation, self._reads
        self.snapshot = self.snapshot or None  # a transaction that had not read yet keeps this snapshot
        super().leave()
        self.close()


@contextmanager
def at_own_isolation(transaction: Transaction) -> Iterator[None]:
    """Return to the transaction's isolation level and snapshot for a while, if the current view is a `PresentView`."""
    view = transaction.view
    if not isinstance(view, PresentView):
        yield
        return
    view.leave()
    try:
        yield
    finally:
        view.snapshot = Timestamp(0)
        view.enter()
