"""Assigns positions (LSNs) to the rows of a logical replication stream. PURE.

Consumers such as Debezium expect each row to have its own WAL position, but this database has only commit timestamps. A
transaction's end position is therefore its commit timestamp. The next transaction may commit a microsecond later, so
there is no space for its rows between the two. Rows are instead numbered by a counter that lags up to `ROOM` behind the
timestamps, which leaves room for large transactions. To a consumer, each transaction looks like a PostgreSQL
transaction that wrote its rows some time before it committed. If the counter catches up with the commit timestamp, the
remaining rows do not fit, and share one position just before the commit.

A stream calls `Positions.take` for each row and `end` after each transaction. When the consumer confirms a position,
`restart` returns the timestamp from which the next stream starts (`Slot.kept`), and the counter to save with it.

Invariants: row positions never decrease. A row precedes its commit, so confirming a row never confirms its transaction.
A stream that restarts at `Slot.kept` assigns the same position again to each row that fit.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from itertools import islice
from typing import Final

from msgspec.structs import replace

from shardforge.ids import Timestamp
from shardforge.sql.catalog.replication.slots import Numbering, Slot

ROOM: Final = 10_000_000
"""The distance by which the row counter trails the timestamps, where possible."""
RESERVED: Final = 3
"""The positions before a commit timestamp that the counter skips: one for the commit, two for rows that do not fit."""
RESTARTS_MAX: Final = 10_000
"""The maximum number of restart points for unconfirmed transactions.

Beyond it, every second point is discarded, so the slot retains slightly more row versions.
"""


def _numbering(slot: Slot) -> Numbering:
    """The slot's row counter.

    A new counter starts above the position of the slot's snapshot, because some consumers keep only the change with the
    highest position for each key.
    """
    return slot.numbering or Numbering(Timestamp(0), slot.kept + 1)


def _lowest_row(kept: Timestamp, numbering: Numbering) -> int:
    """A lower bound for the row positions of all later transactions."""
    return min(max(numbering.next_row, kept - ROOM), kept + 1 - RESERVED)


def restart_position(slot: Slot) -> int:
    """The slot's `restart_lsn`. Debezium refuses to start if this exceeds the position of the last row it received."""
    return 1 if slot.spare_until > slot.kept else min(slot.confirmed, _lowest_row(slot.kept, _numbering(slot)))


def advanced(slot: Slot, position: Timestamp) -> Slot:
    """Advance a slot to a position without decoding the changes in between.

    If an earlier peek read past the position, the row counter continues from that peek. Otherwise it restarts at the
    position, and initially has no gap in which to number rows.
    """
    slot, peeked = replace(slot, confirmed=max(slot.confirmed, position)), slot.peeked
    if position <= slot.kept:
        return slot
    numbering = Numbering(position, peeked.next_row) if peeked is not None and peeked.commit >= position else None
    return replace(slot, kept=position, numbering=numbering, peeked=None)


class Positions:
    """The row counter of one stream, starting at its slot's `kept` timestamp."""

    def __init__(self, slot: Slot, resume_position: int = 0) -> None:
        """`resume_position` is the position at which the consumer resumes."""
        self._asked = resume_position
        self._last = _numbering(slot)
        self._next = self._last.next_row
        self._restarts: deque[tuple[Timestamp, Numbering]] = deque()
        """For each unconfirmed transaction, the last timestamp before it and the counter at that point."""
        self._overlong: OrderedDict[int, int] = OrderedDict()
        """Maps position + size back to position, for recent rows where that sum reaches their commit (see
        `resolve_confirmation`).
        """

    def resolve_confirmation(self, confirmed: int) -> int:
        """The position that a consumer's confirmation really refers to.

        Some consumers confirm a row's position plus its size, or one more than that. This must not confirm the row's
        transaction.
        """
        return min(self._overlong.get(end, confirmed) for end in (confirmed, confirmed - 1))

    @property
    def numbering(self) -> Numbering:
        """The counter after the last transaction."""
        return self._last

    @property
    def last_commit(self) -> Timestamp:
        """The end position of the last transaction that had something to send."""
        return self._last.commit

    def take(self, commit: Timestamp, size: int) -> int:
        """Assign the position of a transaction's next message, which is `size` bytes long.

        Messages that do not fit share one position, chosen to differ from the one at which the consumer resumed.
        """
        position = max(self._next, commit - ROOM)
        if position == self._last.commit:  # skip this position: a consumer that stopped at that commit searches for it
            position += 1
        if position < commit - RESERVED:
            self._next = position + 1
        else:
            # Debezium skips all rows at its resume position, and repeats the transaction if it finds none there.
            position = commit - 3 if self._asked == commit - 2 else commit - 2
            self._next = commit - 1
        if (end := position + size) + 1 >= commit:
            self._overlong.setdefault(end, position)
            self._overlong.move_to_end(end)
            if len(self._overlong) > RESTARTS_MAX:
                self._overlong.popitem(last=False)
        return position

    def end(self, commit: Timestamp) -> None:
        """Record that all rows of a transaction have their positions."""
        if len(self._restarts) >= RESTARTS_MAX:
            self._restarts = deque(islice(self._restarts, 0, None, 2))
        self._restarts.append((Timestamp(commit - 1), self._last))
        self._last = Numbering(commit, self._next)

    def restart(self, confirmed: Timestamp, decoded: Timestamp) -> tuple[Timestamp, Numbering]:
        """The latest timestamp at which the next stream can start, and the counter at that point.

        The caller has called `end` for all transactions up to `decoded`. Some consumers confirm only changes and never
        keepalives. Their slots must not fall behind while the database is idle, so the result may exceed `confirmed`.
        """
        restarts = self._restarts
        if confirmed >= self._last.commit:
            restarts.clear()
        if not restarts:
            return decoded, self._last
        while len(restarts) > 1 and restarts[1][1].commit <= confirmed:
            restarts.popleft()
        before, numbering = restarts[0]
        return min(confirmed, before), numbering
