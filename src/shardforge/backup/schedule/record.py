"""Defines the persistent state of scheduled backups: the destination, the restorable times and the last error.

The controller, the process that runs cluster-wide jobs, writes this record and derives the backup status from it. The
record is a row in the meta shard, which holds the cluster's metadata, so it is immediately available to the next
controller. Its key, in which `s` is the prefix of the meta shard's keys, is:

    s backup schedule    exists while a destination is set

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
"""The record keeps only this many of the newest restorable ranges. `backup list` shows all of them."""
ERROR_LENGTH_MAX: Final = 1000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Record(msgspec.Struct, frozen=True):
    """The state of the scheduled backups to one destination. Times are microseconds since 1970, or 0 for none."""

    destination: str = ""
    place: str = ""
    """The destination's id, which names its protected timestamps. Empty until the destination has been opened."""
    newest: Timestamp = Timestamp(0)
    spans: tuple[tuple[int, int], ...] = ()
    """The first and last time of each restorable range."""
    failing_us: int = 0
    """The time since which all attempts have failed."""
    error: str = ""
    """The last error. It is kept after backups succeed again, unless `--take-over` resolved it."""
    sqlstate: str = ""
    error_us: int = 0
    neglected: tuple[str, ...] = ()
    """The names of the background tasks, such as merging and pruning, that are currently failing."""
    node: int = 0
    """The last controller whose own configuration set the destination, or 0 if ALTER SYSTEM set it."""


decode_record: Final = msgspec.msgpack.Decoder(Record).decode


def described(record: Record) -> dict[str, Any]:
    """Return the record's part of the `backups` key in the status document."""
    error = {"message": record.error, "sqlstate": record.sqlstate, "at": iso(record.error_us)}
    return {
        "place": record.place or None,
        "moments": [{"from": iso(first), "to": iso(last)} for first, last in record.spans],
        "failing_since": iso(record.failing_us),
        "failing_chores": list(record.neglected),
        "last_error": error if record.error else None,
    }


def iso(time_us: int) -> str | None:
    """Format a time as ISO 8601, which `restore --to` accepts. Returns None for 0."""
    return (_EPOCH + timedelta(microseconds=time_us)).isoformat() if time_us else None
