"""Statements of calls: each call is a session of its own, which is gone when the call has been answered.

Invariant: results are complete, and within their limit, before the transaction is committed; so a call that fails has
changed nothing, except when its commit was under way: then the outcome is unknown (40003), never a guess.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from shardforge.errors import (
    DatabaseError,
    QueryError,
    Reaction,
    TransactionError,
    too_deep,
    unsupported,
)
from shardforge.scheduler import sliced, yielding
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.metering import metered
from shardforge.scheduler.waiting import spawn
from shardforge.scheduler.yielding import yield_now
from shardforge.server.authentication import Attempt
from shardforge.server.calls import Call
from shardforge.server.formats import ParameterDecoder, decoded
from shardforge.server.grpc.access import Credentials
from shardforge.server.grpc.values import (
    Budget,
    ResultWriter,
    delimited,
    parameters_of,
    tail_of,
)
from shardforge.server.lock_wait_log import log_deadlock
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.preparing.statements import check_parameter_count
from shardforge.sql.session.process import Origin
from shardforge.sql.session.results.cursors import once
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.session.transaction.commit_key import COMMITTED_BEFORE, committed_before
from shardforge.sql.session.transaction.repetition import repeated
from shardforge.unpatched import perf_counter
from shardforge.v1 import database_pb2 as pb

if TYPE_CHECKING:
    from shardforge.server.sessions import Sessions

T = TypeVar("T")

RESULT_BYTES_MAX = 64 * 1024 * 1024
RESULT_BYTES = 4 * 1024 * 1024 - 64 * 1024
"""The largest result unless a client asks for more: gRPC's usual limit, less room for what is around a result."""
NO_SETTINGS = {"user", "database", "options", "replication"}
"""The fields of a start-up packet that are no settings."""
SLICE_ROWS = 1000
"""The number of rows that are packed in one time slice: about 5 ms."""
RETRIES_MAX = 100

_QUERY_RESULT = pb.ExecuteQueryResponse.RESULT_FIELD_NUMBER
_RESULTS = pb.ExecuteTransactionResponse.RESULTS_FIELD_NUMBER
_MODES = {
    pb.ISOLATION_LEVEL_UNSPECIFIED: "",
    pb.ISOLATION_LEVEL_READ_COMMITTED: " ISOLATION LEVEL READ COMMITTED",
    pb.ISOLATION_LEVEL_REPEATABLE_READ: " ISOLATION LEVEL REPEATABLE READ",
    pb.ISOLATION_LEVEL_SERIALIZABLE: " ISOLATION LEVEL SERIALIZABLE",
}


class Caller(NamedTuple):
    """A caller that has been authenticated."""

    origin: Origin
    credentials: Credentials
    role: Role
    traceparent: str
    """From the call's metadata, or empty."""


class StatementFailed(Exception):  # noqa: N818  # carries an error, and is none that a caller sees
    """One of a transaction's statements has failed."""

    def __init__(self, error: DatabaseError, number: int) -> None:
        super().__init__(error.message)
        self.error = error
        self.number = number


class RepetitionFailed(Exception):  # noqa: N818  # an outcome
    """A statement cannot be run again, as the transaction with the same commit key has been committed before."""


async def execute_query(
    sessions: Sessions, instance: Instance, caller: Caller, request: pb.ExecuteQueryRequest
) -> bytes:
    """Run one statement and commit it; an ExecuteQueryResponse. Raises DatabaseError."""
    budget = _budget(request.max_result_bytes)

    async def work(run: _Run) -> bytes:
        result = await run.alone(request.sql, request.parameters, budget)
        rest = pb.ExecuteQueryResponse(notices=run.notices())
        return await _joined([*delimited(_QUERY_RESULT, result), rest.SerializeToString()])

    return await _in_session(sessions, instance, caller, request.database, request.settings, work)


async def execute_transaction(
    sessions: Sessions, instance: Instance, caller: Caller, request: pb.ExecuteTransactionRequest
) -> bytes:
    """Run statements in one transaction, and again after a conflict if that is asked for.

    Returns an ExecuteTransactionResponse. Raises DatabaseError, StatementFailed.
    """
    retries_max = request.max_retries
    if not 0 <= retries_max <= RETRIES_MAX:
        raise QueryError(f"max_retries must be between 0 and {RETRIES_MAX}", "22023")
    if request.isolation_level not in _MODES:
        raise QueryError(f"there is no isolation level {request.isolation_level}", "22023")
    retries = 0
    while True:
        try:
            results, rest = await _in_session(
                sessions,
                instance,
                caller,
                request.database,
                request.settings,
                lambda run: _transaction(run, request),
            )
        except (StatementFailed, TransactionError) as failure:
            error = failure.error if isinstance(failure, StatementFailed) else failure
            if retries == retries_max or error.reaction is not Reaction.RETRY_TRANSACTION:
                raise
            retries += 1
        else:
            rest.retries = retries
            return await _joined([*results, rest.SerializeToString()])


