"""The questions about numbers. Each may be repeated, and may arrive late."""

from __future__ import annotations

import enum
from typing import Final

from shardforge.ids import Timestamp, TxnId
from shardforge.rpc.calls import NOTHING, Method
from shardforge.txn.numbers.counter import Entry, Snapshot


class Status(enum.Enum):
    """What has become of a number."""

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
"""The controller asks a process which of its transactions have asked for a number, and may still commit."""
HAS_TIMED: Final = Method("numbers.timed", NOTHING, bool, _SECONDS)
"""It asks whether any of them has a timed number. Only a node of release 0.6.0 may have one."""
