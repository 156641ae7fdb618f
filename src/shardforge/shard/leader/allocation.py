"""The commits of a turn: all prewrite, and then one allocation gives each its timestamps (rule R1)."""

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
    """Work of a leader that waits for a turn. Its tenure may have ended before each of its steps."""

    @abstractmethod
    def prewrite(self) -> int:
        """The turn has begun: prewrite, and return how many timestamps that needs. After 0 nothing follows."""

    @abstractmethod
    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Go on with the timestamps from a place on. The roster is as new as they are (rule R8)."""

    @abstractmethod
    def fail(self, error: DatabaseError) -> None:
        """There is no controller, or one of the other steps has raised the error."""


class Allocation:
    """The writers of all shards that one process leads."""

    def __init__(self, oracle: Oracle, turns: Turns) -> None:
        self._oracle = oracle
        self._turns = turns
        self._writers: list[Writer] = []
        turns.on_turn = self._prewrite_all

    def add(self, writer: Writer) -> None:
        """Let a writer take part in the next turn."""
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
            except Exception as error:  # noqa: BLE001 - the others go on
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
            except Exception as error:  # noqa: BLE001 - the others go on
                _fail(writer, error)
        self._turns.release()


def _fail(writer: Writer, error: Exception) -> None:
    if isinstance(error, DatabaseError):
        tell(writer.fail, error)
    else:
        log.error("a commit has ended on an internal error", exc_info=error)
        tell(writer.fail, internal_error())
