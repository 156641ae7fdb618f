"""A short query that one value of the shard key confines. Its leader answers it in one step, from the newest rows.

So it needs no timestamp, and one call serves all its scans. The leader declines at a pending commit (rule R2).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.shard.calls.messages import ChangeDeclined, MovedError, QueryRows, RunQuery
from shardforge.shard.calls.replies import Awaited
from shardforge.shard.client.client import Shard
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.session.fastpath.routing.requests import request_for
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import Standing
from shardforge.sql.session.results.outcome import Outcome, selected
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.state import SessionState
from shardforge.txn.coordinator import Transaction

WRITES_MAX: Final = 64
"""Each query looks through the writes of its transaction."""


def route_query(
    session: SessionState, prepared: Prepared, context: ExecContext, params: Sequence[Any]
) -> Parked | None:
    """The call for a query whose rows another process leads. None: it runs here."""
    coordinator, route = session.coordinator, prepared.route()
    if session.overlay is not None:
        return None
    prefix = route.prefix(Parameters(context, params))
    if prefix is None:
        return None
    shard = coordinator.router.shard_of(prefix)
    if shard.local is not None or not shard.tenure or not _sees_committed(session.open_transaction, prefix):
        return None
    standing = route.standing_at(shard.node)
    request = request_for(session, prepared, standing, params, context.eval) if standing.may_try() else None
    return None if request is None else RoutedQuery(session, prepared, shard, standing, RunQuery(prefix, request))


def _sees_committed(transaction: Transaction | None, prefix: bytes) -> bool:
    """Whether the newest committed rows under a prefix are what the transaction has to see."""
    if transaction is None:
        return True
    if not transaction.sees_newest or len(transaction.writes.values) > WRITES_MAX:
        return False
    return not any(key.startswith(prefix) for key in transaction.writes.values)


class RoutedQuery(Parked):
    """Such a query. Outside a transaction it holds no table lock."""

    def __init__(
        self, session: SessionState, prepared: Prepared, shard: Shard, standing: Standing, call: RunQuery
    ) -> None:
        super().__init__()
        self._session = session
        self._prepared = prepared
        self._shard = shard
        self._standing = standing
        self._call = call
        self._awaited: Awaited | None = None
        self._found: QueryRows | None = None

    def send(self) -> None:
        """Ask the leader. It changes nothing, so the call may be repeated."""
        self._awaited = self._shard.call(self._call, self._answered)

    def give_up(self) -> None:
        """Wait for the answer no longer."""
        if self._awaited is not None:
            self._awaited.give_up()

    def _answered(self, answer: QueryRows | ChangeDeclined | DatabaseError) -> None:
        if isinstance(answer, QueryRows):
            self._standing.succeeded()
            self._found = answer
        elif isinstance(answer, ChangeDeclined):
            self._standing.declined(answer.reason)
        self.wake(answer if isinstance(answer, DatabaseError) and not isinstance(answer, MovedError) else None)

    def try_finish(self) -> Outcome | None:
        """Make the result, unless its values would be shown by another catalog than they were read by (rule R9)."""
        session, found = self._session, self._found
        if found is None or not session.has_same_catalog() or not session.coordinator.holds_lease():
            return None
        if session.open_transaction is None and session.instance.catalog.locks.exclusive:
            return None
        rows = self._prepared.route().decode_rows(found.rows)
        for oid, scans, rows_read in found.counts:
            counts = session.instance.usage.of(oid)
            counts.scans += scans
            counts.rows_read += rows_read
        return selected(self._prepared.columns, rows)
