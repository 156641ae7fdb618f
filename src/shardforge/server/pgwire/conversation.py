"""Handles a client's messages after start-up: simple queries, the extended protocol, COPY, and errors.

`try_answer` is the fast path, for messages that need no waiting. A statement that waits for one shard call is
*parked*, and `resume` finishes it. The connection's coroutine (its *flow*) handles all other messages in `run`.

Source: PostgreSQL 15, chapter 55.2. After an error in the extended protocol, messages are skipped until Sync.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError, internal_error
from shardforge.scheduler import fast_paths, yielding
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.metering import metered
from shardforge.scheduler.slices import DeclinedError
from shardforge.server.begun import Begun
from shardforge.server.formats import LARGE_BYTES, ParameterDecoder
from shardforge.server.lock_wait_log import log_deadlock
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.charsets import from_client
from shardforge.server.pgwire.copying import COPY_DATA, COPY_DONE, COPY_FAIL, OutOfStepError, receive_copy, send_copy
from shardforge.server.pgwire.delivery import Delivery
from shardforge.server.pgwire.extended import Extended, Portal
from shardforge.server.pgwire.frontend import (
    BIND,
    CLOSE,
    DESCRIBE,
    EXECUTE,
    FLUSH,
    FUNCTION_CALL,
    PARSE,
    QUERY,
    SYNC,
    TERMINATE,
    UNNAMED_PORTAL,
    WHOLE_PORTAL,
)
from shardforge.server.pgwire.function_call import answer_call
from shardforge.server.pgwire.greeting import Closed
from shardforge.server.pgwire.output import Output
from shardforge.server.pgwire.reported import report_all, report_changes
from shardforge.server.pgwire.series import Series
from shardforge.server.pgwire.simple import Simple
from shardforge.server.pgwire.statement_timer import StatementTimer
from shardforge.server.sessions import shutdown_error
from shardforge.sql.session.fastpath.routing.changes import RoutedChange
from shardforge.sql.session.fastpath.series import lock_series
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.transaction.retry import repeated
from shardforge.sql.types.encodings import UTF8
from shardforge.txn.row_locks import RowLocks
from shardforge.unpatched import perf_counter

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection
    from shardforge.server.pgwire.greeting import Greeting


UNDER_WAY: Final = -1
"""The placeholder for the end position of a statement's output while the statement is still running."""

SLICE_NS: Final = 2_000_000
"""The time slice in which one client's messages are answered before the flow yields."""
SLICE_MESSAGES: Final = 8
"""The number of messages between two checks of the clock."""


def _is_sync(messages: Sequence[frontend.Message], index: int) -> bool:
    return index < len(messages) and messages[index][0] == SYNC


