"""Sends a client the messages that it did not request: LISTEN/NOTIFY notifications, and notices.

Notifications are sent while the session is idle, and notices while a statement runs. Notifications wait in the
session's inbox for as long as the client reads too slowly.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from shardforge.errors import QueryError
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.output import WRITE_BYTES, Output
from shardforge.server.statement_log import StatementLog
from shardforge.sql.session.state import SessionState

WRITES_MAX: Final = 8
"""The maximum number of notification writes before a ReadyForQuery: a few thousand notifications, or ten
milliseconds.
"""


class Delivery:
    """Delivers one connection's notifications and notices. The session's channels call it as their `Receiver`."""

    def __init__(
        self, session: SessionState, output: Output, log: StatementLog, hang_up: Callable[[QueryError], None]
    ) -> None:
        """`hang_up` closes the connection with an error."""
        self._loop = asyncio.get_running_loop()
        self._log = log
        self._disconnect = hang_up
        self._session = session
        self._output = output
        self._is_scheduled = False
        session.channels.receiver = self

    def wake(self) -> None:
        """Schedule a delivery for the next event loop iteration, which includes everything that arrives until then."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self.deliver)

    def deliver(self) -> None:
        """Send notifications to an idle client, or notices to a busy one, which gets notifications at ReadyForQuery."""
        self._is_scheduled = False
        if self._session.state == "idle":
            self.send(1)
        elif self._session.notices:
            self._output.speak()

    def send(self, writes: int = WRITES_MAX) -> None:
        """Send notifications until the client applies backpressure or `writes` is used up. The rest stay queued."""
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
        """Close the connection because its inbox has overflowed.

        The close is deferred, because the caller may be inside the commit that filled the inbox.
        """
        self._log.error(error, self._session)
        self._disconnect(error)
