"""The client of a session that runs in a task instead of a connection."""

from __future__ import annotations

import asyncio

from shardforge.errors import DatabaseError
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
