"""Handles the side effects of a failed statement attempt that its savepoint does not undo.

At READ COMMITTED, a statement that finds a concurrently modified row is retried here, whereas PostgreSQL evaluates it
once. To hide the retry, each side effect of the failed attempt is handled as follows:

    sequence values           are reused by the next attempt
    advisory locks            are released when the statement ends
    settings, notifications   are rolled back
    anything else             fails the statement with 40001

Invariant: side effects are detected in the session's state, so a function that is wrongly declared stable or immutable
cannot hide them.
"""

from __future__ import annotations

from collections import Counter

from shardforge.errors import QueryError
from shardforge.sql.execute.host import ExecHost
from shardforge.txn.coordinator import Transaction


def _cannot_retry_error() -> QueryError:
    """Return the error for a statement whose failed attempt cannot be undone."""
    return QueryError(
        "could not serialize access due to concurrent update",
        "40001",
        detail="The statement cannot be retried, because it has called a function whose effect is permanent.",
        hint="Lock the rows first, or call the function in a statement of its own.",
    )


class Attempts:
    """Tracks side effects across the attempts of one statement. The caller must call `end`."""

    def __init__(self, session: ExecHost, transaction: Transaction, *, has_savepoint: bool) -> None:
        self._session, self._transaction, self._has_savepoint = session, transaction, has_savepoint
        self._is_outermost = session.sequences.drawn is None
        self._mark()

    def _mark(self) -> None:
        session = self._session
        self._before = self._permanent_state()
        self._first_lock = self._last_lock = len(session.advisory.journal)
        self._draws = session.sequences.begin_attempts()
        self._settings, self._channels = session.settings.mark(), session.channels.mark()

    def after_statement_triggers(self) -> None:
        """Keep the effects of BEFORE STATEMENT triggers, unless a retry rolls back to a savepoint and refires them."""
        if not self._has_savepoint:
            self._mark()

    def undo(self) -> None:
        """Undo the failed attempt's side effects before a retry. Raises 40001 if that is impossible."""
        session = self._session
        if self._permanent_state() != self._before or self._has_released_older_lock():
            raise _cannot_retry_error()
        session.sequences.replay(self._draws)
        session.settings.rollback_to(self._settings)
        session.channels.rollback_to(self._channels)
        self._last_lock = len(session.advisory.journal)

    def _permanent_state(self) -> tuple[int, int, list[tuple[object, int]]]:
        session, writes = self._session, 0 if self._has_savepoint else self._transaction.writes.changes
        return writes, session.irreversible_calls, [(cursor, cursor.position) for cursor in session.cursors.values()]

    def _has_released_older_lock(self) -> bool:
        taken: Counter[tuple[bytes, bool]] = Counter()
        for key, shared, change in self._session.advisory.journal[self._last_lock :]:
            taken[key, shared] += change
            if taken[key, shared] < 0:
                return True
        return False

    def end(self) -> None:
        """Release the advisory locks that the failed attempts acquired.

        They are held until the statement ends, because otherwise a waiter could acquire them between two attempts.
        """
        if self._is_outermost:
            self._session.sequences.end_attempts()
        if self._last_lock > self._first_lock:
            self._session.advisory.take_back(self._first_lock, self._last_lock)
