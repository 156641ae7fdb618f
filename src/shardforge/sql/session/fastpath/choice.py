"""Chooses the execution path of a planned statement. No other module makes this choice.

The plan determines which fast paths are possible (`Executable.way`). The session's state and the location of the rows
decide among them. The table below uses these terms:

- A *copy* is a replica on this machine that can be read instead of the shard's leader.
- A *parked* statement waits for a reply without an asyncio task.
- A *routed* query is sent to the leader, which runs it.
- A *lone change* is a single-row autocommit write, which the leader runs and commits in one call.

    plan allows       condition                                           path taken
    read_by_key       the latest row is available in this process         read_by_key
                      other statements are waiting for the same copy      parked_query
                      the leader must be called                           parked_read
    short_query       another process leads all of its rows               routed_query
                      a copy needs a snapshot or its read index           parked_query
                      otherwise                                           short_query
    one_row           the write is the whole transaction                  lone_change
                      the row can be locked in this process               one_row
                      the lock must be requested from the leader          parked_change

Any of these paths may decline, and the statement then takes the general path (`Session.run`). None of them checks that
the plan is still valid: `transaction/admission.py` does that before the statement and after a wait.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.shard.client.client import Shard
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.fastpath.onerow import ChangeByKey, OneRow
from shardforge.sql.execute.fastpath.parameters import MissingRow, Parameters
from shardforge.sql.execute.fastpath.row_stores import InTransaction
from shardforge.sql.execute.fastpath.short_query import ShortQuery
from shardforge.sql.session.fastpath.parked_query import ParkedQuery
from shardforge.sql.session.fastpath.parked_rows import ParkedChange, ParkedRead
from shardforge.sql.session.fastpath.routing.changes import RoutedChange
from shardforge.sql.session.fastpath.routing.queries import prefers_copy, route_query
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome, changed_one, selected
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.transaction.admission import is_still_admitted, try_admit
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.telemetry import execution_paths


def try_fast_path(
    session: TransactionControl, prepared: Prepared, executable: Executable, params: Sequence[Any], is_last: bool
) -> Outcome | Parked | None:
    """Run a statement on a fast path, to completion or up to its one call. Returns None to use the general path.

    `is_last` means that nothing can fail between this statement and the implicit commit.
    """
    query = executable.short_query
    if query is not None:
        return _counted(session, query.way, _try_query(session, prepared, query, params))
    change = executable.one_row
    if change is None or session.read_only:
        return None
    if is_last and _is_whole_transaction(session, change):
        context = try_admit(session, prepared, locks_tables=True)
        lone = None if context is None else RoutedChange(session, prepared, change, context, params)
        if lone is not None and lone.find_leader():
            return lone
    return _counted(session, execution_paths.ONE_ROW, _try_change(session, prepared, change, params))


def _counted(session: TransactionControl, path: str, outcome: Outcome | Parked | None) -> Outcome | Parked | None:
    """Count the path if the statement has completed, and return `outcome` unchanged.

    A parked statement is counted when it finishes, and a declined statement is counted by the general path.
    """
    if isinstance(outcome, Outcome):
        session.instance.telemetry.ways[path].taken += 1
    return outcome


def _is_whole_transaction(session: TransactionControl, change: OneRow) -> bool:
    """Whether the write would be the only work of a READ COMMITTED transaction."""
    if session.status != "I" or session.has_implicit_transaction or not change.is_self_contained:
        return False
    return session.settings.sees_newest and session.commits_plainly


def _needs_no_transaction(session: TransactionControl) -> bool:
    """Whether a query may read the latest rows without a transaction, and so without locking its tables."""
    if session.open_transaction is not None or session.status != "I" or not session.settings.sees_newest:
        return False
    return not session.instance.catalog.locks.exclusive


def try_begin_in_transaction(session: TransactionControl, prepared: Prepared) -> ExecContext | None:
    """Lock a statement's tables and validate its plan, without waiting. Returns its context, or None to decline."""
    if session.stale is not None or session.settings.as_of:
        return None
    transaction = session.transaction()
    context = try_admit(session, prepared, locks_tables=True)
    if context is not None:
        transaction.begin_statement()
        context.transaction = transaction
    return context


def _try_query(
    session: TransactionControl, prepared: Prepared, query: ShortQuery, params: Sequence[Any]
) -> Outcome | Parked | None:
    if _needs_no_transaction(session):
        context = try_admit(session, prepared, locks_tables=False)
    else:
        context = try_begin_in_transaction(session, prepared)
    if context is None:
        return None
    params = prepared.arguments(params)
    if not query.reads_one_key and not session.coordinator.is_alone:
        routed = route_query(session, prepared, context, params)
        if routed is not None:
            return routed
    rows = query.try_rows(session.open_transaction, context, params)
    if not isinstance(rows, MissingRow) and not isinstance(rows, Shard):
        return selected(prepared.columns, rows)
    if session.stale is not None:
        return None
    if isinstance(rows, Shard):
        return ParkedQuery(session, prepared, query, context, params, rows)
    shard = session.coordinator.router.shard_of(rows.key)
    # If the local replica needs no read index, it mirrors the leader and has just failed to serve this key. Waiting for
    # it would not help, so call the leader.
    if prefers_copy(session, shard, rows.key) and shard.copy is not None and shard.copy.needs_read_index:
        return ParkedQuery(session, prepared, query, context, params, shard)
    return ParkedRead(session, prepared, rows, query)


def _try_change(
    session: TransactionControl, prepared: Prepared, change: OneRow, params: Sequence[Any]
) -> Outcome | Parked | None:
    context, transaction = try_begin_in_transaction(session, prepared), session.open_transaction
    if context is None or transaction is None or transaction.writes.large:
        return None
    store = InTransaction(context.session, transaction, change.table)
    rows = change.try_change(store, context, Parameters(context, prepared.arguments(params)))
    if isinstance(rows, MissingRow):
        assert isinstance(change, ChangeByKey), "an INSERT asks for no row"
        may_park = transaction.sees_newest and transaction.row_locks.is_plain
        return ParkedChange(session, prepared, rows, change, transaction) if may_park else None
    if rows is None or not (rows or is_still_admitted(session)):  # with no row, no commit will validate the plan
        return None
    change.count(context.usage, store.is_found, bool(rows))
    return changed_one(prepared.kind, prepared.columns, rows)
