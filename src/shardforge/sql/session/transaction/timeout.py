"""Implements `transaction_timeout`, which terminates a session whose transaction runs for too long.

The timer is started wherever a transaction may begin. When it fires, it does nothing unless a transaction is running,
so the fast paths that end a statement need not stop it.

Source: PostgreSQL 17, chapter 19.11.1.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from shardforge.errors import TransactionError
from shardforge.sql.session.process import Process


class TransactionTimer:
    """The transaction timeout timer of one session."""

    def __init__(self, session: Process) -> None:
        self._session = session
        self._timer: asyncio.TimerHandle | None = None
        self.terminate: Callable[[TransactionError], None] | None = None
        """Terminates a client's session. It is None for internal sessions, which have no limit."""
        session.settings.on_transaction_timeout = self._apply_setting

    def restart(self) -> None:
        """Start the timeout from now."""
        self.stop()
        milliseconds = self._session.settings.transaction_timeout_ms
        if milliseconds and self.terminate is not None:
            self._timer = asyncio.get_running_loop().call_later(milliseconds / 1000, self._on_timeout)

    def stop(self) -> None:
        """Cancel the timeout of the current transaction."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _apply_setting(self) -> None:
        """As in PostgreSQL, SET can start or stop the timer, but does not reschedule a running one."""
        if self._timer is None or not self._session.settings.transaction_timeout_ms:
            self.restart()

    def _on_timeout(self) -> None:
        session, self._timer = self._session, None
        # A replication stream is not a transaction.
        streams = any(sending.streams for sending in session.sending.values())
        if self.terminate is not None and (session.in_block or (session.state == "active" and not streams)):
            self.terminate(TransactionError("terminating connection due to transaction timeout", "25P04"))
