"""Defines the counter of transaction numbers and its rows in the meta shard. PURE.

A *number* is a PostgreSQL-style transaction id, as shown by `pg_current_xact_id()` or a row's `xmin`. Row versions
store only commit timestamps, so numbers are assigned on demand.

The *history* maps commit timestamps to numbers. A transaction that requested a number has its own entry. All other row
versions are numbered afterwards, in groups: a *cut* at a timestamp assigns one number to all such versions since the
previous cut. Old history is *thinned*, which merges many entries into one cut. The keys are as follows (`s` is the
prefix of the meta shard's keys):

    s numbers counter                 the `Counter`
    s numbers committed <number>      written by that transaction's own commit, so its version has that timestamp
    s numbers aborted <number>
    s numbers history <timestamp> 0   the number of the transaction that committed at that timestamp
    s numbers history <timestamp> 1   a cut, and its number

Transactions and cuts get even numbers. The odd number just below a cut's is for versions that must match no current
row.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge.encoding.keys import meta_key
from shardforge.ids import Timestamp, TxnId

COUNTER_KEY: Final = meta_key("numbers", "counter")
HISTORY: Final = meta_key("numbers", "history")
PRESENT: Final = b"\x01"
"""The value of a row for which only the existence of the key matters."""
EPOCH: Final = 1 << 32
LEAST: Final = 3
"""The lowest ordinary xid in each epoch of 2^32 numbers. PostgreSQL gives the lower ones special meanings."""
FIRST: Final = 1001
LEAP: Final = 1 << 24
"""The gap that is skipped after another cluster's last known number, when its rows are imported.

That cluster may assign this many numbers after its last backup, and this cluster still reuses none of them.
"""
_ORDER_PRESERVING_JUMP: Final = 1 << 30
"""A jump smaller than this preserves the order of xids, which are compared modulo 2^32."""
_YEAR_2000_US: Final = 946_684_800_000_000
_DAY_US: Final = 86_400_000_000


class Counter(msgspec.Struct, frozen=True, array_like=True):
    """Records which numbers have been assigned, and which of their transactions may still be running."""

    origin: Timestamp
    """When the counter was created. This distinguishes a cluster's own backups from those of other clusters."""
    next: int = FIRST
    """An odd number that is greater than all numbers assigned so far."""
    oldest: int = FIRST
    """The lowest number whose outcome is still known."""
    is_whole: bool = True
    """False while transactions with numbers from `timed_number` may still be running."""
    unsettled: dict[int, TxnId] = {}
    """The transactions whose outcomes are not in the history yet, by number."""
    cut: Timestamp = Timestamp(0)
    """The timestamp of the last cut."""
    floor: Timestamp = Timestamp(0)
    """The timestamp at which a standby was promoted. Earlier versions count as written at this timestamp."""
    thinned: Timestamp = Timestamp(0)
    """The history has been thinned up to this timestamp."""


class Entry(NamedTuple):
    """A row of the history. Entries sort in the same order as their keys."""

    timestamp: Timestamp
    is_cut: bool
    number: int

    @property
    def key(self) -> bytes:
        """The entry's key in the meta shard."""
        return history_key(self.timestamp, is_cut=self.is_cut)


class Snapshot(NamedTuple):
    """A PostgreSQL-style snapshot: all transactions numbered below `end` have ended, except those in `running`."""

    end: int
    running: list[int]


NOTHING_ENDED: Final = Snapshot(LEAST, [])


def history_key(timestamp: int, *, is_cut: bool = False) -> bytes:
    """Return the key of a history entry."""
    return meta_key("numbers", "history", timestamp, int(is_cut))


def committed_key(number: int) -> bytes:
    """The key that a transaction with this number writes when it commits."""
    return meta_key("numbers", "committed", number)


def aborted_key(number: int) -> bytes:
    """The key that exists if this number has ended without a commit."""
    return meta_key("numbers", "aborted", number)


def counter_of(row: bytes | None) -> Counter | None:
    """Decode the counter. Data of release 0.5.0 or earlier has none."""
    return None if row is None else msgspec.msgpack.decode(row, type=Counter)


def timed_number(timestamp: int) -> int:
    """Return the timestamp-derived number that releases up to 0.5.0 assigned to a transaction."""
    return timestamp - _YEAR_2000_US << 10


def above_timed(now: Timestamp) -> Counter:
    """Return the first counter for data that may contain numbers from `timed_number`.

    It starts above all such numbers, even if the clock that produced them was a day ahead.
    """
    first = timed_number(now + _DAY_US) // EPOCH * EPOCH + FIRST
    return Counter(now, first, first, is_whole=False)


def after(number: int) -> int:
    """Return the counter's `next` after the even `number` has been assigned."""
    return _skip_special_xids(number + 1)


def _skip_special_xids(odd: int) -> int:
    """Skip any pair of numbers that includes a special xid."""
    while (odd + 1) % EPOCH < LEAST:
        odd += 2
    return odd


def advanced(counter: Counter, cuts: Iterable[Timestamp], txns: Iterable[TxnId]) -> tuple[Counter, list[Entry]]:
    """Add the cuts that are later than the last one, and then number the transactions that have no number yet."""
    next_number, last_cut, new_cuts = counter.next, counter.cut, []
    for timestamp in sorted(cuts):
        if timestamp > last_cut:
            new_cuts.append(Entry(timestamp, True, next_number + 1))
            next_number, last_cut = after(next_number + 1), timestamp
    unsettled = dict(counter.unsettled)
    for txn in sorted(set(txns).difference(unsettled.values())):
        unsettled[next_number + 1] = txn
        next_number = after(next_number + 1)
    return replace(counter, next=next_number, cut=last_cut, unsettled=unsettled), new_cuts


def snapshot_of(counter: Counter, timestamp: Timestamp, next_cut: Entry, ended: Collection[int]) -> Snapshot:
    """Return the snapshot of a reader at `timestamp` that sees `counter`. `next_cut` is the first cut made after it."""
    is_seen = next_cut.timestamp <= timestamp and next_cut.number == counter.next + 1
    end = after(next_cut.number) if is_seen else counter.next
    return Snapshot(end, sorted(number for number in counter.unsettled if number not in ended))


def continued(ours: Counter, theirs: Counter, *, replaces: bool) -> Counter:
    """Return our counter after importing another cluster's rows, which may contain that cluster's numbers.

    The counter jumps past the other cluster's numbers. A large jump can preserve the xid order of only one of the two
    clusters. With `replaces`, this cluster takes over from the other one, so the other cluster's order is preserved.
    """
    if ours.origin == theirs.origin and ours.next >= theirs.next:
        return ours
    past_theirs = _skip_special_xids(theirs.next + LEAP)
    next_number = max(ours.next, past_theirs)
    lead = (past_theirs - ours.next) % EPOCH
    takes_theirs = lead < _ORDER_PRESERVING_JUMP or (replaces and lead <= EPOCH - _ORDER_PRESERVING_JUMP)
    next_number += ((past_theirs if takes_theirs else ours.next) - next_number) % EPOCH
    return replace(ours, next=next_number, oldest=max(ours.oldest, past_theirs))
