"""The talk after start-up: simple queries, the extended protocol, COPY, and what happens on an error.

Source: PostgreSQL 15, chapter 55.2. After an error in the extended protocol, messages are skipped until Sync.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Final, TypeVar

from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError, internal_error
from shardforge.scheduler import fast_paths, yielding
from shardforge.scheduler.cleanup import followed_by
from shardforge.server.begun import Begun
from shardforge.server.formats import LARGE_BYTES, ParameterDecoder
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.charsets import from_client
from shardforge.server.pgwire.copying import COPY_DATA, COPY_DONE, COPY_FAIL, OutOfStepError, send_copy, take_copy
from shardforge.server.pgwire.delivery import Delivery
from shardforge.server.pgwire.extended import Extended
from shardforge.server.pgwire.function_call import answer_call
from shardforge.server.pgwire.greeting import Closed
from shardforge.server.pgwire.output import Output
from shardforge.server.pgwire.reported import report_all, report_changes
from shardforge.server.pgwire.rows import Shapes
from shardforge.server.pgwire.statement_timer import StatementTimer
from shardforge.server.pgwire.streaming import stream
from shardforge.server.sessions import shutdown_error
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.parse.backslashes import with_escapes
from shardforge.sql.session.commands.explain import is_generic_explain
from shardforge.sql.session.commands.prepared_sql import fetches_binary
from shardforge.sql.session.outcome import Outcome
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.repetition import repeated
from shardforge.sql.session.replication import commands as replication
from shardforge.sql.session.scripts import statements
from shardforge.sql.types.encodings import UTF8
from shardforge.txn.newest import Fetch

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection
    from shardforge.server.pgwire.greeting import Greeting

T = TypeVar("T")

QUERY, PARSE, BIND, DESCRIBE, EXECUTE, CLOSE, SYNC, FLUSH, TERMINATE = b"QPBDECSHX"
FUNCTION_CALL: Final = ord("F")
UNNAMED_PORTAL: Final = b"P\0"
"""The most common body of Describe."""
WHOLE_PORTAL: Final = b"\0\0\0\0\0"
"""The most common body of Execute: all rows of the unnamed portal."""

UNDER_WAY: Final = -1
"""In place of the position in the output at which a statement's answers end."""

SLICE_NS: Final = 2_000_000
"""The time slice in which one client's messages are answered before the flow yields."""
SLICE_MESSAGES: Final = 8
"""How often it is looked at the clock."""