async def _joined(pieces: Sequence[bytes]) -> bytes:
    async def work() -> bytes:
        return sliced.joined(pieces)

    return await yielding.preemptible(work())


async def _transaction(
    run: _Run, request: pb.ExecuteTransactionRequest
) -> tuple[list[bytes], pb.ExecuteTransactionResponse]:
    """The results as fields of the response, in pieces, and the rest of it."""
    budget = _budget(request.max_result_bytes)
    await run.control("BEGIN" + _MODES[request.isolation_level] + " READ ONLY" * request.read_only)
    if request.commit_key:
        quoted = request.commit_key.replace("'", "''")
        await run.control(f"SET LOCAL {COMMIT_KEY} = '{quoted}'")
    results: list[bytes] = []
    for number, statement in enumerate(request.statements, 1):
        try:
            result = await run.statement(statement.sql, statement.parameters, budget)
            results += delimited(_RESULTS, result)
        except RepetitionFailed:
            break
        except DatabaseError as error:
            raise StatementFailed(error, number) from error
    else:
        await run.commit()
    before = bool(request.commit_key) and run.repeats
    rest = pb.ExecuteTransactionResponse(notices=run.notices(), committed_before=before)
    return [] if before else results, rest


def _budget(wanted: int) -> Budget:
    if not 0 <= wanted <= RESULT_BYTES_MAX:
        raise QueryError(f"max_result_bytes must be between 0 and {RESULT_BYTES_MAX}", "22023")
    return Budget(wanted or RESULT_BYTES)


async def _in_session(
    sessions: Sessions,
    instance: Instance,
    caller: Caller,
    database: str,
    settings: Mapping[str, str],
    work: Callable[[_Run], Awaitable[T]],
) -> T:
    """The result of `work` in a session made for it. Whatever happens, nothing of the session is left.

    It has a task of its own, as gRPC leaves a call unanswered whose own task is cancelled.
    """
    for name in settings.keys() & NO_SETTINGS:
        raise QueryError(f'unrecognized configuration parameter "{name}"', "42704")

    async def begin() -> Session:
        user = caller.credentials.user
        if instance not in sessions.instances:
            raise TransactionError("another node leads the cluster now", "57P01")
        attempt = Attempt(caller.origin, user, database or user)
        try:
            session = await sessions.log_in(instance, caller.role, attempt, settings)
        except DatabaseError as error:
            sessions.audit.log_refusal(error, *attempt)
            raise
        sessions.audit.log_login(session, "grpc")
        return session

    return await asyncio.create_task(_worked(sessions, begin, work, caller.traceparent))  # noqa: TID251


async def _worked(
    sessions: Sessions, begin: Callable[[], Awaitable[Session]], work: Callable[[_Run], Awaitable[T]], traceparent: str
) -> T:
    session = await begin()
    call = Call(sessions, session)
    run = _Run(sessions, session, call, traceparent)
    try:
        return await work(run)
    except asyncio.CancelledError:
        if run.failure is not None:
            raise run.failure from None
        if call.reason is None:
            raise
        raise call.reason from None
    finally:
        call.settle()
        closing = spawn(session.close())
        closing.add_done_callback(lambda _: call.end())
        await asyncio.shield(closing)  # to its end, also when the caller goes meanwhile


