"""Implements the extended query protocol: prepared statements, portals, and the work between two Syncs.

The `try_` methods are the fast path: they never wait, and return False or None if the corresponding coroutine has to do
the work.

Named portals and the cursors of DECLARE are the same kind of object and share a namespace, so FETCH, MOVE, CLOSE,
Execute and Describe accept either. `Session.cursors` holds them, and closes them when their transaction ends.

Source: PostgreSQL 15, chapter 55.2.3; src/backend/tcop/postgres.c and pquery.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.rpc.refusals import decode_error
from shardforge.scheduler.yielding import run_to_end
from shardforge.server.formats import REMEMBERED_MAX, Decoder, ParameterDecoder, decoded
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.output import Output
from shardforge.server.pgwire.rows import Shape
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.execute.context import AS_FETCHED
from shardforge.sql.execute.reshaping import ReshapedError
from shardforge.sql.execute.spilling.held_rows import batches_of
from shardforge.sql.parse import parse
from shardforge.sql.parse.backslashes import with_escapes
from shardforge.sql.session.commands.dispatch import has_indirect_columns, result_columns
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.statements import check_parameter_count
from shardforge.sql.session.results.cursors import Cursor, RowSource, later
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.session import Session
from shardforge.sql.session.transaction.control import check_failed_block
from shardforge.sql.types.datetime.relative_literals import may_name_now

PORTALS_MAX: Final = 1000
STATEMENTS_MAX: Final = 20_000
PORTION_ROWS: Final = 1000
"""The maximum number of a cursor's rows in memory at a time, however many the client requests."""
_COUNTED: Final = ("select", "insert", "update", "delete", "merge")
"""The kinds of statements whose command tag includes a row count."""


class Template:
    """The cached part of a repeated Bind: everything that does not depend on the parameter values.

    It is invalidated when the named statement is replaced, or when the session's settings or the catalog change.
    """

    __slots__ = (
        "_fresh",
        "_names",
        "_version",
        "decoders",
        "formats",
        "named",
        "portal",
        "prepared",
        "reads_time",
        "shape",
        "statement",
    )

    def __init__(
        self,
        session: Session,
        form: frontend.BindForm,
        named: Prepared | None,
        prepared: Prepared | None,
        decoders: list[Decoder],
        shape: Shape | None,
    ) -> None:
        """`prepared` is the `named` statement, refreshed if anything has changed since it was prepared."""
        self._names = session.names()
        self._version = session.settings.meaning_version
        is_fresh = prepared is not None and prepared.has_plan and session.is_fresh(prepared)  # planning may yield
        self._fresh = prepared.dependencies if prepared is not None and is_fresh else None
        self.portal = form.portal
        self.statement = form.statement
        self.formats = form.result_formats
        self.named = named
        self.prepared = prepared
        self.decoders = decoders
        self.reads_time = prepared is not None and any(map(may_name_now, prepared.parameter_types))
        """Whether a parameter may be a special input such as 'now'."""
        self.shape = shape

    def holds(self, session: Session) -> bool:
        """Whether the template is still valid. If so, its Execute need not validate the plan again."""
        self._names.held = self._fresh
        return (
            self._version == session.settings.meaning_version
            and self._names is session.names()
            and self.named is not None
            and session.prepared.get(self.statement) is self.named
        )


class Portal:
    """A bound statement, or a cursor of DECLARE as the protocol sees it."""

    __slots__ = ("cursor", "failure", "formats", "params", "prepared", "ran", "shape", "tag")

    def __init__(
        self,
        prepared: Prepared | None,
        params: Sequence[Any] = (),
        formats: tuple[int, ...] = (),
        shape: Shape | None = None,
        cursor: Cursor | None = None,
    ) -> None:
        self.prepared = prepared
        """None for an empty statement, or for a cursor of DECLARE."""
        self.params = params
        self.formats = formats
        self.shape = shape
        """The encoding of its rows, if already known."""
        self.cursor = cursor
        """The cursor over its rows. A named portal always has one, and an unnamed one once a row limit is requested."""
        self.ran = False
        """Whether it has been run directly, rather than through its cursor."""
        self.failure: Exception | None = None
        """The error from encoding the result rows of a write that already ran on the fast path.

        The write must not run again, so `Extended.execute` raises this error instead.
        """
        self.tag = ""
        """Its command tag, if the tag has no row count."""


