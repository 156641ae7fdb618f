"""Calls: requests that each seem to have a session of their own, and commit their own work."""

from __future__ import annotations

import asyncio

from shardforge.errors import DatabaseError, TransactionError
from shardforge.server.sessions import Sessions
from shardforge.sql.session.session import Session


class Call:
    """The current task, working for `session` from now until it is settled what comes of it, and gone at `end`."""

    def __init__(self, sessions: Sessions, session: Session) -> None:
        task = asyncio.current_task()
        assert task is not None, "made by a task"
        self.session = session
        self.reason: DatabaseError | None = None
        """Why the work was cancelled; None: because its caller has gone."""
        self._task = task
        self._settled = False
        self._sessions = sessions
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when nothing is left of the work."""
        sessions.clients[session] = self

    def interrupt(self, reason: DatabaseError) -> None:
        """Cancel the work; it fails with `reason`. Nothing happens once it is settled."""
        if self.reason is None and not self._settled:
            self.reason = reason
            self._task.cancel()

    terminate = interrupt

    @property
    def is_running(self) -> bool:
        """Whether the event loop runs its task at this moment."""
        return asyncio.current_task(self._task.get_loop()) is self._task

    def settle(self) -> None:
        """The work has an outcome, which nothing changes any more."""
        self._settled = True

    def end(self) -> None:
        """Nothing of the work is left."""
        self._sessions.clients.pop(self.session, None)
        if not self.closed.done():
            self.closed.set_result(None)


def reported_error(session: Session, error: DatabaseError) -> DatabaseError:
    """The error for the client of a failed call: 40003 if it would invite a retry of work that may be committed."""
    says_rolled_back = error.sqlstate[:2] == "40" and error.sqlstate not in ("40002", "40003")
    if not session.has_committed or not (error.is_retryable or says_rolled_back):
        return error
    return TransactionError(
        f"the call failed after it may have committed some of its work: {error.message}",
        "40003",
        detail=f"The SQLSTATE of that failure is {error.sqlstate}.",
        hint="Find out what was committed before you repeat it.",
    )
