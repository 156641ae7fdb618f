"""The talk with a client whose session the leader holds: statements run here where they can, all others there.

What a client sends is answered here until something has to run at the leader. From there on all messages are passed on,
and the leader's answers come back as they are, until it has said that it is ready for the next query. A statement or a
portal that only this node knows is made known to the leader before it is used there.

A conversation has one leader. When that is lost, the next conversation begins with a replay (`journal`).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler import yielding
from shardforge.server.formats import LARGE_BYTES, decoded
from shardforge.server.pgwire import backend, frontend, replay
from shardforge.server.pgwire.conversation import (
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
    Conversation,
)
from shardforge.server.pgwire.greeting import Closed, SavedSession
from shardforge.server.pgwire.journal import Journal
from shardforge.server.pgwire.remote_statements import RemoteStatements
from shardforge.server.pgwire.replay import Granted
from shardforge.sql.remote.messages import News, Permit
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.remote.transaction import LeaderLostError, LeaderNeededError, ended, lost_transaction
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.types.encodings import UTF8
from shardforge.txn.read_index import ReadIndex

if TYPE_CHECKING:
    from shardforge.server.pgwire.attachment import Attachment
    from shardforge.server.pgwire.connection import Connection
    from shardforge.server.pgwire.greeting import Greeting

AHEAD_BYTES_MAX: Final = 1 << 16
"""A message that is larger is not looked into before it is answered."""
TEXT_BYTES_MAX: Final = 1 << 15
"""A longer statement is read by the leader alone. Most have many rows of VALUES, which would run there anyway."""
PASSED_AT_ONCE: Final = 1000
"""Messages: some two milliseconds."""
_ENDING: Final = (SYNC, QUERY, FUNCTION_CALL)
_NO_MESSAGE: Final = (SYNC, b"")
_COMMITS: Final = re.compile(rb"\s*(commit|end)\s*;?\s*\0", re.IGNORECASE)
_ROLLS_BACK: Final = re.compile(rb"\s*(rollback|abort)\s*;?\s*\0", re.IGNORECASE)


class RemoteConversation(Conversation):
    """One session over two connections: the client's, and the one to the leader."""

    def __init__(self, connection: Connection, greeting: Greeting, attachment: Attachment) -> None:
        super().__init__(connection, greeting)
        self._attachment = attachment
        self._upstream = attachment.upstream
        session = greeting.session
        assert isinstance(session, RemoteSession), "the leader holds it"
        self._remote: RemoteSession = session
        self._passing = False
        """Whether the leader answers the client's messages now."""
        saved = greeting.saved
        self._journal = self.output.journal = Journal({}) if saved is None else saved.journal
        self._statements = RemoteStatements(self._upstream, session.prepared, self._journal.statements)
        self._batch: Sequence[frontend.Message] = ()
        """The messages that are being answered at once."""
        self._journaled = 0
        """How many of them the journal has."""
        self._message: frontend.Message = _NO_MESSAGE
        """The one that the flow answers, or with which it has handed over to the leader."""
        self._granted: Granted | None = None
        self._bound: bytes | None = None
        """The Bind message of the unnamed portal, if it was bound here and has not run."""
        self._portal_here = False
        """Whether the unnamed portal is this node's."""
        self._immediate[QUERY] = self._query_now
        self._lost_before = saved is not None and saved.lost
        """Whether the client's transaction is lost, and it does not know it."""
        self._skipping = saved is not None and saved.skipping
        self._upstream.hearer = self

    # ---- what the leader says: see `Hearer` ------------------------------------------------------

    def relay(self, data: bytes) -> None:
        """Answers for the client."""
        if self._passing:
            self.output.add(data)
        else:
            self._connection.write(data)  # nobody has asked for it, so no replay would bring it

    def heard(self) -> None:
        """Write the answers. Those before a commit leave with its ReadyForQuery."""
        if self._passing and (self._granted is None or self._granted.rest is None):
            self._write_answers()

    def _write_answers(self) -> None:
        self.output.flush()
        if self._journal.diverged:
            self._upstream.close()

    def take_news(self, news: News) -> None:
        """Something has changed of the session."""
        self._remote.take(news)

    def prepared_there(self, name: bytes, body: bytes | None) -> None:
        """The leader has carried out the client's Parse; None: its Close."""
        self._journal.prepared(name, body)

    def forgotten_there(self, name: bytes) -> None:
        """The statement of that name is deallocated; without a name, all are."""
        for one in [name] if name else list(self._journal.statements):
            self._statements.forget(one)
            self._journal.prepared(one, None)

    def failed_there(self, sqlstate: str) -> None:
        """An error is about to be relayed."""
        self._write_answers()
        self._journal.error(sqlstate)
        self._statements.failed()
        if self._upstream.said_why:
            self.output.journal = None  # the client hears why its session ends, also amid a replay

    def ready_there(self, status: str) -> None:
        """ReadyForQuery has been relayed."""
        journal, granted = self._journal, self._granted
        self._granted, self._message = None, _NO_MESSAGE
        self._write_answers()
        if granted is not None and status != "I":
            journal.spoil()  # a part of it is committed
        self._told_ready(status)
        if not journal.answered:
            return
        if journal.replaying:
            journal.spoil()  # the replay has ended with fewer answers
            self._upstream.close()
            return
        self._passing = False
        self._statements.answered()
        self._remote.returned(status)
        if self.ending:
            self._connection.shut_down()

    def _told_ready(self, status: str) -> None:
        self._journal.ready(status, self.output.queued)
        if status == "I":
            self._remote.forget_replay()

    def ignored_there(self) -> None:
        """A Sync or a Query gets no ReadyForQuery."""
        self._journal.ignored()

    def may_commit(self, permit: Permit) -> bool:
        """Whether the leader gets the permit that it asks for."""
        journal = self._journal
        if journal.replaying:
            self._write_answers()
        if journal.replaying:
            journal.spoil()
            self._upstream.close()
            return False
        rest = b"" if permit.ends_batch else None
        if self._message[0] == QUERY and self._says(_COMMITS, *self._message):
            rest = backend.command_complete("COMMIT")
        self._granted = Granted(permit.number, self.session.instance.clock.monotonic_ns(), self._granted is None, rest)
        return True

    def leader_gone(self) -> None:
        """The session goes on at the next leader, unless it was tied to this one."""
        connection = self._connection
        if connection.lost or connection.transport is None:
            return
        if self._upstream.said_why:
            connection.transport.close()
        elif self._remote.tied:
            connection.terminate(ended())
        else:
            connection.lose_leader()

    async def leave(self) -> SavedSession:
        """End the session; what the next one has to know. Raises DatabaseError when there can be none."""
        journal, upstream, session = self._journal, self._upstream, self._remote
        upstream.hearer = None
        upstream.close()
        if session.tied:
            raise ended()
        if upstream.amid_message and not journal.replaying:
            raise Closed
        status = journal.status if self._passing else session.status
        known = await replay.settle(session, journal, self.output, self._granted)
        claim = replay.claimed(session, journal)
        if self._lost_before or not (upstream.replays or journal.empty):
            known = not self._passing
            journal.spoil()
        debt = journal.owed(status if self._granted is None else "I")
        saved = await replay.replayed(session, journal, debt)
        if saved is None:
            if journal.changes_restorable:
                raise ended()  # some of that change would outlast a transaction that has failed
            self.output.journal = None
            for kind, body in reversed(list(journal.messages)[debt.messages :]):
                self._connection.put_back(kind, body)  # they came during the replay
            saved = replay.given_up(session, self.output, debt, known=known)
        await self.close()
        return replace(saved, claim=claim)

    @property
    def at_rest(self) -> bool:
        """Whether nothing of the client's is lost if the connection ends between two messages."""
        return not self._passing and super().at_rest

    def cancel_at_other_node(self) -> None:
        """Cancel what the leader does for the client."""
        if self._passing:
            self._attachment.cancel()

    def hold_back(self, full: bool) -> None:
        """The leader is slow to read: take no more from the client meanwhile."""
        transport = self._connection.transport
        if transport is not None and not transport.is_closing():
            if full:
                transport.pause_reading()
            else:
                transport.resume_reading()

    def pause_writing(self) -> None:
        """The client is slow to read: take no more from the leader meanwhile."""
        super().pause_writing()
        if self._upstream.transport is not None:
            self._upstream.transport.pause_reading()

    def resume_writing(self) -> None:
        """The client has read."""
        super().resume_writing()
        if self._upstream.transport is not None:
            self._upstream.transport.resume_reading()

    # ---- what the client says --------------------------------------------------------------------

    def greet(self) -> None:
        """The leader has greeted the client. A transaction that an earlier leader held is replayed now."""
        self.session.settings.changed.clear()
        if self._upstream.lost:
            self.leader_gone()
        self._passing = not self._journal.empty
        for kind, body in self._journal.messages:
            self._pass(kind, body)
        if self._passing and self._journal.midway:
            self._upstream.pass_on(FLUSH, b"")  # the client may have some of the answers

    def answer_now(self, messages: Sequence[frontend.Message]) -> int:
        """As for any session; while the leader answers, all are passed on."""
        self.wants_index = False
        if self._lost_before or self._connection.leader_lost:
            return 0
        if not self._passing:
            self._batch, self._journaled = messages, 0
            answered = super().answer_now(messages)
            for place in range(self._journaled, answered):
                self._journal.sent(messages[place])
            self._batch = ()
            return answered
        for count, (kind, body) in enumerate(messages):
            if kind == TERMINATE or count == PASSED_AT_ONCE:
                return count
            self._journal.sent((kind, body))
            self._pass(kind, body)
        return len(messages)

    def _taken(self, kind: int, body: bytes) -> None:
        self._message = _NO_MESSAGE if self._passing else (kind, body)
        self._journal.sent((kind, body))

    def _says(self, statement: re.Pattern[bytes], kind: int, body: bytes) -> bool:
        """Whether a message asks for nothing but this statement."""
        if kind == BIND:
            kind, body = PARSE, self._journal.statements.get(_statement_of(body), b"\0")
        start = body.find(b"\0") + 1 if kind == PARSE else 0
        return kind in (PARSE, QUERY) and statement.match(body, start) is not None

    def _ready(self) -> None:
        while self._journaled < len(self._batch):  # the journal has yet to hear of what this answers
            message = self._batch[self._journaled]
            self._journaled += 1
            self._journal.sent(message)
            if message[0] in _ENDING:
                break
        super()._ready()
        self._told_ready(self.session.status)

    async def _failed(self, error: DatabaseError) -> None:
        if isinstance(error, LeaderLostError):
            raise error
        self._journal.error(error.sqlstate)
        if self.session.status == "T" and self._says(_COMMITS, *self._message):
            await self.session.rollback()  # a COMMIT ends its block, also where it has failed before it could run
        await super()._failed(error)

    def ask_index(self, told: Callable[[], None]) -> None:
        """Call `told`, later, when there is a read index."""
        self._remote.ask_index(partial(self._indexed, told))

    def _indexed(self, told: Callable[[], None], index: ReadIndex) -> None:
        self._remote.index = index
        told()
        self._remote.index = None

    def _sync_now(self, body: bytes) -> bool:
        if self._passing:
            self._pass(SYNC, body)
            return True
        return not self._lost_before and super()._sync_now(body)

    async def _answer(self, kind: int, body: bytes) -> None:
        if self._lost_before:
            self._lost_before = False
            if not self._says(_ROLLS_BACK, kind, body):
                await self._settled(kind, _raised(lost_transaction()))
                return
            await self.session.fail()
        if self._passing or await self._needs_leader(kind, body):
            self._pass(kind, body)

    async def _needs_leader(self, kind: int, body: bytes) -> bool:
        """Answer a message here; whether the leader has to, and is ready to."""
        needed = False
        try:
            await super()._answer(kind, body)
        except LeaderNeededError:
            needed = True  # what follows waits: not in here, or each such error would hold the one before it
        return needed and await self._settled(kind, self._hand_over(kind, body))

    async def _hand_over(self, kind: int, body: bytes) -> None:
        """Let the leader answer from this message on. Raises what it says of the transaction so far."""
        describes = await self._inform(kind, body)
        await self._upstream.settle()
        if self._upstream.lost:
            raise LeaderLostError(asked=False)
        self.output.flush()
        self._passing = True
        if describes:
            self._pass(DESCRIBE, UNNAMED_PORTAL)

    async def _inform(self, kind: int, body: bytes) -> bool:
        """Bring this node and the leader to know the same; whether the leader has to describe the portal again."""
        describes = False
        if self._remote.behind or self._remote.is_old:
            await self._remote.catch_up()
            bound = body if kind == BIND else self._bound
            if bound is not None:  # the client may have been told what it returns
                prepared = self.session.prepared.get(_statement_of(bound).decode())
                portal = self._extended.portals.get("") if kind == EXECUTE else None
                describes = portal is not None and self._extended.take_back_description(portal)
                if prepared is not None and not describes:
                    self.session.refreshed(prepared)
        await self._remote.hand_over()
        return describes

    def _pass(self, kind: int, body: bytes) -> None:
        """Pass a message on, behind what the leader has to know before it."""
        upstream, statements = self._upstream, self._statements
        if kind == PARSE:
            statements.parsed_there(_name(body), body)
        elif kind == BIND:
            self._bound, self._portal_here = None, False
            statements.make_known(_statement_of(body))
        elif kind == DESCRIBE and body[:1] == b"S":
            statements.make_known(_name(body[1:]))
        elif kind == CLOSE and body[:1] == b"S":
            statements.closed_there(_name(body[1:]))
        elif kind in (DESCRIBE, EXECUTE) and self._bound is not None:
            bound, self._bound, self._portal_here = self._bound, None, False
            statements.make_known(_statement_of(bound))
            upstream.pass_on(BIND, bound, hidden=True)
        elif kind == QUERY:
            statements.forget(b"")
            statements.before(body)
        upstream.pass_on(kind, body)

    # ---- what is answered here -------------------------------------------------------------------

    def _check_text(self) -> None:
        """Raise LeaderNeededError where only the leader reads texts, or answers at all."""
        settings = self.session.settings
        if settings.client_encoding != UTF8 or settings.backslashes_escape:
            raise LeaderNeededError
        if not self._remote.open or self.session.status == "E":
            raise LeaderNeededError

    def _parse(self, body: bytes) -> bool:
        self._check_text()
        name = _name(body)
        if (name and name in self._journal.statements) or len(body) > TEXT_BYTES_MAX:
            raise LeaderNeededError
        try:
            super()._parse(body)
        except DatabaseError:  # the name is taken, or the statement is one too many
            raise LeaderNeededError from None
        self._statements.here[name] = body
        self._journal.prepared(name, body)
        return True

    def _bind(self, body: bytes) -> bool:
        self._check_text()
        if not body or body[0]:
            raise LeaderNeededError  # a named portal may be read in portions, between other statements
        if len(body) > LARGE_BYTES:
            raise LeaderNeededError  # its values would only travel there in another form
        statement = body.split(b"\0", 2)[1]  # `find` takes several times as long
        known = statement.decode()
        if known not in self.session.prepared:
            self._prepare_too(known, self._statements.newest(statement))
        if not self._remote.takes(self._current(known)):
            raise LeaderNeededError
        try:
            done = super()._bind(body)
        except DatabaseError:
            raise LeaderNeededError from None
        self._bound, self._portal_here = body, True
        return done

    def _current(self, name: str) -> Prepared:
        """A statement that was prepared here, by the catalog of now.

        Raises LeaderNeededError for another one, and 0A000 when what it returns is no longer what the client was told.
        """
        prepared = self.session.prepared.get(name)
        if prepared is None or self._remote.is_old:
            raise LeaderNeededError
        return self.session.refreshed(prepared)

    def _prepare_too(self, name: str, body: bytes | None) -> None:
        """Prepare here what the leader has prepared, or what the client had before it had this leader."""
        if body is None or len(body) > TEXT_BYTES_MAX:
            return
        message = frontend.read_parse(body)
        prepared = self.session.prepare(message.query, message.parameter_types)
        if prepared is not None:
            self.session.prepared[name] = prepared
            self._statements.here[name.encode()] = body

    def _describe(self, body: bytes) -> bool:
        self._check_text()
        if body[:1] == b"S":
            self._current(body[1:-1].decode())
        elif body != b"P\0" or not self._portal_here:
            raise LeaderNeededError
        return super()._describe(body)

    def _execute_now(self, body: bytes) -> bool:
        if frontend.read_execute(body)[0] or not self._portal_here:
            raise LeaderNeededError
        if not super()._execute_now(body):
            self.wants_index = self._remote.wants_index
            return False
        self._bound = None
        return True

    def _query_now(self, body: bytes) -> bool:
        """Find out whether a simple query wants a read index. It is answered by `_simple_query`."""
        if self._remote.index is None and self._remote.open and not self._passing and len(body) <= TEXT_BYTES_MAX:
            known = self.session.cached(frontend.read_query(body))
            self.wants_index = known is not None and self._remote.reads_replicas(known)
        return False

    async def _carry_out(self, kind: int, body: bytes) -> None:
        if kind == FUNCTION_CALL or (kind == QUERY and len(body) > TEXT_BYTES_MAX):
            raise LeaderNeededError
        if kind == CLOSE and body != b"P\0":
            name = _name(body[1:])
            if body[:1] == b"P" or name in self._statements.there:
                raise LeaderNeededError
            self._statements.forget(name)
            self._journal.prepared(name, None)
        await super()._carry_out(kind, body)

    async def _execute(self, name: str, rows_max: int) -> None:
        self._remote.next_runs = self._next_runs if self._connection.coming else None
        begun = self.session.open_transaction is not None
        try:
            await super()._execute(name, rows_max)
        finally:
            self._remote.next_runs = None  # a simple query is one run
        self._bound = None
        # A COMMIT must not be replayed. One that is answered at once, amid a batch, has had nothing to commit.
        if begun and not self._batch and self.session.open_transaction is None and not self.session.in_block:
            self._journal.ended(self.output.queued)
            self._remote.forget_replay()

    def _next_runs(self, prepared: Prepared) -> Iterator[Sequence[Any]]:
        """The parameters with which the client runs the same statement again and again, before it does anything else.

        Raises what binding them raises.
        """
        for kind, body in self._connection.coming:
            if len(body) > AHEAD_BYTES_MAX:
                return
            if kind == BIND:
                frame, values = frontend.split_bind(body)
                template = self._extended.templates.get(frame)
                if template is None or template.prepared is not prepared or len(values) != len(template.decoders):
                    return
                yield decoded(values, template.decoders)
            elif kind not in (DESCRIBE, EXECUTE):
                return

    async def _simple_query(self, text: str) -> None:
        self._check_text()
        known = self.session.cached(text) or await yielding.run_preemptible(self._prepared, text)
        if known is None or known.parameter_types or not self._remote.takes(known):
            raise LeaderNeededError
        self._bound, self._portal_here = None, False
        self._statements.forget(b"")
        await super()._simple_query(text)

    def _prepared(self, text: str) -> Prepared | None:
        """A text's single statement, if it may run here."""
        prepared = self.session.prepare(text)
        return prepared if prepared is not None and self._remote.takes(prepared) else None

    async def close(self) -> None:
        """The connection ends: so does the leader's session."""
        await super().close()
        if self._remote.restorable.locks and not self._passing:
            self._upstream.pass_on(TERMINATE, b"")  # else the leader stores that they are lost before it frees them
        self._upstream.close()


async def _raised(error: DatabaseError) -> None:
    raise error


def _statement_of(bind: bytes) -> bytes:
    """The name of the statement that a Bind message names."""
    start = bind.find(b"\0") + 1
    return bind[start : bind.find(b"\0", start)]


def _name(body: bytes) -> bytes:
    """The first string of a message."""
    return body[: body.find(b"\0")]  # whoever reads a message without its end says so
