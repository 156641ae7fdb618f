"""The ending that parked statements share: the check after the wait, and the count of their ways."""

from __future__ import annotations

from abc import abstractmethod

from shardforge.shard.calls.replies import Awaited
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.admission import is_still_admitted


class ParkedCall(Parked):
    """A statement that waits for one call to a leader, and then makes its outcome of the answer."""

    def __init__(self, session: SessionState, prepared: Prepared, way: str) -> None:
        super().__init__()
        self._session = session
        self._prepared = prepared
        self._count = session.instance.telemetry.ways[way]
        self._awaited: Awaited | None = None

    @abstractmethod
    def try_outcome(self) -> Outcome | None:
        """Make the outcome of the answer, while the plan still holds. None means that it declines."""

    def give_up(self) -> None:
        """Wait for the answer no longer."""
        if self._awaited is not None:
            self._awaited.give_up()

    def try_finish(self) -> Outcome | None:
        """Make the outcome, unless DDL may have come between."""
        outcome = self.try_outcome() if is_still_admitted(self._session) else None
        if outcome is not None:
            self._count.taken += 1
        return outcome

    async def finish(self) -> Outcome | None:
        """Wait for the answer, and make the outcome."""
        outcome = await super().finish()
        if outcome is None:
            self._count.declined += 1
        return outcome
