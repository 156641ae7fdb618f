"""Messages that a client gets unasked, as fast as it reads: notifications when it is idle, notices amid a statement."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from shardforge.errors import QueryError
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.output import WRITE_BYTES, Output
from shardforge.server.statement_log import StatementLog
from shardforge.sql.session.state import SessionState

WRITES_AT_ONCE: Final = 8
"""The most writes before a ReadyForQuery: some thousand notifications, in ten milliseconds."""


class Delivery:
    """The `Receiver` of one connection."""

    def __init__(
        self, session: SessionState, output: Output, log: StatementLog, hang_up: Callable[[QueryError], None]
    ) -> None:
        """`hang_up` ends the connection with an error."""
        self._loop = asyncio.get_running_loop()
        self._log = log
        self._hang_up = hang_up
        self._session = session
        self._output = output
        self._due = False
        session.channels.receiver = self

    def wake(self) -> None:
        """Something has come: the client is told in the loop's next pass, with all else that comes meanwhile."""
        if not self._due:
            self._due = True
            self._loop.call_soon(self.deliver)

    def deliver(self) -> None:
        """Tell an idle client; another one is told before it is told that it is idle. Notices do not wait for that."""
        self._due = False
        if self._session.state == "idle":
            self.send(1)
        elif self._session.notices:
            self._output.speak()

    def send(self, writes: int = WRITES_AT_ONCE) -> None:
        """Write what there is, until the client is slow to read or the others are due: the rest stays in the inbox."""
        output, channels = self._output, self._session.channels
        while channels.inbox and output.writable:
            if not writes:
                self.wake()
                return
            writes -= 1
            for notification in channels.take(WRITE_BYTES):
                output.add_text(backend.notification_response(*notification))
            output.flush()

    def end(self, error: QueryError) -> None:
        """End the connection, but not amid whatever has filled the inbox."""
        self._log.error(error, self._session)
        self._hang_up(error)
