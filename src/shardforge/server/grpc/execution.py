"""Implements the gRPC calls that run SQL. Each call logs in and gets its own session, new or reset from a pool.

Invariants: the result rows are complete, and within their size limit, before the transaction commits. An error that
invites a retry means that nothing was committed. Otherwise the outcome is reported as unknown (40003), never guessed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge.errors import DatabaseError, QueryError, Reaction, TransactionError
from shardforge.scheduler import sliced
from shardforge.scheduler.slices import SLICE_SECONDS
from shardforge.scheduler.waiting import shielded, spawn
from shardforge.scheduler.yielding import run_preemptible, yield_now
from shardforge.server.authentication import Attempt
from shardforge.server.calls import Call, reported_error
from shardforge.server.grpc.access import Credentials
from shardforge.server.grpc.idle import CallSession, IdleSessions
from shardforge.server.grpc.results import RESULT_BYTES_MAX, Collector, tail_of
from shardforge.server.grpc.row_writer import delimited
from shardforge.server.grpc.statements import RepetitionFailed, Run
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Origin
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.types.encodings import UTF8
from shardforge.unpatched import perf_counter
from shardforge.v1 import database_pb2 as pb

if TYPE_CHECKING:
    from shardforge.server.sessions import Sessions


Request = pb.ExecuteQueryRequest | pb.ExecuteTransactionRequest | pb.StreamQueryRequest
Send = Callable[[bytes], Awaitable[None]]
"""Sends one message of a call, and returns when flow control has room for the next."""

NON_SETTING_FIELDS: Final = frozenset({"user", "database", "options", "replication"})
"""The fields of a start-up packet that are not settings."""
RETRIES_MAX: Final = 100
KEY_CHARACTERS_MAX: Final = 4096
"""A session whose settings are longer than this is not pooled."""

_RESULT: Final = 1
"""The field of each response that holds its results."""
_MODES = {
    pb.ISOLATION_LEVEL_UNSPECIFIED: "",
    pb.ISOLATION_LEVEL_READ_COMMITTED: " ISOLATION LEVEL READ COMMITTED",
    pb.ISOLATION_LEVEL_REPEATABLE_READ: " ISOLATION LEVEL REPEATABLE READ",
    pb.ISOLATION_LEVEL_SERIALIZABLE: " ISOLATION LEVEL SERIALIZABLE",
}


class Caller(NamedTuple):
    """An authenticated caller."""

    origin: Origin
    credentials: Credentials
    role: Role
    traceparent: str
    """From the call's metadata, or empty."""


class StatementFailed(Exception):  # noqa: N818  # wraps an error, and never reaches a client
    """One of a transaction's statements has failed."""

    def __init__(self, error: DatabaseError, number: int) -> None:
        super().__init__(error.message)
        self.error = error
        self.number = number


class SqlCalls:
    """Handles one node's SQL calls. The methods return the call's last message, and raise DatabaseError."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self.idle = IdleSessions()

    async def execute_query(self, instance: Instance, caller: Caller, request: pb.ExecuteQueryRequest) -> bytes:
        """Run one statement and commit it."""
        collector = Collector(request.max_result_bytes)

        async def work(run: Run) -> list[bytes]:
            tag = await run.alone(request.sql, request.parameters, collector)
            return _response(collector.finish(tag), run.notices())

        return await _joined(await self._in_session(instance, caller, request, work))

    async def stream_query(
        self, instance: Instance, caller: Caller, request: pb.StreamQueryRequest, send: Send
    ) -> bytes:
        """Run one statement, stream its rows, and commit it."""
        stream = _Stream(send)

        async def work(run: Run) -> list[bytes]:
            stream.notices = run.notices
            return stream.finish(await run.alone(request.sql, request.parameters, stream))

        try:
            last = await self._in_session(instance, caller, request, work)
        except DatabaseError:
            await stream.settle()
            raise
        return await _joined(last)

    async def execute_transaction(
        self, instance: Instance, caller: Caller, request: pb.ExecuteTransactionRequest
    ) -> bytes:
        """Run statements in one transaction, and retry it after a conflict if the request allows that.

        Also raises StatementFailed.
        """
        retries_max = request.max_retries
        if not 0 <= retries_max <= RETRIES_MAX:
            raise QueryError(f"max_retries must be between 0 and {RETRIES_MAX}", "22023")
        if request.isolation_level not in _MODES:
            raise QueryError(f"there is no isolation level {request.isolation_level}", "22023")
        retries = 0
        while True:
            try:
                results, response = await self._in_session(
                    instance, caller, request, lambda run: _transaction(run, request)
                )
            except (StatementFailed, TransactionError) as failure:
                error = failure.error if isinstance(failure, StatementFailed) else failure
                if retries == retries_max or error.reaction is not Reaction.RETRY_TRANSACTION:
                    raise
                retries += 1
            else:
                response.retries = retries
                return await _joined([*results, response.SerializeToString()])

    async def _in_session[T](
        self, instance: Instance, caller: Caller, request: Request, work: Callable[[Run], Awaitable[T]]
    ) -> T:
        """Run `work` in a session. Whatever the outcome, the session holds no resources afterwards."""
        user, settings = caller.credentials.user, dict(request.settings)
        attempt = Attempt(caller.origin, user, request.database or user)
        key = _key_of(instance, attempt, settings)
        call_session = await self._log_in(instance, caller.role, attempt, settings, self.idle.take(key))
        session = call_session.session
        call, may_pool = Call(self._sessions, session), False
        try:
            result = await _run_work(Run(self._sessions.log, call_session, call, caller.traceparent), call, work)
            may_pool = key is not None and call.reason is None
        finally:
            call.settle()
            if may_pool and session.try_suspend():
                call.end()
                self.idle.keep(key, call_session)
            else:
                await _close(call)
        return result

    async def _log_in(
        self, instance: Instance, role: Role, attempt: Attempt, settings: dict[str, str], idle: CallSession | None
    ) -> CallSession:
        sessions = self._sessions
        for name in settings.keys() & NON_SETTING_FIELDS:
            raise QueryError(f'unrecognized configuration parameter "{name}"', "42704")
        given = {**settings, "client_encoding": UTF8}  # the encoding of protobuf strings
        try:
            session = await sessions.log_in(instance, role, attempt, given, idle=None if idle is None else idle.session)
        except DatabaseError as error:
            sessions.audit.log_refusal(error, *attempt)
            raise
        sessions.audit.log_login(session, "grpc")
        if idle is not None and idle.session is session:
            return idle
        if idle is not None:
            idle.drop()
        return CallSession(session)


def _key_of(instance: Instance, attempt: Attempt, settings: Mapping[str, str]) -> Hashable:
    """Return the key under which a call's session is pooled, or None if it must not be pooled."""
    if settings and sum(len(name) + len(value) for name, value in settings.items()) > KEY_CHARACTERS_MAX:
        return None
    return id(instance), attempt.user, attempt.database, attempt.origin.server, frozenset(settings.items())