class Conversation:
    """One session over one connection."""

    def __init__(self, connection: Connection, greeting: Greeting) -> None:
        self._connection = connection
        self._log = connection.sessions.log
        self.session = greeting.session
        self._replicates = greeting.replication
        self.output = Output(Shapes(self.session.settings), connection.sessions.telemetry, self.session.notices)
        assert connection.transport is not None, "connected"
        self.output.attach(connection.transport)
        self._parameters = ParameterDecoder(self.session.settings)
        self._extended = Extended(self.session, self.output, self._parameters)
        self._delivery = Delivery(self.session, self.output, self._log, connection.drop)
        self._skipping = False
        self.running = False
        self.pauses = False
        """Whether the flow has yielded between two messages that the client has sent together."""
        self.cancelled: QueryError | None = None
        """The error that has cancelled the session during that pause: the next statement before Sync fails with it."""
        self.ending = False
        self._timeout: asyncio.TimerHandle | None = None
        self._timer = StatementTimer(connection.loop, connection.interrupt)
        self._kind = "other"
        self._listening = False
        self._now_ns = connection.sessions.clock.monotonic_ns
        self._slice_ends = 0
        """When the flow's time slice ends; 0: it has just waited."""
        self._begun: Begun | None = None
        """The first message of those that `try_answer` has left, if it is half done."""
        self.fetch: Fetch | None = None
        """The row for which that message waits instead. The flow stays parked meanwhile."""
        self._fetch_began = 0.0
        self._statements = 0
        """How many have begun since ReadyForQuery, and one more if that was inside a block."""
        self._asked = b""
        """The body of the last Query or Execute."""
        self._answers_from = self._answers_end = 0
        """The positions in the output between which its answers stand."""
        self._immediate: dict[int, Callable[[bytes], bool]] = {
            PARSE: self._parse,
            BIND: self._bind,
            DESCRIBE: self._describe,
            EXECUTE: self._try_execute,
            SYNC: self._try_sync,
            FLUSH: self._flush,
        }
        """The handlers that answer at once. Each returns False, having done nothing, where it would wait."""

    # ------------------------------------------------------------ the loop

    async def run(self) -> None:
        """Serve until the client leaves."""
        output = self.output
        self._greet()
        next_message = self._connection.next_message
        while True:
            self._listening = True
            kind, body = await next_message()
            self._listening = False
            self.pauses = True
            if not output.writable:
                await output.drained()
            elif self._now_ns() > self._slice_ends:
                if self._slice_ends:
                    await yielding.yield_now(queued=len(self._connection.coming) > SLICE_MESSAGES)
                self._slice_ends = self._now_ns() + SLICE_NS
            self.pauses = False
            if kind == SYNC:
                self.cancelled = None
            if self._skipping and kind not in (SYNC, TERMINATE):
                continue
            if kind == TERMINATE:
                output.send_due()
                return
            # A Sync behind a statement that waited has nothing to wait for as a rule; one that is half done has.
            begun = self._begun is not None
            if begun or kind != SYNC or self._skipping or not self._try_sync(body):
                await self._answer(kind, body)
            if self._connection.terminated is not None:
                raise self._connection.terminated
            if self._connection.lost:
                return
            if self.ending and self.at_rest:
                raise shutdown_error()

    def _greet(self) -> None:
        """Tell the client that it is in, and what it has to know."""
        session, output = self.session, self.output
        output.add(backend.AUTHENTICATION_OK)
        report_all(output, session.settings, self._connection.transport)
        output.add(backend.backend_key_data(session.process_id, session.secret))
        output.ready("I")

    def try_answer(self, messages: Sequence[frontend.Message]) -> int:
        """Answer as many of the first messages as need no waiting, without a step of the flow; how many.

        The flow goes on with one that has to wait, that takes long, or that has failed.
        """
        return yielding.tried(self._answer_first, messages)

    def _answer_first(self, messages: Sequence[frontend.Message]) -> int:
        if not self._listening or self._skipping:
            return 0
        immediate, settings = self._immediate, self.session.settings
        count = 0
        many = len(messages) > SLICE_MESSAGES
        self._slice_ends = self._now_ns() + SLICE_NS if many else 0
        try:
            for count, (kind, sent) in enumerate(messages):
                body = sent if settings.client_encoding == UTF8 else from_client(kind, sent, settings.client_encoding)
                if many and count % SLICE_MESSAGES == 0 and not self._may_go_on():
                    return count
                if len(body) > LARGE_BYTES:
                    return count  # it takes long in any case
                handler = immediate.get(kind)
                if handler is not None and handler(body):
                    continue
                if kind == TERMINATE or self.ending or (kind == EXECUTE and self._begin_fetch()):
                    return count
                begun = yielding.begun(Begun, self._carry_out(kind, body))
                if not begun.ended:
                    self._begun = begun
                    return count
        except Exception as error:  # noqa: BLE001
            fast_paths.failures.note(error)
            return count  # of a handler: nothing was done, and it fails again, or takes long
        return len(messages)

    def _begin_fetch(self) -> bool:
        self.fetch = self.session.fetch()
        if self.fetch is None:
            return False
        self._fetch_began = perf_counter()
        self._start_timer()
        self.output.send_due()
        return True

    def end_fetch(self, body: bytes) -> bool:
        """Answer the Execute whose fetch has ended. False: nothing was done, and it takes the flow."""
        fetch, self.fetch = self.fetch, None
        assert fetch is not None, "it was begun"
        self._timer.stop(goes_on=True)
        try:
            wanted = self.cancelled is None and not self.ending and not self._connection.cancelled
            return fetch.show() and wanted and yielding.tried(self._execute_since, body, self._fetch_began)
        except Exception as error:  # noqa: BLE001
            fast_paths.failures.note(error)
            return False  # it fails again, or takes long
        finally:
            fetch.hide()

    def _may_go_on(self) -> bool:
        return self.output.writable and self._now_ns() <= self._slice_ends

    def idle(self) -> None:
        """Nothing more to read now: write, and start the idle clocks; a COPY that waits for rows is not idle."""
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
            self._timeout = self._connection.loop.call_later(milliseconds / 1000, self._idle_too_long)

    def waits(self) -> None:
        """The running statement waits: send the client what has been answered so far, and its notices."""
        if self.session.notices:  # before anybody can see that it waits
            self.output.speak()
        self.output.send_due()
        self._slice_ends = 0

    def _idle_too_long(self) -> None:
        if self.session.in_block:
            self._connection.terminate(
                TransactionError("terminating connection due to idle-in-transaction timeout", "25P03")
            )
        else:
            self._connection.terminate(QueryError("terminating connection due to idle-session timeout", "57P05"))

    @property
    def at_rest(self) -> bool:
        """Whether nothing of the client's is lost if the session ends between two messages."""
        session = self.session
        return not session.in_block and session.settled and not self._skipping and not self._extended.portals

    async def _answer(self, kind: int, body: bytes) -> None:
        begun, self._begun = self._begun, None
        if kind == SYNC:
            self._skipping = False
        await self._settled(kind, begun or self._answer_whole(kind, body))

    async def _settled(self, kind: int, work: Awaitable[None]) -> bool:
        """Whether the work for a message succeeds. If not, the client is told why."""
        failure: DatabaseError | None = None
        try:
            await self._guarded(kind, work)
        except DatabaseError as error:
            failure = error
        if failure is None:
            return True
        if self._connection.lost:
            raise Closed  # it failed because the client has gone, or there is nobody to tell
        terminated = self._connection.terminated
        if terminated is not None and terminated is self._connection.cancel_reason and failure.sqlstate == "57P01":
            raise terminated  # the client is told once, as FATAL
        await self._failed(failure)
        if isinstance(failure, OutOfStepError):
            raise NetworkError("terminating connection because protocol synchronization was lost", "08P01") from failure
        if kind in (QUERY, SYNC, FUNCTION_CALL):
            self._ready()
        else:
            self._skipping = True
        return False

    async def _answer_whole(self, kind: int, body: bytes) -> None:
        if self.cancelled is not None and kind in (EXECUTE, QUERY):
            reason, self.cancelled = self.cancelled, None
            raise reason
        encoding = self.session.settings.client_encoding
        if encoding != UTF8:
            body = from_client(kind, body, encoding)
        handler = self._immediate.get(kind)
        done = False
        if handler is not None:
            declined = len(body) > LARGE_BYTES
            if not declined:
                try:
                    done = yielding.tried(handler, body)
                except yielding.DeclinedError:
                    declined = True
            if declined:
                done = await yielding.run_preemptible(handler, body)
        if not done:
            await self._carry_out(kind, body)

    async def _carry_out(self, kind: int, body: bytes) -> None:
        """Answer a message that may have to wait."""
        if kind == EXECUTE:
            self._begin_answers(body, self.output.position())
            name, rows_max = frontend.read_execute(body)
            if self._extended.is_brief(name):
                await self._execute(name, rows_max)
            else:
                await yielding.preemptible(self._execute(name, rows_max))
            self._answers_end = self.output.position()
        elif kind == QUERY:
            self._begin_answers(body, self.output.position())
            large = len(body) > LARGE_BYTES
            text = await yielding.run_preemptible(frontend.read_query, body) if large else frontend.read_query(body)
            await self._simple_query(text)
            self._ready()
        elif kind == SYNC:
            await self.session.finish_implicit()
            await self._extended.end_transaction()
            self._ready()
        elif kind == CLOSE:
            await self._extended.close(*frontend.read_target(body))
        elif kind == BIND:
            await yielding.preemptible(self._extended.bind(body))
        elif kind == FUNCTION_CALL:
            for piece in await yielding.preemptible(answer_call(self.session, self._parameters, body)):
                self.output.add(piece)
            self._ready()
        elif kind not in (COPY_DATA, COPY_DONE, COPY_FAIL):  # the rest of a COPY that has failed
            raise NetworkError(f"invalid frontend message type {kind}", "08P01")

    async def _guarded(self, kind: int, statement: Awaitable[None]) -> None:
        """Run with the statement timeout; a cancellation becomes the error that explains it."""
        connection = self._connection
        self._start_timer()
        self.running = True
        try:
            failure: DatabaseError | None = None
            try:
                await statement
            except DatabaseError as refusal:
                failure = refusal
            if failure is not None:
                await repeated(self.session, failure, partial(self._take_back, kind), self._again(kind))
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
        except (DatabaseError, Closed):  # the last: the client has gone, amid a COPY
            raise
        except Exception as error:
            raise internal_error(error) from error
        finally:
            self.running = False
            self._timer.stop(goes_on=kind in (PARSE, BIND, DESCRIBE))
            connection.settle()

    def _begin_answers(self, body: bytes, position: int) -> None:
        """A Query or an Execute is being answered, from a position in the output on."""
        self._statements += 1
        self._asked, self._answers_from, self._answers_end = body, position, UNDER_WAY

    def _take_back(self, kind: int) -> bool:
        """Withdraw the answers to a statement that was alone, when it or the Sync behind it has failed."""
        if self._statements != 1 or kind not in (QUERY, EXECUTE, SYNC) or len(self._extended.portals) > 1:
            return False
        if self._answers_end != UNDER_WAY and (kind != SYNC or self._answers_end != self.output.position()):
            return False  # another message came after it
        return self.output.take_back_since(self._answers_from)

    def _again(self, kind: int) -> Callable[[], Awaitable[None]]:
        """The work of answering the last statement once more, and the Sync if that has failed."""
        body, portals = self._asked, [] if kind == QUERY else list(self._extended.portals.items())

        async def again() -> None:
            self._statements = 0
            for name, portal in portals:
                await self._extended.bind_again(name, portal)
            await self._carry_out(QUERY if kind == QUERY else EXECUTE, body)
            if kind == SYNC:
                await self._carry_out(SYNC, b"")

        return again

    def _start_timer(self) -> None:
        """The statement's clock takes the place of the idle one."""
        self._timer.start(self.session.settings.statement_timeout_ms)
        if self._timeout is not None:
            self._timeout.cancel()
            self._timeout = None

    async def _failed(self, error: DatabaseError) -> None:
        session = self.session
        await session.fail()
        await self._extended.end_transaction()
        self._log.failed(session, self._kind, error)
        self.output.send_notices()
        self.output.add_text(backend.error_response(error))
        self.output.mark_due()

    def _ready(self) -> None:
        session, self._timer.spent = self.session, 0.0
        if session.notices:
            self.output.send_notices()
        if session.settings.changed:
            report_changes(self.output, session.settings, self._connection.transport)
        if session.channels.inbox and session.status == "I":
            self._delivery.send()
        session.state = "idle" if session.status == "I" else "idle in transaction"
        self._statements = 0 if session.status == "I" else 1
        self.output.ready(session.status)

    def pause_writing(self) -> None:
        """The client is slow to read."""
        self.output.pause()

    def resume_writing(self) -> None:
        """The client has read: go on with a result, and with notifications."""
        self.output.resume()
        self._delivery.deliver()

    # ------------------------------------------------------------ simple query

    async def _simple_query(self, text: str) -> None:
        session = self.session
        if session.settings.backslashes_escape:
            text = with_escapes(text)
        self._kind = "other"
        await self._extended.drop("")
        session.prepared.pop("", None)
        self._extended.empty.discard("")
        session.begin_statement(text)
        if self._replicates and replication.is_command(text):
            await self._replication_command(text)
            return
        known = self._known(text)
        if known is None or not self._try_run(known):
            await yielding.preemptible(self._script(text, known))
        await self.session.finish_implicit()

    async def _replication_command(self, text: str) -> None:
        found = await yielding.preemptible(replication.run(self.session, text))
        if isinstance(found, Outcome):
            self._answer_with(found)
        else:
            self._timer.stop()  # a stream is no statement
            await stream(self._connection, self.output, found)

    def _known(self, text: str) -> Prepared | None:
        """The statement from the plan cache; None also when its literals take long to read."""
        try:
            return yielding.tried(self.session.cached, text)
        except yielding.DeclinedError:
            return None

    def _try_run(self, prepared: Prepared) -> bool:
        """Run a statement that need not wait and takes no time; False when nothing was done."""
        if prepared.parameter_types:
            return False
        begun = perf_counter()
        self._kind = prepared.kind
        try:
            if not yielding.tried(self._answer_query, prepared):
                return False
        except yielding.DeclinedError:
            return False
        self._log.done(self.session, prepared, perf_counter() - begun, self.output.tag)
        return True

    def _answer_query(self, prepared: Prepared) -> bool:
        outcome = self.session.try_run(prepared, ())
        if outcome is None:
            return False
        if prepared.kind != "select":
            return yielding.begun(self._answer_with, outcome)  # a change must not run again
        return self._answer_with(outcome)

    def _answer_with(self, outcome: Outcome) -> bool:
        output = self.output
        if outcome.columns is not None:
            output.add_rows(outcome.packed_rows or (), output.shape(outcome.columns, ()), described=True)
        output.complete(outcome.tag)
        return True

    async def _script(self, text: str, known: Prepared | None) -> None:
        """Run the statements of a text."""
        session, output = self.session, self.output
        empty = True
        async for prepared in statements(session, text, known):
            if not empty:
                self._statements += 1
            empty = False
            if self._connection.cancelled:
                raise asyncio.CancelledError  # it came amid a commit, which ended first
            begun = perf_counter()
            self._kind = prepared.kind
            if prepared.parameter_types and not is_generic_explain(prepared):
                raise QueryError("there is no parameter $1", "42P02")
            outcome = await run_undescribed(session.run, prepared, ())
            if outcome.copy_in is not None or outcome.copy_out is not None:
                await self._copy(outcome)
            else:
                formats = (1,) if fetches_binary(session, prepared) else ()
                if outcome.columns is not None:
                    output.row_description(outcome.columns, formats)
                await output.send_outcome(outcome, outcome.columns, formats)
            self._log.done(session, prepared, perf_counter() - begun, self.output.tag)
            if self.running:  # else nothing has waited yet, and `_guarded` is still to come
                self._timer.stop()
                self._timer.start(session.settings.statement_timeout_ms)
        if empty:
            output.add(backend.EMPTY_QUERY)

    # ------------------------------------------------------------ extended query

    def _parse(self, body: bytes) -> bool:
        message = frontend.read_parse(body)
        self._kind = "parse"
        self.session.begin_statement(message.query)
        self._extended.parse(message)
        return True

    def _bind(self, body: bytes) -> bool:
        return self._extended.try_bind(body)

    def _describe(self, body: bytes) -> bool:
        if body == UNNAMED_PORTAL:
            self._extended.describe_portal("")
        else:
            self._extended.describe(*frontend.read_target(body))
        return True

    def _flush(self, _: bytes) -> bool:
        self.output.mark_due()
        return True

    def _try_execute(self, body: bytes) -> bool:
        return self._execute_since(body, perf_counter())

    def _execute_since(self, body: bytes, begun: float) -> bool:
        name, rows_max = ("", 0) if body == WHOLE_PORTAL else frontend.read_execute(body)
        portal = self._extended.portals.get(name)
        if portal is None or portal.prepared is None:
            return False
        session, prepared = self.session, portal.prepared
        self._kind = prepared.kind
        session.begin_statement(prepared.text)
        position = self.output.position()
        if not self._extended.try_execute(portal, rows_max):
            return False
        self._begin_answers(body, position)
        self._answers_end = self.output.position()
        self._timer.spent = 0.0
        self._log.done(session, prepared, perf_counter() - begun, self.output.tag)
        return True

    def _try_sync(self, _: bytes) -> bool:
        if not self._extended.settled():
            return False
        self._ready()
        return True

    async def _execute(self, name: str, rows_max: int) -> None:
        session = self.session
        portal = self._extended.portals.get(name)
        prepared = portal.prepared if portal is not None else None
        begun = perf_counter()
        if prepared is not None:
            self._kind = prepared.kind
            session.begin_statement(prepared.text)
        outcome = await self._extended.execute(name, rows_max)
        if outcome is not None:
            await self._copy(outcome)
        if prepared is not None:
            self._log.done(session, prepared, perf_counter() - begun, self.output.tag)

    async def _copy(self, outcome: Outcome) -> None:
        if outcome.copy_in is not None:
            await take_copy(self._connection, self.output, outcome.copy_in)
        elif outcome.copy_out is not None:
            await send_copy(self.output, outcome.copy_out)

    async def close(self) -> None:
        """The connection ends: nothing of the session stays."""
        if self._timeout is not None:
            self._timeout.cancel()
        await followed_by(self.session.close(), self._extended.end_transaction)
