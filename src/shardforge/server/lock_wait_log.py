"""Logs long lock waits (`log_lock_waits`) and the statements in a deadlock.

The lock itself may be in another process. Both entries are still written by the process of the waiting session, which
has the session's settings and the log that its user reads. That process detects waits by polling its sessions.

Source: PostgreSQL 15, ProcSleep in src/backend/storage/lmgr/proc.c, and DeadLockReport.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.server.redaction import redacted
from shardforge.shard.locks.waits import cycle_of
from shardforge.sql.session.cluster.backends import Backends, waiting_transaction
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Process
from shardforge.sql.session.settings.parameters import milliseconds

LOOK_SECONDS: Final = 0.05
"""The interval at which running statements are polled. The length of a wait is known only to this precision."""

log = logging.getLogger("shardforge.locks")


@dataclass(slots=True)
class _Wait:
    """A lock wait, as seen by the session's process. The lock and its queue may be in another process."""

    place: tuple[int, int, int]
    """Identifies the wait: the statement's start time, and how many row and advisory locks the session holds."""
    since: float
    query: str
    is_examined: bool = False
    is_logged: bool = False


class LockWaitLog:
    """Polls the statements of sessions with `log_lock_waits` on. No timer runs while they are all idle."""

    def __init__(self) -> None:
        self._watched: dict[Process, Instance] = {}
        self._waits: dict[Process, _Wait] = {}

    def watch(self, instance: Instance, session: Process) -> None:
        """Poll a session until it becomes idle."""
        if not self._watched:
            asyncio.get_running_loop().call_later(LOOK_SECONDS, self._look)
        self._watched[session] = instance

    def _look(self) -> None:
        loop = asyncio.get_running_loop()
        for session, instance in list(self._watched.items()):
            is_active = session.state == "active" and instance.sessions.get(session.process_id) is session
            self._track_wait(instance, session, _wait_identity(instance, session) if is_active else None, loop.time())
            if not is_active:
                del self._watched[session]
        if self._watched:
            loop.call_later(LOOK_SECONDS, self._look)

    def _track_wait(self, instance: Instance, session: Process, place: tuple[int, int, int] | None, now: float) -> None:
        wait = self._waits.get(session)
        if wait is not None and wait.place != place:
            del self._waits[session]
            if wait.is_logged:
                _write("process %d no longer waits for a lock after %.0f ms", session, wait, now, [])
        if place is None:
            return
        wait = self._waits.setdefault(session, _Wait(place, now, session.query))
        if not wait.is_examined and 1000 * (now - wait.since) >= milliseconds(
            session.settings.show("deadlock_timeout")
        ):
            wait.is_examined = True
            _ = instance.tasks.spawn(self._examine(instance, session, wait))

    async def _examine(self, instance: Instance, session: Process, wait: _Wait) -> None:
        """Log a wait only if another session blocks it.

        A lock request can also be slow because its shard has no leader, and that is not a lock wait.
        """
        blockers = await Backends(instance).blocking(session.process_id)
        if self._waits.get(session) is not wait:
            return
        if blockers:
            wait.is_logged = True
            now = asyncio.get_running_loop().time()
            _write("process %d still waiting for a lock after %.0f ms", session, wait, now, blockers)
        else:
            del self._waits[session]


def _wait_identity(instance: Instance, session: Process) -> tuple[int, int, int] | None:
    if not waiting_transaction(instance, session.process_id):
        return None
    transaction = session.open_transaction
    return session.statement_us, 0 if transaction is None else len(transaction.locks), len(session.advisory_holds)


def _write(message: str, session: Process, wait: _Wait, now: float, blockers: list[int]) -> None:
    fields = {
        "process": session.process_id,
        "user": session.user,
        "database": session.database,
        "statement": redacted(wait.query),
        "blocked_by": blockers,
    }
    log.info(message, session.process_id, 1000 * (now - wait.since), extra={"fields": fields})


async def log_deadlock(instance: Instance, error: DatabaseError) -> None:
    """If the error is a deadlock, log the statements involved.

    Call this before the victim releases its locks, while the other sessions still wait in the same statements.
    """
    if cycle := cycle_of(error):
        waiters = [
            {"transaction": txn, "process": process_id, "statement": redacted(query)}
            for txn, process_id, query in await Backends(instance).statements_of(cycle)
        ]
        log.warning("deadlock detected", extra={"fields": {"waiters": waiters}})
