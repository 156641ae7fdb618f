"""Tracks the statements of one session and writes their audit log lines.

Queries and DML are logged before they run. A utility command is logged after it finishes, because its objects are not
known until then, but before its result is sent and before its transaction commits. In both cases the statement waits
until its line is in the file, and fails if the line cannot be written.

As in pgaudit, each line has a statement id, which numbers the client's top-level statements, and a substatement id,
which numbers the logged parts within one of them, such as the statements of a function that it calls.
"""

from __future__ import annotations

import asyncio
import csv
import io
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol

from shardforge.errors import DatabaseError
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Routine
from shardforge.sql.catalog.kinds import Change, Descriptor
from shardforge.sql.catalog.privileges import Access, Need
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.routines.calls import Routines
from shardforge.sql.session.audit.entries import Entry, class_of, entries_of_plan, runs_without_log
from shardforge.sql.session.audit.marks import check_marks_stay
from shardforge.sql.session.audit.objects import Changed, Named, changed_by, named, subjects_of
from shardforge.sql.session.audit.row_counts import count_rows
from shardforge.sql.session.audit.texts import may_be_secret, shown_text
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.process import Origin
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.settings.audit_policy import Policy
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.shared.audit_log import AuditLog, sqlstate_of
from shardforge.sql.types import oids
from shardforge.sql.types.registry import output_function

PLANS_MAX: Final = 256
"""The maximum number of plans whose entries a session caches."""
REPEATED_TEXT_MAX: Final = 10_000
"""Statement text longer than this appears only in the first line of its substatement."""
NAME_MAX: Final = 63
_NOTICE_FIELDS: Final = (
    *("audit_type", "statement_id", "substatement_id"),
    *("class", "command", "object_type", "object_name"),
)

Line = dict[str, Any]


class Audited(Protocol):
    """The part of `SessionState` that the auditor uses."""

    instance: Instance
    settings: Settings
    routines: Routines
    origin: Origin
    process_id: int
    user: str
    database: str
    query: str
    statement_us: int
    has_lasting_effects: bool

    @property
    def catalog(self) -> CatalogSnapshot: ...
    @property
    def access(self) -> Access | None: ...
    def is_fresh(self, prepared: Prepared) -> bool: ...
    def check_privileges(self, prepared: Prepared) -> None: ...
    def notice(self, severity: str, sqlstate: str, message: str) -> None: ...


@dataclass(slots=True)
class _Statement:
    """A running statement, possibly nested in another one."""

    text: str
    command: str = ""
    """The command name, if the statement has no plan."""
    parameters: Sequence[tuple[int, Any]] = ()
    copies_table: bool = False
    """Whether this is a COPY of a table, or the query that such a COPY runs. The line of the COPY covers both."""
    has_steps: bool = False
    logged: set[Entry] = field(default_factory=set)
    lines: list[Line] = field(default_factory=list)
    changed: list[Changed] = field(default_factory=list)


