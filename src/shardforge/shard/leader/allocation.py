"""Allocates timestamps for all commits of a *turn*, which is one round of group commit.

All commits of the turn first *prewrite*: they mark their keys as pending, so that readers wait for them. A single
request to the oracle then gets the timestamps for all of them (rule R1), and each commit continues in `Writer.stamp`.
"""

from __future__ import annotations

import logging
from abc import abstractmethod
from collections.abc import Sequence
from functools import partial

from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.shard.calls.replies import internal_error, tell
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.replica.turns import Turns

log = logging.getLogger("shardforge.shard")


class Writer:
    """A commit that takes part in a turn. Its leader may have stepped down before any of these methods is called."""

    @abstractmethod
    def prewrite(self) -> int:
        """Prewrite, and return the number of timestamps needed. If that is 0, `stamp` is not called."""

    @abstractmethod
    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Continue the commit with its timestamps, which start at `timestamps[first]`.

        The roster of live processes is at least as new as these timestamps (rule R8).
        """

    @abstractmethod
    def fail(self, error: DatabaseError) -> None:
        """Handle an error: either the controller is unreachable, or `prewrite` or `stamp` failed."""


class Allocation:
    """Collects the writers of all shards that this process leads, and allocates their timestamps together."""

    def __init__(self, oracle: Oracle, turns: Turns) -> None:
        self._oracle = oracle
        self._turns = turns
        self._writers: list[Writer] = []
        turns.on_turn = self._prewrite_all

    def add(self, writer: Writer) -> None:
        """Add a writer to the next turn."""
        self._writers.append(writer)
        self._turns.want()

    def _prewrite_all(self) -> None:
        writers, self._writers = self._writers, []
        prewritten: list[tuple[Writer, int]] = []
        total = 0
        for writer in writers:
            try:
                count = writer.prewrite()
                if count:
                    prewritten.append((writer, total))
                    total += count
            except Exception as error:  # noqa: BLE001 - must not affect the other writers
                _fail(writer, error)
        if total:
            self._oracle.allocate(total, partial(self._stamp_all, prewritten))

    def _stamp_all(self, prewritten: list[tuple[Writer, int]], timestamps: Sequence[Timestamp] | DatabaseError) -> None:
        self._turns.reopen()
        for writer, first in prewritten:
            if isinstance(timestamps, DatabaseError):
                tell(writer.fail, timestamps)
                continue
            try:
                writer.stamp(timestamps, first)
            except Exception as error:  # noqa: BLE001 - must not affect the other writers
                _fail(writer, error)
        self._turns.release()


def _fail(writer: Writer, error: Exception) -> None:
    if isinstance(error, DatabaseError):
        tell(writer.fail, error)
    else:
        log.error("a commit failed with an internal error", exc_info=error)
        tell(writer.fail, internal_error())
