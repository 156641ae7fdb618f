"""Implements the simple query protocol: the statements of a Query message, and their implicit commit.

`try_answer` is the fast path. It runs a query that is in the plan cache as far as possible without a coroutine. If the
statement or its commit waits for a single shard call, it is *parked*, and `try_continue` continues after the call. In
all other cases the connection's coroutine (its *flow*) calls `finish`, which continues from the stage that was reached.

Source: PostgreSQL 15, chapter 55.2.2.
"""

from __future__ import annotations

import asyncio
import enum
from functools import partial
from typing import TYPE_CHECKING

from shardforge.errors import QueryError
from shardforge.scheduler import fast_paths, yielding
from shardforge.server.formats import LARGE_BYTES
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.extended import Extended
from shardforge.server.pgwire.streaming import stream
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.parse.backslashes import with_escapes
from shardforge.sql.parse.constants import is_empty
from shardforge.sql.replication import commands as replication
from shardforge.sql.session.commands.explain import is_generic_explain
from shardforge.sql.session.commands.prepared_sql import fetches_binary
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.scripts import statements
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.results.parked import Parked
from shardforge.unpatched import perf_counter

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection
    from shardforge.server.pgwire.conversation import Conversation


class _Stage(enum.Enum):
    """The next stage in the handling of a Query."""

    BEGINNING = 0
    STATEMENTS = 1
    COMMIT = 2


