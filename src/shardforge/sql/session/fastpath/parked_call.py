"""Defines the base class of *parked* statements, which wait for a reply without an asyncio task.

After the wait, it checks that the plan is still valid, builds the outcome, and counts the execution path in the
metrics. If it declines by returning None, the statement runs again on the general path.
"""

from __future__ import annotations

from abc import abstractmethod

from shardforge.shard.calls.replies import Awaited
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.admission import is_still_admitted


class ParkedCall(Parked):
    """A statement that waits for one call to a leader, and then builds its outcome from the response."""

    def __init__(self, session: SessionState, prepared: Prepared, path: str) -> None:
        super().__init__()
        self._session = session
        self._prepared = prepared
        self._count = session.instance.telemetry.ways[path]
        self._awaited: Awaited | None = None

    @abstractmethod
    def try_outcome(self) -> Outcome | None:
        """Build the outcome from the response. Called only while the plan is valid. Returns None to decline."""

    def give_up(self) -> None:
        """Stop waiting for the response."""
        if self._awaited is not None:
            self._awaited.give_up()

    def try_finish(self) -> Outcome | None:
        """Build the outcome, unless DDL may have intervened."""
        outcome = self.try_outcome() if is_still_admitted(self._session) else None
        if outcome is not None:
            self._count.taken += 1
        return outcome

    async def finish(self) -> Outcome | None:
        """Wait for the response, and build the outcome."""
        outcome = await super().finish()
        if outcome is None:
            self._count.declined += 1
        return outcome
