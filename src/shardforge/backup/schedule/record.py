"""What the controller knows of its backups. It is a row of the meta shard, so the next controller knows it at once.

    s backup schedule    there while a destination is set

PURE.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec

from shardforge.encoding.keys import meta_key
from shardforge.ids import Timestamp

RECORD_KEY: Final = meta_key("backup", "schedule")
SPANS_MAX: Final = 20
"""The record has only the newest spans of moments. `backup list` shows all."""
ERROR_LENGTH_MAX: Final = 1000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Record(msgspec.Struct, frozen=True):
    """The scheduled backups to one destination. Times are microseconds since 1970; 0: there is none."""

    destination: str = ""
    place: str = ""
    """The place's id, under which the cluster keeps versions for it; empty: it has not answered yet."""
    newest: Timestamp = Timestamp(0)
    spans: tuple[tuple[int, int], ...] = ()
    """The first and last times of what can be restored."""
    failing_us: int = 0
    """Since when all attempts have failed."""
    error: str = ""
    """The last error. It stays when backups succeed again, unless a take-over has ended it."""
    sqlstate: str = ""
    error_us: int = 0
    neglected: tuple[str, ...] = ()
    """The chores beside the backups that fail at present."""
    node: int = 0
    """The last controller whose own configuration named the destination; 0: ALTER SYSTEM did."""


decode_record: Final = msgspec.msgpack.Decoder(Record).decode


def described(record: Record) -> dict[str, Any]:
    """The record's part of the key `backups` in the status document."""
    error = {"message": record.error, "sqlstate": record.sqlstate, "at": iso(record.error_us)}
    return {
        "place": record.place or None,
        "moments": [{"from": iso(first), "to": iso(last)} for first, last in record.spans],
        "failing_since": iso(record.failing_us),
        "failing_chores": list(record.neglected),
        "last_error": error if record.error else None,
    }


def iso(time_us: int) -> str | None:
    """A time as ISO 8601, which `restore --to` takes; None for 0."""
    return (_EPOCH + timedelta(microseconds=time_us)).isoformat() if time_us else None