class _Run:
    """A call's statements in its session."""

    def __init__(self, sessions: Sessions, session: Session, call: Call, traceparent: str) -> None:
        self._log = sessions.log
        self._traceparent = traceparent
        self._session = session
        self._call = call
        self._parameters = ParameterDecoder(session.settings)
        self.failure: DatabaseError | None = None
        """The error that a statement failed with, before it was cancelled too."""

    async def control(self, sql: str) -> None:
        """Run a statement of ours."""
        await self._guarded(sql, lambda: self._plain(sql))

    async def _plain(self, sql: str) -> None:
        prepared = self._session.prepare(sql)
        assert prepared is not None, "a statement"
        await self._session.run(prepared)

    async def statement(
        self, sql: str, values: Sequence[pb.Value], budget: Budget, *, own: bool = False
    ) -> list[bytes]:
        """Run a statement to its last row; it has its `own` transaction, or the call's. Raises DatabaseError.

        Returns a QueryResult, in pieces.
        """
        return await self._guarded(sql, lambda: yielding.preemptible(self._whole(sql, values, budget, own=own)))

    async def alone(self, sql: str, values: Sequence[pb.Value], budget: Budget) -> list[bytes]:
        """As `statement`, in a transaction of its own, which is committed."""

        async def attempt() -> list[bytes]:
            self.failure = None
            result = await self.statement(sql, values, budget.unspent(), own=True)
            await self.commit()
            return result

        try:
            return await attempt()
        except DatabaseError as error:
            failure = error
        return await repeated(self._session, failure, lambda: True, attempt)

    async def _whole(self, sql: str, values: Sequence[pb.Value], budget: Budget, *, own: bool) -> list[bytes]:
        session, begun = self._session, perf_counter()
        given = parameters_of(values, session.catalog_functions().regtype_in)
        prepared = session.prepare_for_values(sql, given.types)
        if prepared is None:
            return []
        if prepared.kind == "transactionstmt":
            raise _no_transaction_control(own=own)
        check_parameter_count(prepared, len(given.values))
        params = decoded(given.values, self._parameters.decoders(prepared.parameter_types, given.formats))
        is_last = own and prepared.columns is None  # rows may still exceed the budget
        try:
            outcome = await run_undescribed(partial(session.run, is_last=is_last), prepared, params)
        except DatabaseError as error:
            await self._check_repetition(error)
            raise
        if outcome.copy_in is not None or outcome.copy_out is not None:
            raise unsupported("COPY over gRPC", hint="Use a PostgreSQL driver.")
        result, tag = await self._collect(outcome, budget)
        self._log.done(session, prepared, perf_counter() - begun, tag, self._traceparent)
        return result

    @property
    def repeats(self) -> bool:
        """Whether a transaction with the session's commit key has been committed before."""
        return any(notice.sqlstate == COMMITTED_BEFORE for _, notice in self._session.notices)

    async def _check_repetition(self, error: DatabaseError) -> None:
        """Raises RepetitionFailed where the failed statement was carried out before, and 22023 if that was another."""
        transaction = self._session.open_transaction
        if error.reaction is Reaction.FIX_STATEMENT and self.repeats and transaction is not None:
            await committed_before(self._session, transaction)
            raise RepetitionFailed from error

    async def _collect(self, outcome: Outcome, budget: Budget) -> tuple[list[bytes], str]:
        """The result in pieces, and the command tag."""
        if outcome.columns is None:
            return [tail_of(outcome.complete(0))], outcome.tag
        writer = ResultWriter(outcome.columns, self._session.settings, budget)
        async for batch in outcome.batches or once(outcome.rows or []):
            for start in range(0, len(batch), SLICE_ROWS):
                writer.add(batch[start : start + SLICE_ROWS])
                await yield_now()  # other clients and other nodes are served too
        tag = outcome.complete(writer.count)
        tag = f"SELECT {writer.count}" if tag == "SELECT" else tag
        return writer.finish(tag), tag

    async def commit(self) -> None:
        """Commit. Raises DatabaseError, CancelledError only if nothing was committed."""
        await self._guarded("COMMIT", self._session.commit, interruptible=False)

    def notices(self) -> list[pb.Notice]:
        """The notices that the session has queued beside its results."""
        found = [
            pb.Notice(
                severity=severity,
                sqlstate=notice.sqlstate,
                message=notice.message,
                detail=notice.detail,
                hint=notice.hint,
            )
            for severity, notice in self._session.notices
        ]
        self._session.notices.clear()
        return found

    async def _guarded(self, sql: str, work: Callable[[], Awaitable[T]], *, interruptible: bool = True) -> T:
        """`work` under the session's statement timeout. What fails is rolled back and written down."""
        session = self._session
        session.begin_statement(sql)
        milliseconds = session.settings.statement_timeout_ms if interruptible else 0
        timer = None
        if milliseconds:
            timer = asyncio.get_running_loop().call_later(milliseconds / 1000, self._time_out)
        try:
            return await (metered(work()) if interruptible else work())
        except RecursionError:
            raise await self._failed(too_deep()) from None
        except MemoryError:
            raise await self._failed(QueryError("out of memory", "53200")) from None
        except DatabaseError as error:
            raise await self._failed(error) from error.__cause__
        finally:
            if timer is not None:
                timer.cancel()

    def _time_out(self) -> None:
        if not self._session.savepoints.rolls_back:
            self._call.interrupt(QueryError("canceling statement due to statement timeout", "57014"))

    async def _failed(self, error: DatabaseError) -> DatabaseError:
        session = self._session
        self.failure = error
        self.failure = error = await followed_by(self._examined(error), session.fail)
        self._log.failed(session, "grpc", error, self._traceparent)
        return error

    async def _examined(self, error: DatabaseError) -> DatabaseError:
        await log_deadlock(self._session.instance, error)
        return await self._session.cause_of(error)


def _no_transaction_control(*, own: bool) -> QueryError:
    if own:
        return unsupported(
            "a transaction over several calls", hint="Use ExecuteTransaction, which takes all its statements at once."
        )
    return unsupported("transaction control inside ExecuteTransaction", hint="It begins and commits by itself.")
