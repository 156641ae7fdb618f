"""Lets a request without a PostgreSQL connection be cancelled or terminated like any other session.

A *call* is a gRPC request or a query of the web console. Each call appears to have its own session, and commits its own
work. Cancellation and termination reach a session through its registered client, which is normally the connection. A
`Call` registers as that client instead, and reacts by cancelling the request's asyncio task.
"""

from __future__ import annotations

import asyncio

from shardforge.errors import DatabaseError, TransactionError
from shardforge.server.sessions import Sessions
from shardforge.sql.session.session import Session


class Call:
    """Registers the current task as the client of `session` until `end` is called.

    The task can be interrupted until `settle` is called.
    """

    def __init__(self, sessions: Sessions, session: Session) -> None:
        task = asyncio.current_task()
        assert task is not None, "made by a task"
        self.session = session
        self.reason: DatabaseError | None = None
        """The reason why the work was cancelled. None if it was cancelled because the caller disconnected."""
        self._task = task
        self._settled = False
        self._sessions = sessions
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Resolved when the work has been fully cleaned up."""
        sessions.clients[session] = self

    def interrupt(self, reason: DatabaseError) -> None:
        """Cancel the work, which then fails with `reason`. Has no effect after `settle`."""
        if self.reason is None and not self._settled:
            self.reason = reason
            self._task.cancel()

    terminate = interrupt

    @property
    def is_running(self) -> bool:
        """Whether the event loop is currently running this call's task."""
        return asyncio.current_task(self._task.get_loop()) is self._task

    def settle(self) -> None:
        """Mark the outcome as final, so that interruptions are ignored."""
        self._settled = True

    def end(self) -> None:
        """Unregister the call after its work has been cleaned up."""
        self._sessions.clients.pop(self.session, None)
        if not self.closed.done():
            self.closed.set_result(None)


def reported_error(session: Session, error: DatabaseError) -> DatabaseError:
    """Return the error to report for a failed call.

    An error that would invite a retry becomes 40003 if some of the work may have been committed.
    """
    says_rolled_back = error.sqlstate[:2] == "40" and error.sqlstate not in ("40002", "40003")
    if not session.has_committed or not (error.is_retryable or says_rolled_back):
        return error
    return TransactionError(
        f"the call failed after it may have committed some of its work: {error.message}",
        "40003",
        detail=f"The SQLSTATE of that failure is {error.sqlstate}.",
        hint="Find out what was committed before you repeat it.",
    )