class Simple:
    """Handles the Query messages of one connection."""

    def __init__(
        self, connection: Connection, conversation: Conversation, extended: Extended, *, replicates: bool
    ) -> None:
        self._connection = connection
        self._conversation = conversation
        self._extended = extended
        self._session = extended.session
        self._output = extended.output
        self._replicates = replicates
        self._stage = _Stage.BEGINNING
        self._cached: Prepared | None = None
        """The query's statement, if it is in the plan cache."""
        self._unsent: Outcome | None = None
        """The statement's outcome, if its rows could not be sent at once.

        It is saved because a write must not rerun.
        """

    @property
    def is_begun(self) -> bool:
        """Whether the fast path has started a Query and left it unfinished."""
        return self._stage is not _Stage.BEGINNING

    def try_answer(self, body: bytes) -> bool:
        """Try to answer a Query without waiting. If this returns False, it may be half done, and may be parked."""
        if len(body) > LARGE_BYTES or self._replicates or not self._extended.try_drop_unnamed():
            return False
        text = self._begin(frontend.read_query(body))
        self._conversation.begin_answers(body, self._output.position())
        self._stage = _Stage.STATEMENTS
        try:
            return self._try_run(text)
        except Exception as error:  # noqa: BLE001
            fast_paths.failures.note(error)
            return False  # the flow reruns the statement, preemptibly, and reports any error

    def _begin(self, text: str) -> str:
        session = self._session
        if session.settings.backslashes_escape:
            text = with_escapes(text)
        self._conversation.kind = "other"
        session.prepared.pop("", None)
        self._extended.empty.discard("")
        session.begin_statement(text)
        return text

    def _try_run(self, text: str) -> bool:
        cached = self._cached = self._session.cached(text)
        if cached is None:
            return is_empty(text) and self._try_answer_empty()
        conversation = self._conversation
        conversation.kind, conversation.began = cached.kind, perf_counter()
        if cached.parameter_types:
            return False
        outcome = conversation.unless_parked(self._session.try_run(cached, (), is_last=True))
        return outcome is not None and self.try_continue(outcome)

    def _try_answer_empty(self) -> bool:
        """Answer an empty query. Connection pools send one as a health check on every checkout."""
        self._output.add(backend.EMPTY_QUERY)
        self._stage = _Stage.COMMIT
        return self._try_end()

    def try_continue(self, outcome: Outcome) -> bool:
        """Continue `try_answer` once the statement or its commit has an outcome."""
        if self._cached is not None:
            self._unsent = outcome
            self._answer_with(outcome)
            cached, self._cached, self._unsent, self._stage = self._cached, None, None, _Stage.COMMIT
            self._conversation.log_done(cached)
        return self._try_end()

    def _try_end(self) -> bool:
        if not self._session.try_finish_implicit():
            self._conversation.parked = self._session.park_commit()
            return False
        self._conversation.ready()
        self._stage = _Stage.BEGINNING
        return True

    def _answer_with(self, outcome: Outcome) -> None:
        output = self._output
        if outcome.columns is not None:
            output.add_rows(outcome.packed_rows or (), output.shape(outcome.columns, ()), described=True)
        output.complete(outcome.tag)

    async def finish(self, body: bytes, parked: Parked | None) -> None:
        """Do the part of a Query that `try_answer` has not done, which may be all of it."""
        stage, cached, outcome, text = self._stage, self._cached, self._unsent, self._session.query
        self._stage, self._cached, self._unsent = _Stage.BEGINNING, None, None
        if stage is _Stage.BEGINNING:
            self._conversation.begin_answers(body, self._output.position())
            await self._extended.drop("")
            text = self._begin(await yielding.run_preemptible(frontend.read_query, body))
        if parked is not None:
            outcome = await parked.wait()
        if self._replicates and replication.is_command(text):
            await self._replication_command(text)
            return
        if cached is not None and outcome is not None and self._session.has_lasting_effects:
            self._answer_with(outcome)  # it is committed, so it must finish without a cancellable wait
            self._conversation.log_done(cached)
        elif cached is not None and outcome is not None:
            await yielding.preemptible(self._send(cached, outcome))
        elif cached is not None:
            await yielding.preemptible(self._statement(cached, declined=parked is None))
        elif stage is not _Stage.COMMIT:
            await yielding.preemptible(self._run_script(text))
        if not self._session.try_finish_implicit():
            await self._session.finish_implicit()

    async def _replication_command(self, text: str) -> None:
        found = await yielding.preemptible(replication.run(self._session, text))
        if isinstance(found, Outcome):
            self._answer_with(found)
        else:
            self._conversation.timer.stop()  # the statement timeout does not apply to a stream
            await stream(self._connection, self._output, found)

    async def _run_script(self, text: str) -> None:
        """Run the statements of a text that `try_answer` has not found in the plan cache."""
        conversation = self._conversation
        empty = True
        async for prepared in statements(self._session, text):
            if not empty:
                conversation.statements += 1
            empty = False
            conversation.kind, conversation.began = prepared.kind, perf_counter()
            await self._statement(prepared, declined=False)
        if empty:
            self._output.add(backend.EMPTY_QUERY)

    async def _statement(self, prepared: Prepared, *, declined: bool) -> None:
        """Run one statement, and send its outcome. `declined` means that its fast path has just been tried."""
        if self._connection.cancelled:
            raise asyncio.CancelledError  # the cancel arrived during a commit, which finished first
        if prepared.parameter_types and not is_generic_explain(prepared):
            raise QueryError("there is no parameter $1", "42P02")
        run = partial(self._session.run, declined=declined)
        await self._send(prepared, await run_undescribed(run, prepared, ()))

    async def _send(self, prepared: Prepared, outcome: Outcome) -> None:
        session, conversation = self._session, self._conversation
        if outcome.copy_in is not None or outcome.copy_out is not None:
            await conversation.copy(outcome)
        else:
            formats = (1,) if fetches_binary(session, prepared) else ()
            for result in outcome.earlier:  # as in PostgreSQL, no CommandComplete comes between them
                self._output.row_description(result.columns or (), formats)
                await self._output.send_rows(result, result.columns or (), formats)
            if outcome.columns is not None:
                self._output.row_description(outcome.columns, formats)
            await self._output.send_outcome(outcome, outcome.columns, formats)
        conversation.log_done(prepared)
        if conversation.running:  # else nothing has waited yet, and the timer has not been started
            conversation.timer.stop()
            conversation.timer.start(session.settings.statement_timeout_ms)
