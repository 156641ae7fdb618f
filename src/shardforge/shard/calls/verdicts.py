"""Defines named values for the outcome of a commit. Messages and the log encode "aborted" as timestamp 0. PURE."""

from __future__ import annotations

from typing import Final

from shardforge.ids import Timestamp


class Committed:
    """The transaction committed, and its writes are versions at `timestamp`."""

    def __init__(self, timestamp: Timestamp) -> None:
        self.timestamp = timestamp


class Aborted:
    """The transaction aborted. None of its writes will ever be visible."""


class Retry:
    """The attempt had no effect because a leader changed. It can be retried."""


ABORTED: Final = Aborted()
RETRY: Final = Retry()

Verdict = Committed | Aborted


def verdict_of(timestamp: Timestamp) -> Verdict:
    """Decode a verdict from the timestamp in a message or a commit record."""
    return Committed(timestamp) if timestamp else ABORTED


def timestamp_of(verdict: Verdict) -> Timestamp:
    """Encode a verdict as a timestamp, for messages and the log."""
    return verdict.timestamp if isinstance(verdict, Committed) else Timestamp(0)
