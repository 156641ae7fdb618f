"""A large value on its way through a shard's log, in fragments of a megabyte.

    Fragment, Fragment, ... -> all are applied -> Assemble, with the command that writes the value

Other commits pass between two fragments. One entry of 50 MB would keep them waiting, and heartbeats too. A leader that
has to send it again reads it from its log in one iteration of the event loop. The engine writes each fragment ahead to
where the value will lie, so Assemble copies nothing. Invariant: the command has no effect before Assemble. So it is
refused for sure when a fragment is refused or lost.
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
"""A value of up to two fragments stays in its command."""
UNDER_WAY: Final = 2
"""More fragments of one value do not stand before others' commands."""


class Log(Protocol):
    """A shard's."""

    def propose(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        """Order a command."""
        ...


class Fragments:
    """The fragments of one command's largest value."""

    def __init__(self, log: Log, command: Writing, serial: int, done: Done, stored: Callable[[], None] | None) -> None:
        """`serial` tells apart the commands of one transaction. `done` and `stored` are the command's."""
        writes = list(command.writes)
        place = max(range(len(writes)), key=lambda at: len(writes[at][1] or b""))
        key, value = writes[place]
        writes[place] = key, b""
        self._log = log
        self._value = value or b""
        self._count = -(-len(self._value) // FRAGMENT_BYTES)
        name = command.txn.to_bytes(8, "big") + serial.to_bytes(8, "big")
        self._last = Assemble(name, self._count, place, replace(command, writes=writes))
        self._target = b"" if isinstance(command, Prepare) else mvcc.version_key(key, command.timestamp)
        self._done = done
        self._stored = stored
        self._sent = self._applied = 0
        self._failed = False

    def begin(self) -> None:
        """Order the first ones."""
        for _ in range(UNDER_WAY):
            self._order_next()

    def _order_next(self) -> None:
        if self._sent < self._count and not self._failed:
            number, last = self._sent, self._last
            self._sent += 1
            data = self._value[number * FRAGMENT_BYTES : (number + 1) * FRAGMENT_BYTES]
            self._log.propose(Fragment(last.command.term, last.name, number, data, self._target), self._ordered)

    def _ordered(self, outcome: Outcome) -> None:
        if self._failed:
            return
        if outcome is not Outcome.APPLIED:
            self._failed = True
            if outcome is not Outcome.UNKNOWN:  # so Assemble is refused for sure, and only removes the other fragments
                self._log.propose(self._last, lambda _: None)
            self._done(outcome if outcome is Outcome.NO_ROOM else Outcome.REFUSED)
            return
        self._applied += 1
        if self._applied == self._count:
            self._log.propose(self._last, self._done, self._stored)
        else:
            self._order_next()
