"""The positions of a stream's rows. PURE.

A transaction ends at its timestamp, and the next one may end a microsecond later. So its rows cannot lie between the
two. They are counted instead, and the count follows the timestamps at a distance, which is room for large transactions.
To a consumer each transaction looks like one of PostgreSQL that has written its rows a while before its commit.
The rows of a transaction that find no room share one position, just before its commit.

Invariants: the positions of rows never descend. A row lies before its commit, so to confirm a row never confirms its
transaction. A stream that begins where a slot's versions are kept gives each row with room the same position again.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from itertools import islice
from typing import Final

from msgspec.structs import replace

from shardforge.ids import Timestamp
from shardforge.sql.catalog.replication.slots import Numbering, Slot

ROOM: Final = 10_000_000
"""The count stays so far behind the timestamps, where it can."""
RESERVED: Final = 3
"""So many positions before a commit's timestamp are not counted: the commit's own, and two for rows without room."""
RESTARTS_MAX: Final = 10_000
"""Of more unconfirmed transactions, every second one is forgotten. The slot then keeps a little more than it must."""


def _numbering(slot: Slot) -> Numbering:
    """The first rows lie behind the slot's snapshot, because some consumers keep a key's highest position."""
    return slot.numbering or Numbering(Timestamp(0), slot.kept + 1)


def _lowest_row(kept: Timestamp, numbering: Numbering) -> int:
    """No row of a later transaction has a lower position."""
    return min(max(numbering.next_row, kept - ROOM), kept + 1 - RESERVED)


def restart_position(slot: Slot) -> int:
    """`restart_lsn`. Debezium refuses to start if that is above the position of the last row that it has had."""
    return 1 if slot.spare_until > slot.kept else min(slot.confirmed, _lowest_row(slot.kept, _numbering(slot)))


def advanced(slot: Slot, position: Timestamp) -> Slot:
    """The slot when it has passed over all up to a position, without decoding that.

    A count that begins anew has no room at first. So it goes on from that of a peek which has come as far.
    """
    slot, peeked = replace(slot, confirmed=max(slot.confirmed, position)), slot.peeked
    if position <= slot.kept:
        return slot
    numbering = Numbering(position, peeked.next_row) if peeked is not None and peeked.commit >= position else None
    return replace(slot, kept=position, numbering=numbering, peeked=None)


class Positions:
    """The count of one stream, from where its slot's versions are kept."""

    def __init__(self, slot: Slot, asked: int = 0) -> None:
        """`asked` is the position at which the consumer resumes."""
        self._asked = asked
        self._last = _numbering(slot)
        self._next = self._last.next_row
        self._restarts: deque[tuple[Timestamp, Numbering]] = deque()
        """For each unconfirmed transaction: the last timestamp before it, and the count there."""
        self._overlong: OrderedDict[int, int] = OrderedDict()
        """The positions of the latest rows whose position plus their size reaches their commit, by that sum."""

    def meant_by(self, confirmed: int) -> int:
        """The position that a confirmation stands for.

        Some consumers confirm a row's position plus its size, or one more. That must not confirm its transaction.
        """
        return min(self._overlong.get(end, confirmed) for end in (confirmed, confirmed - 1))

    @property
    def numbering(self) -> Numbering:
        """The count behind the last transaction."""
        return self._last

    @property
    def last_commit(self) -> Timestamp:
        """The end of the last transaction that had something to send."""
        return self._last.commit

    def take(self, commit: Timestamp, size: int) -> int:
        """The position of a transaction's next message, which has `size` bytes."""
        position = max(self._next, commit - ROOM)
        if position == self._last.commit:  # a consumer that has stopped there looks for that position when it is back
            position += 1
        if position < commit - RESERVED:
            self._next = position + 1
        else:
            # Debezium skips all rows at the position where it resumes. If it finds none, it repeats the transaction.
            position = commit - 3 if self._asked == commit - 2 else commit - 2
            self._next = commit - 1
        if (end := position + size) + 1 >= commit:
            self._overlong.setdefault(end, position)
            self._overlong.move_to_end(end)
            if len(self._overlong) > RESTARTS_MAX:
                self._overlong.popitem(last=False)
        return position

    def end(self, commit: Timestamp) -> None:
        """A transaction has all its positions."""
        if len(self._restarts) >= RESTARTS_MAX:
            self._restarts = deque(islice(self._restarts, 0, None, 2))
        self._restarts.append((Timestamp(commit - 1), self._last))
        self._last = Numbering(commit, self._next)

    def restart(self, confirmed: Timestamp, decoded: Timestamp) -> tuple[Timestamp, Numbering]:
        """The latest timestamp at which the next stream can begin, and the count there.

        `decoded`: all transactions up to it have ended. Some consumers confirm only changes, and never a keepalive.
        Their slots must not age while nothing happens, so the answer may lie beyond `confirmed`.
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
