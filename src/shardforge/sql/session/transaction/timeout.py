"""`transaction_timeout`: a session ends when one of its transactions takes too long.

The clock starts wherever a transaction may begin, and only its alarm asks whether one is running. So the short ways
on which a statement can end need not stop it. Source: PostgreSQL 17, chapter 19.11.1.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from shardforge.errors import TransactionError
from shardforge.sql.session.process import Process


class TransactionTimer:
    """The clock of one session's transactions."""

    def __init__(self, session: Process) -> None:
        self._session = session
        self._alarm: asyncio.TimerHandle | None = None
        self.terminate: Callable[[TransactionError], None] | None = None
        """Ends the session of a client. The node's own sessions have no limit."""
        session.settings.on_transaction_timeout = self._apply_setting

    def restart(self) -> None:
        """Count from now on."""
        self.stop()
        milliseconds = self._session.settings.transaction_timeout_ms
        if milliseconds and self.terminate is not None:
            self._alarm = asyncio.get_running_loop().call_later(milliseconds / 1000, self._ring)

    def stop(self) -> None:
        """Take the limit from the present transaction."""
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None

    def _apply_setting(self) -> None:
        """As in PostgreSQL, SET switches the clock on or off, but does not move an alarm."""
        if self._alarm is None or not self._session.settings.transaction_timeout_ms:
            self.restart()

    def _ring(self) -> None:
        session, self._alarm = self._session, None
        streams = any(sending.streams for sending in session.sending.values())  # a stream is no transaction
        if self.terminate is not None and (session.in_block or (session.state == "active" and not streams)):
            self.terminate(TransactionError("terminating connection due to transaction timeout", "25P04"))
