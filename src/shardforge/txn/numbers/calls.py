"""Declares the RPCs for transaction numbers, the PostgreSQL-style transaction ids that SQL shows.

Except where noted, a process calls the controller (the meta shard's leader). Each call may be retried, and may arrive
late.
"""

from __future__ import annotations

import enum
from typing import Final

from shardforge.ids import Timestamp, TxnId
from shardforge.rpc.calls import NOTHING, Method
from shardforge.txn.numbers.counter import Entry, Snapshot


class Status(enum.Enum):
    """The outcome of the transaction with a given number."""

    RUNNING = "in progress"
    COMMITTED = "committed"
    ABORTED = "aborted"
    FORGOTTEN = "forgotten"
    FUTURE = "future"


_SECONDS: Final = 2.0

ASSIGN: Final = Method("numbers.assign", TxnId, int, _SECONDS)
ENTRIES: Final = Method("numbers.entries", list[Timestamp], list[Entry], _SECONDS)
NEXT: Final = Method("numbers.next", Timestamp, int, _SECONDS)
SNAPSHOT: Final = Method("numbers.snapshot", Timestamp, Snapshot, _SECONDS)
STATUS: Final = Method("numbers.status", int, Status, _SECONDS)
RUNNING: Final = Method("numbers.running", NOTHING, list[TxnId], _SECONDS / 2)
"""The controller asks a process which of its transactions have requested a number and may still commit."""
HAS_TIMED: Final = Method("numbers.timed", NOTHING, bool, _SECONDS)
"""The controller asks whether a process runs a transaction with a timestamp-derived number. Only release 0.6.0 can."""
