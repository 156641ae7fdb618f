"""Runs the statements of one call in its session, under the session's timeout, and logs them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol

from shardforge.errors import DatabaseError, QueryError, too_deep, unsupported
from shardforge.scheduler.cleanup import followed_by, undone_by
from shardforge.scheduler.metering import metered
from shardforge.scheduler.yielding import preemptible
from shardforge.server.calls import Call
from shardforge.server.formats import decoded
from shardforge.server.grpc.idle import CallSession
from shardforge.server.grpc.results import Sink
from shardforge.server.grpc.values import parameters_of
from shardforge.server.lock_wait_log import log_deadlock
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.session.preparing.statements import check_parameter_count
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.transaction.commit_key import is_failed_duplicate
from shardforge.sql.session.transaction.retry import repeated
from shardforge.sql.types.encodings import UTF8
from shardforge.unpatched import perf_counter
from shardforge.v1 import database_pb2 as pb

if TYPE_CHECKING:
    from shardforge.server.statement_log import StatementLog


class RevocableSink(Sink, Protocol):
    """The sink of a statement that may be retried."""

    def take_back(self) -> bool:
        """Discard the result. Returns False if the client may already have seen part of it."""
        ...


class RepetitionFailed(Exception):  # noqa: N818  # an outcome
    """A statement failed because its transaction repeats one that has already committed with the same commit key.

    A *commit key* is an idempotency key that the client chooses.
    """


class Run:
    """Runs the statements of one call in its session."""

    def __init__(self, log: StatementLog, call_session: CallSession, call: Call, traceparent: str) -> None:
        self._log = log
        self._traceparent = traceparent
        self._kept = call_session
        self._session = call_session.session
        self._call = call
        self.failure: DatabaseError | None = None
        """The error of a failed statement. It takes precedence if the call is cancelled afterwards."""

    @property
    def repeats(self) -> bool:
        """Whether a transaction with the session's idempotency key (*commit key*) has already committed."""
        return self._session.has_repeated_key

    async def control(self, sql: str) -> None:
        """Run an internal statement, such as BEGIN."""
        await self._guarded(sql, partial(self._run_internal, sql))

    async def _run_internal(self, sql: str) -> None:
        prepared = self._session.prepare(sql)
        assert prepared is not None, "a statement"
        await self._session.run(prepared)

    def statement(self, sql: str, values: Sequence[pb.Value], sink: Sink, *, own: bool = False) -> Awaitable[str]:
        """Run a statement to its last row, and return its command tag. Raises DatabaseError.

        With `own`, it runs in its own transaction instead of the call's.
        """
        return self._guarded(sql, lambda: preemptible(self._run_statement(sql, values, sink, own=own)))

    async def alone(self, sql: str, values: Sequence[pb.Value], sink: RevocableSink) -> str:
        """Like `statement`, but in its own transaction, which is then committed."""

        async def attempt() -> str:
            self.failure = None
            tag = await self.statement(sql, values, sink, own=True)
            if self._session.has_implicit_transaction:
                await self.commit()
            return tag

        try:
            return await attempt()
        except DatabaseError as error:
            failure = error
        return await repeated(self._session, failure, sink.take_back, attempt)

    async def _run_statement(self, sql: str, values: Sequence[pb.Value], sink: Sink, *, own: bool) -> str:
        session, started = self._session, perf_counter()
        if values and session.settings.client_encoding != UTF8:
            raise unsupported("a client_encoding other than UTF8 over gRPC")
        given = parameters_of(values, self._type_named)
        prepared = session.prepare_for_values(sql, given.types)
        if prepared is None:
            return ""
        if prepared.kind == "transactionstmt":
            raise _no_transaction_control(own=own)
        check_parameter_count(prepared, len(given.values))
        params = decoded(given.values, self._kept.parameters.decoders(prepared.parameter_types, given.formats))
        is_last = own and prepared.columns is None  # a statement with rows must not commit yet: they may be too large
        try:
            outcome = await run_undescribed(partial(session.run, is_last=is_last), prepared, params)
            if outcome.copy_in is not None or outcome.copy_out is not None:
                await outcome.discard()
                raise unsupported("COPY over gRPC", hint="Use StreamQuery, or a PostgreSQL driver.")
            sending = self._send(outcome, sink)
            tag = await (sending if outcome.packed_batches is None else undone_by(sending, outcome.discard))
        except DatabaseError as error:
            if not own and await is_failed_duplicate(session, error):
                raise RepetitionFailed from error
            raise
        self._log.done(session, prepared, perf_counter() - started, tag, self._traceparent)
        return tag

    def _type_named(self, name: str) -> int:
        return self._session.catalog_functions().regtype_in(name)

    async def _send(self, outcome: Outcome, sink: Sink) -> str:
        """Pass the rows to the sink, and return the command tag."""
        if outcome.columns is None:
            return outcome.complete(0)
        shape, count = self._kept.shapes.of(outcome.columns), 0
        sink.begin(shape.description)
        if outcome.packed_batches is not None:
            async for batch in outcome.packed_batches:
                count += len(batch)
                await shape.write(batch, sink)
        elif outcome.packed_rows:
            count = len(outcome.packed_rows)
            await shape.write(outcome.packed_rows, sink)
        tag = outcome.complete(count)
        return f"SELECT {count}" if tag == "SELECT" else tag

    async def commit(self, *, withholds_rows: bool = False) -> None:
        """Commit. Raises DatabaseError, and raises CancelledError only if nothing was committed.

        `withholds_rows` means that the client gets no rows if the commit key turns out to be a duplicate.
        """
        if withholds_rows:
            self._session.has_shown_writes = False
        await self._guarded("COMMIT", self._session.commit, interruptible=False)

    def notices(self) -> list[pb.Notice]:
        """Return and clear the notices that the session has queued."""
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

    async def _guarded[T](self, sql: str, work: Callable[[], Awaitable[T]], *, interruptible: bool = True) -> T:
        """Run `work` under the session's statement timeout. A failure is rolled back and logged."""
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
        self.failure = error = await followed_by(self._root_cause(error), session.fail)
        self._log.failed(session, "grpc", error, self._traceparent)
        return error

    async def _root_cause(self, error: DatabaseError) -> DatabaseError:
        await log_deadlock(self._session.instance, error)
        return await self._session.cause_of(error)


def _no_transaction_control(*, own: bool) -> QueryError:
    if own:
        return unsupported(
            "a transaction over several calls", hint="Use ExecuteTransaction, which takes all its statements at once."
        )
    return unsupported(
        "transaction control inside ExecuteTransaction",
        hint="ExecuteTransaction begins and commits the transaction itself.",
    )
