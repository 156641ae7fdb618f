"""Runs a *lone change*: a single-row write that is a whole transaction, which the row's leader commits in one call.

`find_leader` prepares the call and `send` makes it. The leader locks the row, computes the new row in a `Draft` (the
writes that it is about to commit) and commits. `finish` then builds the outcome, or retries the statement if the leader
declined.

The session has no `Transaction` for the change, but holds its table locks until the outcome is known (rule R7). A
leader in the same process uses the session's own plan and context.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import run_or_decline, run_to_end
from shardforge.shard.calls.lone_changes import DECLINED, ChangeDeclined, ChangeMade
from shardforge.shard.leader.local import Draft
from shardforge.shard.state.weights import size_of
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.fastpath.onerow import ChangeByKey, InsertOne, OneRow
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.fastpath.row_stores import AtLeader, NewRow
from shardforge.sql.session.fastpath.routing import messages
from shardforge.sql.session.fastpath.routing.messages import FILTERED, AddRow
from shardforge.sql.session.fastpath.routing.requests import request_for
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.route import REQUEST_BYTES_MAX, Backoff, Route
from shardforge.sql.session.results.outcome import Outcome, Row, changed_one
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.transaction import commit
from shardforge.sql.session.transaction.admission import is_still_admitted
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.sql.types.encodings import UTF8
from shardforge.telemetry import execution_paths
from shardforge.txn.commit import unknown_outcome
from shardforge.txn.lone_change import LoneChange

_ANY_NODE: Final = 0
"""A dummy node id for an INSERT's routing backoff, which is checked before the row's key and leader are known."""


def change_in(draft: Draft, change: ChangeByKey, route: Route, context: ExecContext, ctx: Parameters) -> bytes:
    """Compute an UPDATE or DELETE on its leader, and return the result for the session. Raises DeclinedError."""
    store = AtLeader(draft)
    rows = change.change_key(store, context, ctx, draft.key)
    if not isinstance(rows, list):
        raise DeclinedError
    if rows:
        return route.encode_returned(rows[0])
    return FILTERED if store.is_found else b""


class RoutedChange(Parked):
    """A lone change. Once sent, it can be withdrawn only while it is waiting for a lock."""

    def __init__(
        self,
        session: TransactionControl,
        prepared: Prepared,
        change: OneRow,
        context: ExecContext,
        params: Sequence[Any],
    ) -> None:
        super().__init__()
        self._session = session
        self._prepared = prepared
        self._change = change
        self._params = params
        self._context = context
        self._ctx = Parameters(self._context, prepared.arguments(params))
        self.position = session.instance.catalog.position
        """The position in the catalog log at which the plan is valid."""
        self._route = prepared.route()
        self._backoff: Backoff | None = None
        self._new: NewRow | None = None
        self._key = b""
        """The key of the row to update or delete."""
        self._returned = b""
        self._request: bytes | None = None
        """The encoded request, or None if the leader is in this process and receives this object."""
        self._call: LoneChange | None = None
        self._answer: ChangeMade | ChangeDeclined | None = None
        self._is_given_up = False
        self._is_second_try = False

    # ---- before the call -------------------------------------------------------------------------

    def find_leader(self) -> bool:
        """Prepare the call. Returns False if the statement must take the general path."""
        if self._prepared.columns is not None and not self._can_send_row():
            return False
        change = self._change
        if isinstance(change, InsertOne):
            backoff = self._backoff = self._route.backoff_at(_ANY_NODE)
            if backoff.may_try() and not self._prepare_insert_call(change):
                backoff.declined()
        else:
            assert isinstance(change, ChangeByKey), "it is one or the other"
            self._prepare_keyed_call(change.access.row_key(self._ctx, self._context.hints))
        # The code above may yield, so check that the catalog has not changed meanwhile.
        return self._call is not None and self._session.instance.catalog.position == self.position

    def _can_send_row(self) -> bool:
        """Whether sending the RETURNING row cannot fail. It is sent after the commit, too late to report an error."""
        return self._route.is_always_sent and self._session.settings.client_encoding == UTF8

    def _prepare_keyed_call(self, key: bytes | None) -> None:
        session, ctx = self._session, self._ctx
        shard = None if key is None else session.coordinator.lone_shard(key)
        if key is None or shard is None:
            return
        backoff = self._backoff = self._route.backoff_at(shard.node)
        if not backoff.may_try():
            return
        if shard.local is None:
            self._request = request_for(session, self._prepared, backoff, ctx.params, ctx.eval)
            if self._request is None:
                return
        self._key, self._call = key, LoneChange(session.coordinator, shard, key, self._answered)

    def _prepare_insert_call(self, change: InsertOne) -> bool:
        coordinator, catalog = self._session.coordinator, self._session.instance.catalog
        new = self._new = NewRow()
        try:
            rows = change.try_change(new, self._context, self._ctx)
            if rows is None:
                return False
            self._returned = self._route.encode_returned(rows[0])
        except DatabaseError, DeclinedError:  # the general path may hit a duplicate key before this error
            return False
        shard = coordinator.lone_shard(new.key)
        if shard is None or size_of(new.writes) > REQUEST_BYTES_MAX:
            return False
        for key, _ in new.writes:
            if coordinator.router.shard_of(key) is not shard:
                return False
        if shard.local is None:
            self._request = messages.encode(AddRow(catalog.defined, catalog.position, new.vacant, new.writes))
        self._call = LoneChange(coordinator, shard, new.key, self._answered)
        return True

    # ---- the call --------------------------------------------------------------------------------

    def send(self) -> None:
        """Send the change to its leader."""
        session, call = self._session, self._call
        assert call is not None, "it has found its leader"
        began_us: int | None = None
        # No `began_us` forbids lock waits. Deadlock detection would miss them if a function has begun a transaction.
        if session.open_transaction is None:
            session.lock_owner.transaction = call.txn
            if self._new is None:  # an INSERT does not wait either: if its key is locked, it usually fails
                began_us = session.transaction_us
        call.send(self if self._request is None else self._request, began_us, session.settings.lock_timeout_ms)

    def compute(self, draft: Draft) -> bytes:
        """Compute the writes for a leader in this process. Declines if the session gave up while the call waited."""
        if self._is_given_up:
            raise DeclinedError
        if isinstance(self._change, ChangeByKey):
            try:
                return change_in(draft, self._change, self._route, self._context, self._ctx)
            except DeclinedError:
                if self._session.open_transaction is not None:  # the change must not wait: see `send`
                    draft.blocker = None
                raise
        assert self._new is not None, "the row was made for its key"
        AtLeader(draft).add_row(self._new.vacant, self._new.writes)
        return b""

    def _answered(self, answer: ChangeMade | ChangeDeclined | DatabaseError) -> None:
        if isinstance(answer, DatabaseError):
            if answer.sqlstate != "40003":
                self._answer = DECLINED
            self.give_up()
            self.wake(answer)
        else:
            self._answer = answer
            self.wake()

    def give_up(self) -> None:
        """Abandon the call. It continues, but must no longer use the session's context."""
        self._is_given_up = True

    # ---- after the call --------------------------------------------------------------------------

    def try_finish(self) -> Outcome | None:
        """End the transaction of a completed change, and return its outcome. Returns None to decline.

        If the change found no row, no commit has validated its plan, so the plan is checked here.
        """
        answer = self._answer
        if isinstance(answer, ChangeMade) and (answer.timestamp or is_still_admitted(self._session)):
            return run_to_end(self._conclude, answer)
        return None

    def _conclude(self, made: ChangeMade) -> Outcome | None:
        assert self._backoff is not None, "it has found its leader"
        self._backoff.succeeded()
        change, is_changed, result = self._change, bool(made.timestamp), self._returned or made.result
        is_found, hints = is_changed or result == FILTERED, self._context.hints
        if isinstance(change, ChangeByKey) and change.access.discard_guess(self._key, hints, is_found=is_found):
            return None
        self._session.instance.telemetry.ways[execution_paths.LONE_CHANGE].taken += 1
        change.count(self._context.usage, is_found, is_changed)
        self._session.conclude_lone_change()
        rows: list[Row] = []
        if is_changed:
            rows = self._route.decode_rows([result]) if result else [()]
        return changed_one(self._prepared.kind, self._prepared.columns, rows)

    async def finish(self) -> Outcome | None:
        """Wait for the outcome. A declined change is retried, keeping the table locks that it holds."""
        session, call, backoff = self._session, self._call, self._backoff
        assert call is not None, "it was sent"
        assert backoff is not None, "it has found its leader"
        try:
            await self._decision(call)
        except BaseException:
            if self._answer is not None and session.open_transaction is None:  # no rollback will count it
                session.instance.telemetry.rolled_back(session.counts)
            raise
        finally:
            if call.undecided:
                commit.keep_table_locks(session, call)
        outcome = self.try_finish()
        if outcome is None:
            session.instance.telemetry.ways[execution_paths.LONE_CHANGE].declined += 1
        if not isinstance(self._answer, ChangeDeclined):
            return outcome
        # Any DDL makes the leaders decline all changes that are waiting for a row. Route these changes again, because
        # running them as ordinary transactions would make later changes wait longer.
        is_routed_again = session.instance.catalog.position != self.position and not self._is_second_try
        if not is_routed_again:
            backoff.declined(self._answer.reason)
        try:
            again = run_or_decline(session.runner.try_run, self._prepared, self._params, is_routed_again)
        except DeclinedError:
            return None
        if isinstance(again, RoutedChange):
            again._is_second_try = True
        return await again.wait() if isinstance(again, Parked) else again

    async def _decision(self, call: LoneChange) -> None:
        """Wait for the response. As in `commit.decide`, a cancellation takes effect only if nothing was written."""
        cancelled: asyncio.CancelledError | None = None
        try:
            await self.answered()
        except asyncio.CancelledError as error:
            cancelled = error
        if cancelled is None:
            return
        call.withdraw()
        await commit.await_decision(self._session.instance, call)
        if self._answer is None:
            raise unknown_outcome()
        if not (isinstance(self._answer, ChangeMade) and self._answer.timestamp):
            raise cancelled