class Conversation:
    """The protocol state of one session on one connection."""

    def __init__(self, connection: Connection, greeting: Greeting) -> None:
        self._connection = connection
        self._log = connection.sessions.log
        self.session = greeting.session
        self.output = Output(self.session, connection.sessions.telemetry, greeting.kept)
        assert connection.transport is not None, "connected"
        self.output.attach(connection.transport)
        self._parameters = ParameterDecoder(self.session.settings)
        self._extended = Extended(self.session, self.output, self._parameters)
        self._simple = Simple(connection, self, self._extended, replicates=greeting.replication)
        self._delivery = Delivery(self.session, self.output, self._log, connection.drop)
        self._skipping = False
        self.running = False
        self.pauses = False
        """Whether the flow has yielded between two messages that the client sent together."""
        self.cancelled: QueryError | None = None
        """A cancellation that arrived during that pause. The next statement before Sync fails with it."""
        self.ending = False
        self._timeout: asyncio.TimerHandle | None = None
        self.timer = StatementTimer(connection.loop, self._time_out)
        self.kind = "other"
        self.began = 0.0
        """The kind and the start time of the current statement, for the log."""
        self._listening = False
        self._now_ns = connection.sessions.clock.monotonic_ns
        self._slice_ends = 0
        """The end of the flow's time slice, or 0 if the flow has just waited."""
        self._begun: Begun | None = None
        """The suspended handler of the first message that `try_answer` left unanswered, if it has started."""
        self.parked: Parked | None = None
        """The statement of the first unanswered message, if it is parked. It continues without the flow."""
        self.statements = 0
        """The number of statements started since ReadyForQuery, plus one if that was in a transaction block."""
        self._asked = b""
        """The body of the last Query or Execute."""
        self._responses_start = self._responses_end = 0
        """The range of output positions that holds the responses to `_asked`."""
        self._series: RowLocks | None = None
        """The locks acquired in advance for a batch of executions. The flow handles all messages of that batch."""
        self._series_messages = 0
        """The number of messages that remain in that batch."""

    # ------------------------------------------------------------ the loop

    async def run(self) -> None:
        """Serve the client until it sends Terminate. Raises Closed if it disconnects without that."""
        output = self.output
        self._greet()
        next_message = self._connection.next_message
        while True:
            self._listening, body = True, b""  # an idle session must not retain a long message
            kind, body = await next_message()
            self._listening = False
            is_started = self.is_half_done()  # if so, do not pause: a cancel during the pause would abandon the message
            if not is_started and (not output.writable or self._now_ns() > self._slice_ends):
                await self._pause()
            if kind == SYNC:
                self.cancelled = None
            if self._skipping and kind not in (SYNC, TERMINATE):
                continue
            if kind == TERMINATE:
                output.send_due()
                return
            # A Sync after a statement that waited can usually complete immediately, unless it is already half done.
            if is_started or kind != SYNC or self._skipping or not self._try_ready():
                await self._answer(kind, body)
            if self._series is not None:
                self._series_messages -= 1
                if not self._series_messages:
                    self._end_series()
            if self._connection.terminated is not None:
                raise self._connection.terminated
            if self._connection.lost:
                raise Closed
            # A driver treats a COMMIT as failed unless the Sync after it is answered too.
            if self.ending and self.at_rest and not (kind == EXECUTE and self._connection.coming):
                raise shutdown_error()

    async def _pause(self) -> None:
        self.pauses = True
        if not self.output.writable:
            self._end_series()
            await self.output.drained()
        else:
            if self._slice_ends:
                await yielding.yield_now(queued=len(self._connection.coming) > SLICE_MESSAGES)
            self._slice_ends = self._now_ns() + SLICE_NS
        self.pauses = False

    def is_half_done(self) -> bool:
        """Whether the first message has already had an effect, so that its handler must not run again."""
        return self._begun is not None or self.parked is not None or self._simple.is_begun

    def _greet(self) -> None:
        session, output = self.session, self.output
        output.add(backend.AUTHENTICATION_OK)
        report_all(output, session.settings, self._connection.transport)
        output.add(backend.backend_key_data(session.process_id, session.secret))
        output.ready("I")

    def try_answer(self, messages: list[frontend.Message]) -> int:
        """Answer the leading messages that need no waiting, without running the flow, and return their number.

        The next message may be `parked`. Otherwise the flow handles it, because it must wait, is slow, or has failed.
        """
        return yielding.run_or_decline(self._answer_leading, messages)

    def _answer_leading(self, messages: list[frontend.Message]) -> int:
        if not self._listening or self._skipping or self.ending or self.cancelled is not None:
            return 0
        settings = self.session.settings
        count = 0
        many = len(messages) > SLICE_MESSAGES
        self._slice_ends = self._now_ns() + SLICE_NS if many else 0
        try:
            for count, (kind, sent) in enumerate(messages):
                body = sent if settings.client_encoding == UTF8 else from_client(kind, sent, settings.client_encoding)
                if many and count % SLICE_MESSAGES == 0 and not self._may_continue():
                    return count
                if len(body) > LARGE_BYTES:
                    return count  # it is slow in any case
                if self._try_message(kind, body, kind == EXECUTE and _is_sync(messages, count + 1)):
                    continue
                if kind == TERMINATE or self.parked is not None:
                    return count
                begun = yielding.run_to_end(Begun, self._carry_out(kind, body))
                if not begun.ended:
                    self._begun = begun
                    return count
        except Exception as error:  # noqa: BLE001
            fast_paths.failures.note(error)
            return count  # the handler had no effect, so the flow reruns it, preemptibly, and reports any error
        return len(messages)

    def _try_message(self, kind: int, body: bytes, sync_follows: bool) -> bool:
        """Try to answer a message without waiting. If this returns False, the message may be `is_half_done`."""
        if kind == BIND:
            return self._extended.try_bind(body)
        if kind == EXECUTE:
            return self._try_execute(body, sync_follows)
        if kind == SYNC:
            return self._try_sync(body)
        if kind == QUERY:
            return self._simple.try_answer(body)
        if kind == DESCRIBE:
            self._describe(body)
        elif kind == PARSE:
            self._parse(body)
        elif kind == FLUSH:
            self.output.mark_due()
        else:
            return False
        return True

    def unless_parked(self, result: Outcome | Parked | None) -> Outcome | None:
        """Return the result of `Session.try_run`. If it is a statement that must wait, set `parked` and return None."""
        if isinstance(result, Parked):
            self.parked = result
            return None
        return result

    def park(self, parked: Parked, waiter: Callable[[], None]) -> None:
        """Start the call of the `parked` statement. `waiter` runs when the call completes, possibly immediately."""
        self._start_timer()
        self.waits()
        parked.begin(waiter)

    def resume(self, messages: deque[frontend.Message]) -> int:
        """Finish the first message after its call, and a Sync after it, and return the number of messages answered.

        The next message may be `parked`, either for its commit or because it must continue in the flow.
        """
        return 0 if self.ending else yielding.run_or_decline(self._resume, messages)

    def _resume(self, messages: deque[frontend.Message]) -> int:
        (kind, body), parked, count = messages[0], self.parked, 0
        assert parked is not None, "its call has ended"
        try:
            outcome = parked.resume()
            if outcome is None or (kind == EXECUTE and not self._resume_execute(body, outcome)):
                return 0
            self.parked = None
            self.timer.stop()
            if kind == EXECUTE or (self._simple.try_continue(outcome) if kind == QUERY else self._try_ready()):
                count = 1
                if _is_sync(messages, 1) and self._try_sync(b""):
                    count = 2
        except Exception as error:  # noqa: BLE001
            fast_paths.failures.note(error)  # the flow reruns the handler, preemptibly, and reports any error
        return count

    def _may_continue(self) -> bool:
        return self.output.writable and self._now_ns() <= self._slice_ends

    def idle(self) -> None:
        """Flush the output and start the idle timeout when no input is left. A COPY that awaits rows is not idle."""
        self.output.send_due()
        self.cancelled = None
        if not self._listening:
            return
        settings = self.session.settings
        milliseconds = settings.idle_in_transaction_timeout_ms if self.session.in_block else settings.idle_timeout_ms
        if self._timeout is not None:
            self._timeout.cancel()
            self._timeout = None
        if milliseconds:
            self._timeout = self._connection.loop.call_later(milliseconds / 1000, self._on_idle_timeout)

    def waits(self) -> None:
        """Send the client the output so far and its notices, because the running statement has to wait."""
        if self.session.notices:  # sent before the wait becomes observable
            self.output.speak()
        self.output.send_due()
        self._slice_ends = 0

    def _on_idle_timeout(self) -> None:
        if self.session.in_block:
            self._connection.terminate(
                TransactionError("terminating connection due to idle-in-transaction timeout", "25P03")
            )
        else:
            self._connection.terminate(QueryError("terminating connection due to idle-session timeout", "57P05"))

    @property
    def at_rest(self) -> bool:
        """Whether the session can end between two messages without losing any of the client's work."""
        session = self.session
        return not (session.in_block or session.has_implicit_transaction or self._skipping or self._extended.portals)

    async def _answer(self, kind: int, body: bytes) -> None:
        begun, self._begun = self._begun, None
        if kind == SYNC:
            self._skipping = False
        work = begun or (self._carry_out(kind, body) if self.is_half_done() else self._answer_from_start(kind, body))
        await self._run_and_report(kind, work)

    async def _run_and_report(self, kind: int, work: Awaitable[None]) -> bool:
        """Run the work for a message, and return whether it succeeded. A failure is reported to the client."""
        failure: DatabaseError | None = None
        try:
            await self._guarded(kind, work)
        except DatabaseError as error:
            failure = error
        if failure is None:
            return True
        if self._connection.lost:
            raise Closed  # the disconnect caused the failure, or at least there is no one to report it to
        terminated = self._connection.terminated
        if terminated is not None and terminated is self._connection.cancel_reason and failure.sqlstate == "57P01":
            raise terminated  # reported only once, as FATAL
        await self._failed(failure)
        if isinstance(failure, OutOfStepError):
            raise NetworkError("terminating connection because protocol synchronization was lost", "08P01") from failure
        if kind in (QUERY, SYNC, FUNCTION_CALL, frontend.REFUSED_QUERY):
            self.ready()
        else:
            self._skipping = True
        return False

    async def _answer_from_start(self, kind: int, body: bytes) -> None:
        if self.cancelled is not None and kind in (EXECUTE, QUERY):
            reason, self.cancelled = self.cancelled, None
            raise reason
        encoding = self.session.settings.client_encoding
        if encoding != UTF8:
            body = from_client(kind, body, encoding)
        done, declined = False, len(body) > LARGE_BYTES
        sync_follows = _is_sync(self._connection.coming, 0)
        if not declined:
            try:
                done = yielding.run_or_decline(self._try_message, kind, body, sync_follows)
            except DeclinedError:
                declined = True
        if declined:
            done = await yielding.run_preemptible(self._try_message, kind, body, sync_follows)
        if not done:
            await self._carry_out(kind, body)

    async def _carry_out(self, kind: int, body: bytes) -> None:
        """Answer a message that may have to wait. A `parked` statement continues here, before anything else."""
        parked, self.parked = self.parked, None
        if kind == EXECUTE:
            self.begin_answers(body, self.output.position())
            outcome = None if parked is None else await parked.wait()
            if outcome is not None and isinstance(parked, RoutedChange) and self.session.has_lasting_effects:
                self._resume_execute(body, outcome)  # it is committed, so it must finish without a cancellable wait
                return
            name, rows_max = frontend.read_execute(body)
            brief = self._extended.is_brief(name)
            work = self._execute(name, rows_max, outcome, waited=parked is not None)
            await (work if brief else yielding.preemptible(work))
            self._responses_end = self.output.position()
        elif kind == QUERY:
            await self._simple.finish(body, parked)
            self.ready()
        elif kind == SYNC:
            if parked is not None:
                await parked.wait()
            await self.session.finish_implicit()
            await self._extended.end_transaction()
            self.ready()
        elif kind == CLOSE:
            await self._extended.close(*frontend.read_target(body))
        elif kind == BIND:
            await yielding.preemptible(self._extended.bind(body))
        elif kind == FUNCTION_CALL:
            for piece in await yielding.preemptible(answer_call(self.session, self._parameters, body)):
                self.output.add(piece)
            self.ready()
        elif kind >= frontend.REFUSED:
            self._extended.refuse(kind, body)
        elif kind not in (COPY_DATA, COPY_DONE, COPY_FAIL):  # COPY messages here are left over from a failed COPY
            raise NetworkError(f"invalid frontend message type {kind}", "08P01")

    async def _guarded(self, kind: int, statement: Awaitable[None]) -> None:
        """Run under the statement timeout. A cancellation is converted to the error that caused it."""
        connection = self._connection
        self._start_timer()
        self.running = True
        try:
            failure: DatabaseError | None = None
            try:
                await metered(statement)
            except DatabaseError as refusal:
                failure = refusal
            if failure is not None:
                if kind == EXECUTE and self.output.kept is not None:
                    await yielding.preemptible(self.output.kept.check_repetition(failure))
                await metered(repeated(self.session, failure, partial(self._take_back, kind), self._retry_work(kind)))
        except asyncio.CancelledError:
            if connection.terminated is not None and connection.terminated is connection.cancel_reason:
                raise
            cause, connection.cancel_reason = connection.cancel_reason, None
            if cause is None:
                raise
            raise cause from None
        except RecursionError:
            raise QueryError("stack depth limit exceeded", "54001") from None
        except MemoryError:
            raise QueryError("out of memory", "53200") from None
        except DatabaseError, Closed:  # Closed: the client disconnected during a COPY
            raise
        except Exception as error:
            raise internal_error(error) from error
        finally:
            self.running = False
            self.timer.stop(goes_on=kind in (PARSE, BIND, DESCRIBE))
            connection.settle()

    def begin_answers(self, body: bytes, position: int) -> None:
        """Record that the responses to a Query or an Execute start at this output position."""
        self.statements += 1
        self._asked, self._responses_start, self._responses_end = body, position, UNDER_WAY

    def _take_back(self, kind: int) -> bool:
        """Withdraw the unsent responses to a transaction's only statement, for a retry. Returns False if too late."""
        if self.statements != 1 or kind not in (QUERY, EXECUTE, SYNC) or len(self._extended.portals) > 1:
            return False
        if self._responses_end != UNDER_WAY and (kind != SYNC or self._responses_end != self.output.position()):
            return False  # another message followed it
        return self.output.withdraw_since(self._responses_start)

    def _retry_work(self, kind: int) -> Callable[[], Awaitable[None]]:
        """Return the work that retries the last statement, and also the Sync if that is what failed."""
        body, portals = self._asked, [] if kind == QUERY else list(self._extended.portals.items())

        async def again() -> None:
            self.statements = 0
            for name, portal in portals:
                await self._extended.rebind(name, portal)
            await self._carry_out(QUERY if kind == QUERY else EXECUTE, body)
            if kind == SYNC:
                await self._carry_out(SYNC, b"")

        return again

    def _time_out(self, reason: QueryError) -> None:
        if not self.session.savepoints.rolls_back:
            self._connection.interrupt(reason)

    def _start_timer(self) -> None:
        self.timer.start(self.session.settings.statement_timeout_ms)
        if self._timeout is not None:
            self._timeout.cancel()
            self._timeout = None

    async def _failed(self, error: DatabaseError) -> None:
        session = self.session
        self._end_series()
        await followed_by(log_deadlock(session.instance, error), session.fail)
        await self._extended.end_transaction()
        self._log.failed(session, self.kind, error)
        self.output.send_notices()
        self.output.add_error(error)
        self.output.mark_due()

    def ready(self) -> None:
        """Send ReadyForQuery, after all pending notices, parameter changes and notifications."""
        session, self.timer.spent, self._asked = self.session, 0.0, b""
        if session.notices:
            self.output.send_notices()
        if session.settings.changed:
            report_changes(self.output, session.settings, self._connection.transport)
        if session.channels.inbox and session.status == "I":
            self._delivery.send()
        session.keeps_time = False
        session.state = "idle" if session.status == "I" else "idle in transaction"
        self.statements = 0 if session.status == "I" else 1
        self.output.ready(session.status)

    def pause_writing(self) -> None:
        """Apply backpressure, because the client is reading slowly."""
        self.output.pause()

    def resume_writing(self) -> None:
        """Resume sending results and notifications, because the client has caught up."""
        self.output.resume()
        self._delivery.deliver()

    # ------------------------------------------------------------ extended query

    def _parse(self, body: bytes) -> None:
        message = frontend.read_parse(body)
        self.kind = "parse"
        self.session.begin_statement(message.query)
        self._extended.parse(message)

    def _describe(self, body: bytes) -> None:
        if body == UNNAMED_PORTAL:
            self._extended.describe_portal("")
        else:
            self._extended.describe(*frontend.read_target(body))

    def _try_execute(self, body: bytes, sync_follows: bool) -> bool:
        name, rows_max = ("", 0) if body == WHOLE_PORTAL else frontend.read_execute(body)
        portal = self._extended.portals.get(name)
        if portal is None or portal.prepared is None:
            return False
        self._begin_statement(portal.prepared)
        outcome = self.unless_parked(self._extended.try_run(portal, sync_follows))
        return outcome is not None and self._try_send(body, portal, outcome, rows_max)

    def _resume_execute(self, body: bytes, outcome: Outcome) -> bool:
        name, rows_max = ("", 0) if body == WHOLE_PORTAL else frontend.read_execute(body)
        return self._try_send(body, self._extended.portals[name], outcome, rows_max)

    def _try_send(self, body: bytes, portal: Portal, outcome: Outcome, rows_max: int) -> bool:
        prepared, position = portal.prepared, self.output.position()
        assert prepared is not None, "it has run"
        if not self._extended.try_send(portal, prepared, outcome, rows_max):
            return False
        self.begin_answers(body, position)
        self._responses_end = self.output.position()
        self.timer.spent = 0.0
        self.log_done(prepared)
        return True

    def _try_sync(self, _: bytes) -> bool:
        if self._try_ready():
            return True
        self.parked = self.session.park_commit()
        return False

    def _try_ready(self) -> bool:
        if not self._extended.try_end_transaction():
            return False
        self.ready()
        return True

    async def _execute(self, name: str, rows_max: int, outcome: Outcome | None, *, waited: bool) -> None:
        portal = self._extended.portals.get(name)
        prepared = portal.prepared if portal is not None else None
        if portal is not None and prepared is not None and not waited:
            self._begin_statement(prepared)
            if self._may_begin_series(prepared):
                series = Series(prepared, self._extended.templates, self._connection.coming)
                self._series = await lock_series(self.session, prepared, portal.params, series.parameters())
                self._series_messages = series.messages + 1
        copying = await self._extended.execute(name, rows_max, outcome)
        if copying is not None:
            await self.copy(copying)
        if prepared is not None:
            self.log_done(prepared)

    def _may_begin_series(self, prepared: Prepared) -> bool:
        coming = self._connection.coming
        if self._series is not None or not coming or coming[0][0] != BIND:
            return False
        return prepared.kind == "insert" and self.session.settings.client_encoding == UTF8

    def _end_series(self) -> None:
        if self._series is not None:
            self._series.end_series()
            self._series = None

    def _begin_statement(self, prepared: Prepared) -> None:
        self.kind, self.began = prepared.kind, perf_counter()
        self.session.begin_statement(prepared.text)
        self.session.keeps_time = True  # all statements up to the next Sync are one transaction

    # ------------------------------------------------------------ both protocols

    def log_done(self, prepared: Prepared) -> None:
        """Record the statement that has just been answered in the metrics and the log."""
        self._log.done(self.session, prepared, perf_counter() - self.began, self.output.tag)

    async def copy(self, outcome: Outcome) -> None:
        """Run the COPY that a statement has started."""
        if outcome.copy_in is not None:
            await receive_copy(self._connection, self.output, outcome.copy_in)
        elif outcome.copy_out is not None:
            await send_copy(self.output, outcome.copy_out)

    async def close(self) -> None:
        """Release everything that the session holds when the connection ends."""
        if self._timeout is not None:
            self._timeout.cancel()
        await followed_by(self.session.close(), self._extended.end_transaction)