class Auditor:
    """Audits one session. Call it only while `Settings.audit` is set."""

    def __init__(self, session: Audited) -> None:
        self._session = session
        self._running: list[_Statement] = []
        self._outermost: _Statement | None = None
        """The client's top-level statement. It outlives `run`, because a query continues as its rows are fetched."""
        self._began_us = 0
        self._has_secret = False
        """Whether any part of the top-level statement may contain a secret, which it could pass to other parts."""
        self._statement_id = self._substatement_id = 0
        self._entries: dict[object, list[Entry]] = {}

    @property
    def _policy(self) -> Policy:
        policy = self._session.settings.audit
        assert policy is not None, "every hook checks this first"
        return policy

    @property
    def _audit_log(self) -> AuditLog:
        return self._session.instance.audit_log

    # ---- statements ------------------------------------------------------------------------------

    def may_skip(self, prepared: Prepared) -> bool:
        """Whether a statement needs no log line, so that it can skip `run`.

        Routines that it calls are still audited.
        """
        if self._has_lines(prepared):
            return False
        self._begin(_Statement(prepared.text))
        return True

    def _has_lines(self, prepared: Prepared) -> bool:
        if prepared.has_plan:
            return bool(self._entries_of(prepared.kind, prepared.needs))
        return class_of(prepared.node) in self._policy.classes

    async def run(
        self, prepared: Prepared, params: Sequence[Any], proceed: Callable[..., Awaitable[Outcome]]
    ) -> Outcome:
        """Log a statement and run it by calling `proceed`, which accepts `declined` as `Session.run` does."""
        statement = self._statement_of(prepared, params)
        self._begin(statement)
        self._running.append(statement)
        try:
            return await (self._run_plan if prepared.has_plan else self._run_command)(statement, prepared, proceed)
        finally:
            self._running.pop()

    def _statement_of(self, prepared: Prepared, params: Sequence[Any]) -> _Statement:
        statement = _Statement(prepared.text or self._current().text, has_steps=prepared.steps is not None)
        if prepared.variables is None:  # a routine passes all of its variables, even those the statement does not use
            statement.parameters = list(zip(prepared.parameter_types, params, strict=False))
        if not prepared.has_plan:
            statement.command = command_name(prepared.node)
            statement.copies_table = "relation" in prepared.node.get("CopyStmt", ())
        elif self._running and (outer := self._running[-1]).text == statement.text:
            statement.copies_table = outer.copies_table
            if outer.has_steps:  # one of the steps produced by rules is the original statement
                statement.logged = outer.logged
        return statement

    def _begin(self, statement: _Statement) -> None:
        if not self._running and not self._session.routines.running:
            self._begin_outermost(statement)
        else:
            self._current()
        self._note_secret(statement.text)

    def _begin_outermost(self, statement: _Statement) -> None:
        self._outermost, self._began_us = statement, self._session.statement_us
        self._substatement_id, self._has_secret = 0, False

    def _note_secret(self, text: str) -> None:
        self._has_secret = self._has_secret or (self._policy.log_parameter and may_be_secret(text))

    def _current(self) -> _Statement:
        if self._running:
            return self._running[-1]
        statement = self._outermost
        if statement is None or self._began_us != self._session.statement_us:  # auditing was off when it began
            statement = _Statement(self._session.query)
            self._begin_outermost(statement)
            self._note_secret(statement.text)
        return statement

    async def _run_plan(
        self, statement: _Statement, prepared: Prepared, proceed: Callable[..., Awaitable[Outcome]]
    ) -> Outcome:
        session, policy = self._session, self._policy
        try:
            if self._has_lines(prepared):
                # An outdated plan may use other tables than the new plan will, so it is logged after replanning.
                is_final = session.is_fresh(prepared) and not session.instance.catalog.has_pending_ddl()
                if is_final:
                    session.check_privileges(prepared)
                    await self.log_use(prepared.kind, prepared.needs)
                proceed = partial(proceed, declined=not is_final)
            outcome = await proceed()
        except DatabaseError as error:
            if error.sqlstate == "42501" and session.settings.audit is not None:
                self._log_denial(statement, self._entries_of(prepared.kind, prepared.needs), error)
            raise
        if policy.log_rows and statement.lines:
            count_rows(outcome, partial(self._write_rows, policy, statement.lines))
        return outcome

    async def _run_command(
        self, statement: _Statement, prepared: Prepared, proceed: Callable[..., Awaitable[Outcome]]
    ) -> Outcome:
        policy, audit_class = self._policy, class_of(prepared.node)
        if audit_class not in policy.classes:
            return await proceed()
        entry = Entry("SESSION", audit_class.removesuffix("_SET"), statement.command)
        if audit_class == "FUNCTION":
            await self._log(statement, [entry])
            return await proceed()
        may_fail, had_effects = not runs_without_log(prepared.node), self._session.has_lasting_effects
        if may_fail:  # rollback cannot undo every command, so first check that the log is writable
            await self._audit_log.admit()
            await self._audit_log.confirm()
        fields = self._fields(statement)  # captured first, as the command may change the role or policy
        try:
            outcome = await proceed(declined=False)
        except BaseException as error:
            self._write(policy, [entry], fields | {"sqlstate": sqlstate_of(error)})
            raise
        if outcome.tag == "ROLLBACK":  # COMMIT of a failed transaction block
            entry = entry._replace(command=outcome.tag)
        subjects = subjects_of(entry.command, statement.changed) if audit_class == "DDL" else []
        self._write(policy, [entry._replace(object=one) for one in subjects] or [entry], fields)
        has_committed = "AlterSystemStmt" in prepared.node or (self._session.has_lasting_effects and not had_effects)
        if may_fail and not has_committed:
            await undone_by(self._audit_log.confirm(), outcome.discard)
        else:  # an error would wrongly suggest to the client that the command had no effect
            with suppress(DatabaseError, asyncio.CancelledError):
                await self._audit_log.confirm()
        return outcome

    # ---- events inside a statement ---------------------------------------------------------------

    async def log_use(self, kind: str, needs: tuple[Need, ...]) -> None:
        """Log that the running statement is about to read or write relations, unless already logged."""
        statement, entries = self._current(), self._entries_of(kind, needs)
        await self._log(statement, [entry for entry in entries if entry.object.name or not statement.copies_table])

    async def log_call(self, routine: Routine) -> None:
        """Log the first call of a user-defined function or procedure in the running statement."""
        is_trigger = routine.result_type in (oids.TRIGGER, oids.EVENT_TRIGGER)
        if "FUNCTION" in self._policy.classes and routine.id >= FIRST_USER_OID and not is_trigger:
            function = Named("FUNCTION", named(self._session.catalog, routine).name)
            await self._log(self._current(), [Entry("SESSION", "FUNCTION", "EXECUTE", function)])

    async def log_replication(self, audit_class: str, command: str, text: str) -> None:
        """Log a command of the replication protocol before it runs."""
        statement = _Statement(text, command)
        self._begin(statement)
        if audit_class in self._policy.classes:
            await self._log(statement, [Entry("SESSION", audit_class, command)])

    def review_changes(
        self, before: CatalogSnapshot, after: CatalogSnapshot, changes: Sequence[tuple[Change, Descriptor | None]]
    ) -> None:
        """Record the objects that DDL has changed. Raises: 42501 if the change requires a superuser."""
        policy, statement = self._policy, self._current()
        if policy.role and self._session.access is not None:
            check_marks_stay(policy.role, before, after, (change for change, _ in each(changes)))
        for change, old in each(changes) if "DDL" in policy.classes else ():
            if change.database_id in (0, before.database.id):
                new = change.descriptor
                statement.changed += changed_by(statement.command, before if new is None else after, old, new)

    # ---- lines -----------------------------------------------------------------------------------

    def _entries_of(self, kind: str, needs: tuple[Need, ...]) -> list[Entry]:
        policy = self._policy
        if not policy.role and policy.classes.isdisjoint(("READ", "WRITE")):
            return []
        catalog = self._session.catalog
        key = policy, catalog.version, kind, needs
        entries = self._entries.get(key)
        if entries is None:
            if len(self._entries) >= PLANS_MAX:
                self._entries.clear()
            entries = self._entries[key] = entries_of_plan(policy, catalog, kind, needs)
        return entries

    async def _log(self, statement: _Statement, entries: Sequence[Entry]) -> None:
        """Write the lines not yet logged for a statement, and wait until they are in the file. Raises: 53000."""
        if new := [entry for entry in entries if entry not in statement.logged]:
            await self._audit_log.admit()
            lines = self._write(self._policy, new, self._fields(statement))
            await self._audit_log.confirm()
            statement.lines = statement.lines or lines
            statement.logged.update(new)  # not earlier, or a routine could catch a log error and retry unlogged

    def _log_denial(self, statement: _Statement, entries: Sequence[Entry], error: DatabaseError) -> None:
        if new := [entry for entry in entries if entry not in statement.logged]:
            self._write(self._policy, new, self._fields(statement) | {"sqlstate": error.sqlstate})
            statement.logged.update(new)

    def _fields(self, statement: _Statement) -> Line:
        """Return the fields that identify the user and the connection, and the statement's text."""
        session, policy = self._session, self._policy
        fields: Line = {
            "user": session.user,
            "role": session.settings.user,
            "database": session.database,
            "client": session.origin.host,
            "port": session.origin.port,
            "process": session.process_id,
            "application": session.settings.show("application_name")[:NAME_MAX],
        }
        if policy.log_statement:
            self._note_secret(statement.text)  # the statement itself may have turned log_parameter on
            values = [self._parameter_text(*one) for one in each(statement.parameters)] if policy.log_parameter else []
            shows = policy.log_parameter and not self._has_secret
            fields["statement"] = shown_text(statement.text, with_values=shows, is_command=bool(statement.command))
            if values:
                fields["parameters"] = values if shows else ["<redacted>"] * len(values)
        return fields

    def _parameter_text(self, type_oid: int, value: Any) -> str | None:
        if value is None or self._has_secret:
            return None
        text: str = output_function(type_oid, self._session.settings)(value)
        if 0 < self._policy.parameter_bytes_max < len(text.encode(errors="replace")):
            return "<long param suppressed>"
        self._note_secret(text)
        return text

    def _write(self, policy: Policy, entries: Sequence[Entry], fields: Line) -> list[Line]:
        """Write the lines of one substatement. Only logged statements are numbered, so a gap means a lost line."""
        if not self._substatement_id:
            self._statement_id += 1
        self._substatement_id += 1
        lines = []
        for entry in entries:
            line = {
                "audit_type": entry.audit_type,
                "statement_id": self._statement_id,
                "substatement_id": self._substatement_id,
                "class": entry.audit_class,
                "command": entry.command,
                "object_type": entry.object.type,
                "object_name": entry.object.name,
                **fields,
            }
            self._emit(policy, line)
            lines.append(line)
            if policy.log_statement_once or len(fields.get("statement", "")) > REPEATED_TEXT_MAX:
                fields = _without_text(fields)
        return lines

    def _write_rows(self, policy: Policy, lines: Sequence[Line], rows: int) -> None:
        for line in lines:
            self._emit(policy, _without_text(line) | {"rows": rows})

    def _emit(self, policy: Policy, line: Line) -> None:
        self._audit_log.append(self._session.instance.clock.wall_us(), line)
        if policy.client_severity:
            self._session.notice(policy.client_severity, "00000", _as_notice(line))


def _without_text(line: Line) -> Line:
    return {name: value for name, value in line.items() if name not in ("statement", "parameters")}


def _as_notice(line: Line) -> str:
    """Format a line in pgaudit's CSV format."""
    parameters = _csv(line["parameters"]) if "parameters" in line else "<not logged>"
    values = [*(line[name] for name in _NOTICE_FIELDS), line.get("statement", "<not logged>"), parameters]
    return "AUDIT: " + _csv([*values, line["rows"]] if "rows" in line else values)


def _csv(values: Sequence[object]) -> str:
    text = io.StringIO()
    csv.writer(text).writerow(values)
    return text.getvalue().removesuffix("\r\n")
