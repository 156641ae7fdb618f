"""Routes a short query that is confined to one shard key value to its leader, which reads the latest rows.

The leader runs the query in one step, so it needs no timestamp, and one call serves all of the query's scans. The
leader declines if it encounters a write whose commit is still in progress (rule R2). The session then runs the query
itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.encoding.keys import is_colocated
from shardforge.errors import DatabaseError
from shardforge.shard.calls.lone_changes import ChangeDeclined, QueryRows, RunQuery
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.client.client import Shard
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.session.fastpath.parked_call import ParkedCall
from shardforge.sql.session.fastpath.routing.requests import request_for
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import Backoff
from shardforge.sql.session.results.outcome import Outcome, selected
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.state import SessionState
from shardforge.telemetry import execution_paths
from shardforge.txn.coordinator import Transaction

WRITES_MAX: Final = 64
"""Queries are not routed if the transaction has more writes than this, because each query must scan those writes."""


def route_query(
    session: SessionState, prepared: Prepared, context: ExecContext, params: Sequence[Any]
) -> Parked | None:
    """Return the call for a query whose rows are led by another process, or None if the query should run locally."""
    coordinator, route = session.coordinator, prepared.route()
    if session.overlay is not None:
        return None
    prefix = route.prefix(Parameters(context, params))
    if prefix is None:
        return None
    shard = coordinator.router.shard_of(prefix)
    reached = b"" if route.may_leave_prefix else prefix
    if shard.local is not None or not shard.tenure or not _sees_committed(session.open_transaction, reached):
        return None
    if prefers_copy(session, shard, prefix):
        return None
    backoff = route.backoff_at(shard.node)
    request = request_for(session, prepared, backoff, params, context.eval) if backoff.may_try() else None
    if request is None:
        return None
    return RoutedQuery(session, prepared, context, shard, backoff, RunQuery(prefix, request))


def prefers_copy(session: SessionState, shard: Shard, key: bytes) -> bool:
    """Whether to read a local replica even though one call would answer the query.

    Tables with a shard key always use the call, since their calls are spread over the leaders.
    """
    return shard.local is None and not is_colocated(key) and session.coordinator.copies.is_better_than_a_call(shard)


def _sees_committed(transaction: Transaction | None, prefix: bytes) -> bool:
    """Whether the transaction sees exactly the latest committed rows under this prefix and in replicated tables."""
    if transaction is None:
        return True
    if not transaction.sees_newest or len(transaction.writes.values) > WRITES_MAX:
        return False
    replicated = transaction.coordinator.replicated
    return not any(key.startswith(prefix) or replicated.has(key) for key in transaction.writes.values)


class RoutedQuery(ParkedCall):
    """A query that runs on its leader. Outside a transaction it holds no table locks."""

    def __init__(
        self,
        session: SessionState,
        prepared: Prepared,
        context: ExecContext,
        shard: Shard,
        backoff: Backoff,
        call: RunQuery,
    ) -> None:
        super().__init__(session, prepared, execution_paths.ROUTED_QUERY)
        self._context = context
        self._shard = shard
        self._backoff = backoff
        self._call = call
        self._found: QueryRows | None = None

    def send(self) -> None:
        """Call the leader. The query has no side effects, so the call can be retried."""
        self._awaited = self._shard.call(self._call, self._answered)

    def _answered(self, answer: QueryRows | ChangeDeclined | DatabaseError) -> None:
        if isinstance(answer, QueryRows):
            self._backoff.succeeded()
            self._found = answer
        elif isinstance(answer, ChangeDeclined):
            self._backoff.declined(answer.reason)
        self.wake(answer if isinstance(answer, DatabaseError) and not isinstance(answer, MovedError) else None)

    def try_outcome(self) -> Outcome | None:
        """Decode the leader's rows, and count its scans as this session's."""
        session, found = self._session, self._found
        if found is None:
            return None
        rows = self._prepared.route().decode_rows(found.rows)
        for oid, scans, rows_read in found.counts:
            self._context.keys_read += rows_read
            counts = session.instance.usage.of(oid)
            counts.scans += scans
            counts.rows_read += rows_read
        for name, tenant in found.hints:
            self._context.hints.put(name, tenant)
        return selected(self._prepared.columns, rows)
