"""Replicates a large value through a shard's log in fragments of one megabyte.

    Fragment, Fragment, ... -> all are applied -> Assemble, with the command that writes the value

Other commits can run between two fragments. A single 50 MB entry would delay them and the heartbeats, and a leader that
had to resend it would read all of it from its log in one iteration of the event loop. The engine writes each fragment
directly to the value's final location, so Assemble copies nothing.

Invariant: the command has no effect before Assemble. So if a fragment is rejected or lost, the command has definitely
failed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from msgspec.structs import replace

from shardforge import limits
from shardforge.shard.replica.proposals import Done
from shardforge.shard.state.command import Assemble, Command, Fragment, Outcome, Prepare, Writing
from shardforge.storage import mvcc

FRAGMENT_BYTES = limits.declare(__name__, "FRAGMENT_BYTES", 1 << 20, small=1000)
"""A value of up to twice this size is not split, and stays in its command."""
UNDER_WAY: Final = 2
"""The maximum number of one value's fragments in flight, which bounds the delay for other commands."""


class Log(Protocol):
    """A shard's replicated log."""

    def propose(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        """Propose a command."""
        ...


class Fragments:
    """Proposes a command whose largest value is split into fragments."""

    def __init__(self, log: Log, command: Writing, serial: int, done: Done, stored: Callable[[], None] | None) -> None:
        """`serial` distinguishes the commands of one transaction. `done` and `stored` are the command's callbacks."""
        writes = list(command.writes)
        largest = max(range(len(writes)), key=lambda at: len(writes[at][1] or b""))
        key, value = writes[largest]
        writes[largest] = key, b""
        self._log = log
        self._value = value or b""
        self._count = -(-len(self._value) // FRAGMENT_BYTES)
        name = command.txn.to_bytes(8, "big") + serial.to_bytes(8, "big")
        self._last = Assemble(name, self._count, largest, replace(command, writes=writes))
        self._target = b"" if isinstance(command, Prepare) else mvcc.version_key(key, command.timestamp)
        self._done = done
        self._stored = stored
        self._sent = self._applied = 0
        self._failed = False

    def begin(self) -> None:
        """Propose the first fragments."""
        for _ in range(UNDER_WAY):
            self._propose_next()

    def _propose_next(self) -> None:
        if self._sent < self._count and not self._failed:
            number, assemble = self._sent, self._last
            self._sent += 1
            data = self._value[number * FRAGMENT_BYTES : (number + 1) * FRAGMENT_BYTES]
            self._log.propose(Fragment(assemble.command.term, assemble.name, number, data, self._target), self._ordered)

    def _ordered(self, outcome: Outcome) -> None:
        if self._failed:
            return
        if outcome is not Outcome.APPLIED:
            self._failed = True
            # Assemble is now certain to be rejected. It is proposed only to remove the fragments already applied.
            if outcome is not Outcome.UNKNOWN:
                self._log.propose(self._last, lambda _: None)
            self._done(outcome if outcome is Outcome.NO_ROOM else Outcome.REFUSED)
            return
        self._applied += 1
        if self._applied == self._count:
            self._log.propose(self._last, self._done, self._stored)
        else:
            self._propose_next()