@dataclass(slots=True)
class Extended:
    """The named and unnamed statements and portals of one connection."""

    session: Session
    output: Output
    parameters: ParameterDecoder
    empty: set[str] = field(default_factory=set)
    """Names of statements prepared from an empty text."""
    portals: dict[str, Portal] = field(default_factory=dict)
    """The portals by name. A named one is valid only as long as the session has its cursor."""
    templates: dict[bytes, Template] = field(default_factory=dict)
    """The templates, keyed by the Bind message without its values (`frontend.split_bind`)."""

    def parse(self, message: frontend.Parse) -> None:
        """Prepare a statement."""
        session, name, pooled_calls = self.session, message.name, self.output.kept
        if pooled_calls is not None:
            pooled_calls.begin()
        if session.settings.backslashes_escape:
            message = message._replace(query=with_escapes(message.query))
        if name and (name in session.prepared or name in self.empty):
            raise QueryError(f'prepared statement "{name}" already exists', "42P05")
        self.forget(name)  # the unnamed statement is dropped even if the new one fails
        if len(session.prepared) >= STATEMENTS_MAX:
            raise QueryError(
                "too many prepared statements",
                "53400",
                hint="Close statements that are not used again.",
            )
        if session.status == "E":
            for statement in parse(message.query):
                check_failed_block(session, statement.node)
        prepared = session.prepare_for_values(message.query, message.parameter_types)
        if prepared is None:
            self.empty.add(name)
        else:
            if pooled_calls is not None:
                pooled_calls.check(message.query, prepared)
            session.prepared[name] = prepared
        self.output.add(backend.PARSE_COMPLETE)

    def refuse(self, kind: int, error: bytes) -> None:
        """Raise the error of a message that was discarded."""
        # The statement's name is unknown, so drop the unnamed one: a Bind must not run it.
        if kind == frontend.REFUSED_PARSE:
            self.forget("")
        raise decode_error(error)

    def forget(self, name: str) -> None:
        """Drop a prepared statement, if there is one."""
        self.session.prepared.pop(name, None)
        self.empty.discard(name)

    def _statement(self, name: str) -> Prepared | None:
        found = self.session.prepared.get(name)
        if found is None and name not in self.empty:
            what = f'prepared statement "{name}"' if name else "unnamed prepared statement"
            raise QueryError(f"{what} does not exist", "26000")
        return found

    # ---- portals -------------------------------------------------------------------------------------

    def try_bind(self, body: bytes) -> bool:
        """Create a portal from a Bind. Returns False, with no effect, if an older portal must be closed first."""
        session = self.session
        frame, values = frontend.split_bind(body)
        template = self.templates.get(frame)
        if template is None or not template.holds(session):
            template = self._template(frame, len(values))
        name, prepared = template.portal, template.prepared
        if prepared is not None and session.status == "E":
            check_failed_block(session, prepared.node)
        if not name:
            previous = self.portals.get("")
            if previous is not None and previous.cursor is not None:
                return False
        elif name in session.cursors:
            raise QueryError(f'cursor "{name}" already exists', "42P03")
        elif len(session.cursors) >= PORTALS_MAX:
            raise QueryError("too many open portals", "53400")
        params: Sequence[Any] = ()
        if prepared is not None:
            if len(values) != len(template.decoders):
                check_parameter_count(prepared, len(values))
            if template.reads_time:
                session.keep_time()
            if values:
                params = decoded(values, template.decoders)
        portal = self.portals[name] = Portal(prepared, params, template.formats, template.shape)
        if name:
            portal.cursor = session.cursors[name] = self._cursor(name, portal)
        self.output.add(backend.BIND_COMPLETE)
        return True

    def _template(self, frame: bytes, parameter_count: int) -> Template:
        """Build the template for Binds of this form. `parameter_count` is the number of parameters in this Bind."""
        session, form = self.session, frontend.read_bind_form(frame)
        named = prepared = self._statement(form.statement)
        decoders: list[Decoder] = []
        shape: Shape | None = None
        is_cacheable = len(frame) <= frontend.CACHED_FRAME_BYTES_MAX
        if named is not None:
            if session.status == "E":
                check_failed_block(session, named.node)
            prepared = session.refreshed(named)
            if has_indirect_columns(prepared):
                prepared = replace(prepared, columns=result_columns(prepared.node, session))
                is_cacheable = False
            check_parameter_count(prepared, parameter_count)
            decoders = self.parameters.decoders(prepared.parameter_types, form.formats)
            if prepared.columns is not None:
                shape = self.output.shape(prepared.columns, form.result_formats)
        template = Template(session, form, named, prepared, decoders, shape)
        if is_cacheable:
            if len(self.templates) >= REMEMBERED_MAX:
                self.templates.clear()
            self.templates[frame] = template
        return template

    async def bind(self, body: bytes) -> None:
        """Handle a Bind that `try_bind` declined because the unnamed portal must be closed first."""
        await self.drop("")
        self.try_bind(body)

    def _cursor(self, name: str, portal: Portal, outcome: Outcome | None = None) -> Cursor:
        """Create the cursor that returns a portal's rows in portions. `outcome` is given if it has already run."""
        prepared = portal.prepared
        columns = () if prepared is None else prepared.columns or ()
        text = "" if prepared is None else prepared.text
        source = RowSource(columns, later(partial(self._run, name, portal, outcome)))
        return Cursor(name, source, self.session.account, scroll=False, hold=False, statement=text)

    async def _run(self, name: str, portal: Portal, outcome: Outcome | None) -> Outcome:
        """Run the portal when its first rows are fetched, by Execute or FETCH, unless it has already run."""
        prepared = portal.prepared
        if prepared is None or prepared.columns is None:
            raise _cannot_run(name)
        if outcome is None:
            outcome = await self.session.run(prepared, portal.params, AS_FETCHED)
        portal.tag = outcome.tag
        return outcome

    def portal(self, name: str) -> Portal:
        """Return the portal or cursor with this name. Raises 34000."""
        found = self.portals.get(name)
        if name:
            cursor = self.session.cursors.get(name)
            if cursor is None:
                found = None
            elif found is None or found.cursor is not cursor:
                found = self.portals[name] = Portal(None, cursor=cursor)
        if found is None:
            raise QueryError(f'portal "{name}" does not exist', "34000")
        return found

    def try_drop_unnamed(self) -> bool:
        """Drop the unnamed portal. Returns False, with no effect, if it has a cursor that must be closed."""
        portal = self.portals.get("")
        if portal is not None and portal.cursor is None:
            del self.portals[""]
        return portal is None or portal.cursor is None

    async def drop(self, name: str) -> None:
        """Drop a portal. It is not an error if there is none with this name."""
        portal = self.portals.pop(name, None)
        cursor = self.session.cursors.pop(name, None)
        if cursor is None and portal is not None:
            cursor = portal.cursor
        if cursor is not None:
            await cursor.close()

    # ---- Describe, Execute and Close -----------------------------------------------------------------

    def describe(self, kind: str, name: str) -> None:
        """Describe a statement's parameters and rows, or a portal's rows."""
        if kind == "P":
            self.describe_portal(name)
            return
        output, session = self.output, self.session
        prepared = self._statement(name)
        if prepared is not None:
            if session.status == "E" and prepared.columns is not None:
                check_failed_block(session, prepared.node)
            prepared = session.refreshed(prepared)
        output.add(backend.parameter_description(prepared.described_types if prepared else ()))
        if prepared is None or prepared.columns is None:
            output.add(backend.NO_DATA)
        else:
            output.row_description(prepared.columns, ())

    def describe_portal(self, name: str) -> None:
        """Describe a portal's rows."""
        portal = self.portal(name)
        prepared = portal.prepared
        if prepared is not None:
            columns = prepared.columns
        else:
            columns = None if portal.cursor is None else portal.cursor.columns or None
        if columns is None:
            self.output.add(backend.NO_DATA)
            return
        if self.session.status == "E":
            check_failed_block(self.session, None if prepared is None else prepared.node)
        self.output.add(self._shape(portal, columns).description)

    def withdraw_description(self, portal: Portal) -> bool:
        """Withdraw the portal's RowDescription if it is the last message queued. Returns whether it was withdrawn.

        This is needed when DDL changes the result's columns between Describe and Execute. That cannot happen in
        PostgreSQL, which locks a statement's tables when it parses it. Here they are locked only when it runs.
        """
        shape, portal.shape = portal.shape, None
        return shape is not None and self.output.take_back(shape.description)

    def _shape(self, portal: Portal, columns: Sequence[OutputColumn]) -> Shape:
        """Return the encoding of the portal's rows under the current settings."""
        shape = portal.shape
        if shape is None or shape.version != self.session.settings.meaning_version:
            shape = portal.shape = self.output.shape(columns, portal.formats)
        return shape

    def try_run(self, portal: Portal, sync_follows: bool) -> Outcome | Parked | None:
        """Call `Session.try_run` for a portal. Returns None if the portal needs `execute`."""
        if portal.prepared is None or portal.ran or portal.cursor is not None:
            return None
        return self.session.try_run(portal.prepared, portal.params, is_last=sync_follows)

    def try_send(self, portal: Portal, prepared: Prepared, outcome: Outcome, rows_max: int) -> bool:
        """Send the outcome of `try_run`. Returns False if a query exceeds the row limit, and so needs `execute`."""
        output, rows = self.output, outcome.packed_rows
        if rows_max and rows and len(rows) > rows_max:
            return False
        if rows:
            self._try_add(portal, prepared, rows)
        portal.ran = True
        if rows_max and rows and len(rows) == rows_max:  # at exactly the limit, the portal is suspended
            output.suspend(rows_max)
        else:
            output.complete(outcome.tag)
        if prepared.kind == "transactionstmt" and not self.session.in_block:
            self.portals.clear()  # a block ends on the fast path only if no cursor is open
        return True

    def _try_add(self, portal: Portal, prepared: Prepared, rows: Sequence[Row]) -> None:
        """Queue the rows of `try_send`.

        If that fails or is too slow, a query is simply rerun on the general path. A write must not run twice, so its
        rows are encoded without interruption, and an error is saved for `execute`.
        """
        assert prepared.columns is not None, "rows have columns"
        if prepared.kind == "select":
            self.output.add_rows(rows, self._shape(portal, prepared.columns))
            return
        portal.ran = True
        try:
            run_to_end(self.output.add_rows, rows, self._shape(portal, prepared.columns))
        except Exception as error:
            portal.failure = error
            raise

    def is_brief(self, name: str) -> bool:
        """Whether running the portal takes almost no CPU time, however long it waits: a COMMIT or ROLLBACK."""
        portal = self.portals.get(name)
        if portal is None or portal.prepared is None or portal.cursor is not None:
            return False
        return portal.prepared.kind == "transactionstmt" and self.session.commits_plainly

    async def execute(self, name: str, rows_max: int, outcome: Outcome | None) -> Outcome | None:
        """Run a portal, or fetch its next rows. For a COPY, returns the outcome for the connection to run.

        `outcome` is given if the statement has already run on the fast path, where it had to wait for a shard call.
        """
        portal, output, session = self.portal(name), self.output, self.session
        prepared = portal.prepared
        if portal.failure is not None:
            failure, portal.failure = portal.failure, None
            raise failure
        if prepared is None and (portal.cursor is None or not portal.cursor.columns):
            output.add(backend.EMPTY_QUERY)
            return None
        check_failed_block(session, None if prepared is None else prepared.node)
        if prepared is not None and (prepared.columns is None or (portal.cursor is None and not rows_max)):
            if portal.ran and prepared.columns is None:
                raise _cannot_run(name)
            if portal.ran:
                output.complete(self._tag(portal, 0))
                return None
            portal.ran = True
            while outcome is None:
                try:
                    outcome = await session.run(prepared, portal.params, declined=portal.cursor is None)
                except ReshapedError as error:
                    if error.before is not prepared or not self.withdraw_description(portal):
                        raise
                    prepared = portal.prepared = error.now
                    self.describe_portal(name)
            if outcome.copy_in is not None or outcome.copy_out is not None:
                return outcome
            portal.tag = await output.send_outcome(outcome, prepared.columns, portal.formats)
            if prepared.kind == "transactionstmt":
                await self.end_transaction()
            return None
        if prepared is not None and portal.cursor is None and not portal.ran:
            outcome = outcome or await session.run(prepared, portal.params, AS_FETCHED, declined=True)
            if outcome.packed_rows is not None and len(outcome.packed_rows) <= rows_max:
                portal.ran, portal.tag = True, outcome.tag
                await self._send_last_rows(portal, outcome.packed_rows, prepared.columns or (), rows_max)
                return None
            portal.cursor = self._cursor(name, portal, outcome)
        await self._send_next_rows(name, portal, rows_max)
        return None

    async def _send_last_rows(
        self, portal: Portal, rows: Sequence[Row], columns: Sequence[OutputColumn], rows_max: int
    ) -> None:
        """Send a portal's last rows. If they exactly reach the row limit, the portal is reported as suspended."""
        await self.output.rows(rows, columns, portal.formats)
        if len(rows) == rows_max:
            self.output.suspend(rows_max)
        else:
            self.output.complete(self._tag(portal, len(rows)))

    @staticmethod
    def _tag(portal: Portal, count: int) -> str:
        """Return the command tag after `count` rows of a portal."""
        prepared = portal.prepared
        if prepared is None:
            return f"SELECT {count}"
        return f"{prepared.tag} {count}" if prepared.kind in _COUNTED else portal.tag

    async def _send_next_rows(self, name: str, portal: Portal, rows_max: int) -> None:
        """Send the next `rows_max` rows of a portal, or all of them for 0."""
        if portal.cursor is None:
            portal.cursor = self._cursor(name, portal)
            if portal.ran:
                await portal.cursor.close()
        cursor, sent, fetch_count = portal.cursor, 0, PORTION_ROWS
        while True:
            if rows_max:
                fetch_count = min(PORTION_ROWS, rows_max - sent)
            rows = await cursor.forward(fetch_count)
            sent += len(rows)
            for batch in batches_of(rows):
                await self.output.rows(batch, cursor.columns, portal.formats)
            if len(rows) < fetch_count:
                self.output.complete(self._tag(portal, sent))
                return
            if sent == rows_max:
                self.output.suspend(rows_max)
                return

    async def rebind(self, name: str, portal: Portal) -> None:
        """Replace a portal whose transaction was rolled back with a fresh copy that has not run."""
        await self.end_transaction()
        rebound = self.portals[name] = Portal(portal.prepared, portal.params, portal.formats, portal.shape)
        if name:
            rebound.cursor = self.session.cursors[name] = self._cursor(name, rebound)

    async def close(self, kind: str, name: str) -> None:
        """Close a statement or a portal. It is not an error if it does not exist."""
        if kind == "S":
            self.forget(name)
        else:
            await self.drop(name)
        self.output.add(backend.CLOSE_COMPLETE)

    # ---- the end of a transaction --------------------------------------------------------------------

    def try_end_transaction(self) -> bool:
        """Handle a Sync if that needs no waiting. Returns False if a commit must wait, or a cursor is open."""
        session = self.session
        if not session.try_finish_implicit():
            return False
        if session.in_block:
            return True
        for portal in self.portals.values():
            if portal.cursor is not None:
                return False
        self.portals.clear()
        return True

    async def end_transaction(self) -> None:
        """Close the portals of a transaction that has ended."""
        if self.portals and not self.session.in_block:
            portals, cursors = list(self.portals.items()), self.session.cursors
            self.portals.clear()
            for name, portal in portals:
                if portal.cursor is not None and not portal.cursor.hold:
                    if cursors.get(name) is portal.cursor:
                        del cursors[name]
                    await portal.cursor.close()


def _cannot_run(name: str) -> QueryError:
    return QueryError(f'portal "{name}" cannot be run', "55000")
