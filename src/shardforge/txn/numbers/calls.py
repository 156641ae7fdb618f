"""The questions about numbers. Each may be repeated, and may arrive late."""

from __future__ import annotations

import enum
from typing import Final

from shardforge.ids import Timestamp, TxnId
from shardforge.rpc.calls import NOTHING, Method
from shardforge.txn.numbers.counter import Entry, Snapshot
from shardforge.txn.numbers.history import SINCE


class Status(enum.Enum):
    """What has become of a number."""

    RUNNING = "in progress"
    COMMITTED = "committed"
    ABORTED = "aborted"
    FORGOTTEN = "forgotten"
    FUTURE = "future"


_SECONDS: Final = 2.0

ASSIGN: Final = Method("numbers.assign", TxnId, int, _SECONDS, SINCE)
ENTRIES: Final = Method("numbers.entries", list[Timestamp], list[Entry], _SECONDS, SINCE)
NEXT: Final = Method("numbers.next", Timestamp, int, _SECONDS, SINCE)
SNAPSHOT: Final = Method("numbers.snapshot", Timestamp, Snapshot, _SECONDS, SINCE)
STATUS: Final = Method("numbers.status", int, Status, _SECONDS, SINCE)
RUNNING: Final = Method("numbers.running", NOTHING, list[TxnId], _SECONDS / 2, SINCE)
"""The controller asks a process which of its transactions have asked for a number, and may still commit."""
HAS_TIMED: Final = Method("numbers.timed", NOTHING, bool, _SECONDS, SINCE)
"""It asks whether any of them has a number of version 0.5."""
