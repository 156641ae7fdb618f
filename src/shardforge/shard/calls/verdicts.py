"""The outcomes of a commit as named values. Messages and the log write "aborted" as the timestamp 0 instead. PURE."""

from __future__ import annotations

from typing import Final

from shardforge.ids import Timestamp


class Committed:
    """The transaction's writes are the versions of this timestamp."""

    def __init__(self, timestamp: Timestamp) -> None:
        self.timestamp = timestamp


class Aborted:
    """None of the transaction's writes will ever be seen."""


class Retry:
    """An attempt has had no effect, because a leader has changed. Another one may follow."""


ABORTED: Final = Aborted()
RETRY: Final = Retry()

Verdict = Committed | Aborted


def verdict_of(timestamp: Timestamp) -> Verdict:
    """The verdict that a message or a record holds."""
    return Committed(timestamp) if timestamp else ABORTED


def timestamp_of(verdict: Verdict) -> Timestamp:
    """A verdict as messages and the log hold it."""
    return verdict.timestamp if isinstance(verdict, Committed) else Timestamp(0)