async def _run_work[T](run: Run, call: Call, work: Callable[[Run], Awaitable[T]]) -> T:
    """Run `work`. An interruption is converted to its error, and only the caller's own cancellation propagates."""
    number = 0
    try:
        return await work(run)
    except asyncio.CancelledError:
        failure = run.failure or call.reason
        if failure is None:
            raise
    except StatementFailed as failed:
        failure, number = failed.error, failed.number
    except DatabaseError as error:
        failure = error
    failure = reported_error(call.session, failure)
    raise StatementFailed(failure, number) if number else failure


async def _close(call: Call) -> None:
    """Close a call's session. This runs to completion even if the caller disconnects."""
    closing = spawn(call.session.close())
    closing.add_done_callback(lambda _: call.end())
    if call.reason is not None:
        # A statement that interrupts itself may finish before the task's cancellation is delivered. Consume the
        # cancellation here, or gRPC would send no response.
        with suppress(asyncio.CancelledError):
            await yield_now()
    await shielded(closing)


async def _transaction(
    run: Run, request: pb.ExecuteTransactionRequest
) -> tuple[list[bytes], pb.ExecuteTransactionResponse]:
    """Run the transaction. Returns the encoded result fields in pieces, and the rest of the response."""
    collector = Collector(request.max_result_bytes)
    await run.control("BEGIN" + _MODES[request.isolation_level] + " READ ONLY" * request.read_only)
    if request.commit_key:
        quoted = request.commit_key.replace("\\", "\\\\").replace("'", "''")
        await run.control(f"SET LOCAL {COMMIT_KEY} = E'{quoted}'")
    results: list[bytes] = []
    slice_ends = perf_counter() + SLICE_SECONDS
    for number, statement in enumerate(request.statements, 1):
        if perf_counter() > slice_ends:  # each statement starts a new time slice, so short ones never yield
            await yield_now(queued=True)
            slice_ends = perf_counter() + SLICE_SECONDS
        try:
            tag = await run.statement(statement.sql, statement.parameters, collector)
        except RepetitionFailed:
            break
        except DatabaseError as error:
            raise StatementFailed(error, number) from error
        results += delimited(_RESULT, collector.finish(tag))
    else:
        await run.commit(withholds_rows=True)
    response = pb.ExecuteTransactionResponse(notices=run.notices(), committed_before=run.repeats)
    return [] if run.repeats else results, response


class _Stream:
    """Streams a result's rows to the client in batches.

    Each batch is held back until the next arrives, so that the last batch is sent only after the commit.
    """

    def __init__(self, send: Send) -> None:
        self.notices: Callable[[], list[pb.Notice]] = list
        """Returns and clears the notices for the next message."""
        self._send = send
        self._description = self._rows = b""
        self._sending: asyncio.Future[None] | None = None

    def begin(self, description: bytes) -> None:
        self._description = description

    async def add(self, rows: bytes) -> None:
        if len(rows) > RESULT_BYTES_MAX:
            raise QueryError(f"a row is larger than {RESULT_BYTES_MAX} bytes", "54000", hint="Use a PostgreSQL driver.")
        if self._rows:
            message = sliced.joined(_response([self._description, self._rows], self.notices()))
            self._description = b""
            self._sending = asyncio.ensure_future(self._send(message))  # noqa: TID251
            # A cancelled call no longer awaits the send, and its failure only means that the client has disconnected.
            self._sending.add_done_callback(lambda sent: sent.cancelled() or sent.exception())
            await shielded(self._sending)
        self._rows = rows

    def finish(self, tag: str) -> list[bytes]:
        """Return the last message."""
        return _response([self._description, self._rows, tail_of(tag)], self.notices())

    def take_back(self) -> bool:
        self._description = self._rows = b""
        return self._sending is None

    async def settle(self) -> None:
        """Wait for the message that an interrupted statement was sending. gRPC cannot withdraw it."""
        if self._sending is not None:
            await self._sending


def _response(result: Sequence[bytes], notices: list[pb.Notice]) -> list[bytes]:
    """Encode an ExecuteQueryResponse in pieces. A StreamQueryResponse has the same fields."""
    pieces = delimited(_RESULT, result)
    return [*pieces, pb.ExecuteQueryResponse(notices=notices).SerializeToString()] if notices else pieces


async def _joined(pieces: Sequence[bytes]) -> bytes:
    if sum(map(len, pieces)) <= sliced.PIECE:
        return b"".join(pieces)
    return await run_preemptible(sliced.joined, pieces)
