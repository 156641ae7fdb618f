"""Fires event triggers around a DDL statement.

The triggers run outside the statement's retry loop and outside its sequence of transactions, so each fires once. DDL
that a trigger, a function or an extension's script runs is a statement of its own, with its own triggers and record.

Source: PostgreSQL 15, src/backend/tcop/utility.c (ProcessUtilitySlow).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.named_objects import EventTrigger
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.events.commands import Executed, command_row, executed_commands
from shardforge.sql.ddl.events.dropped import Dropped, dropped_objects, dropped_row
from shardforge.sql.ddl.events.record import Record
from shardforge.sql.ddl.events.tags import DROP, END, REWRITE, START, fires_triggers
from shardforge.sql.parse import Node
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.txn.read_views import at_own_isolation


class Event:
    """One event of a statement, as the functions that a trigger calls see it."""

    def __init__(self, session: SessionState, name: str, tag: str) -> None:
        self._session = session
        self.name, self.tag = name, tag
        self.commands: list[Executed] = []
        self.dropped: list[Dropped] = []
        self.table = self.reason = 0
        """The table that is about to be rewritten, and the bits that say why."""

    def command_rows(self) -> Iterator[tuple[object, ...]]:
        """The rows of pg_event_trigger_ddl_commands."""
        session = self._session
        for command in each(self.commands):
            row = command_row(command, session.catalog, session.search_path, in_extension=bool(session.installing))
            if row is not None:
                yield row

    def dropped_rows(self) -> Iterator[tuple[object, ...]]:
        """The rows of pg_event_trigger_dropped_objects."""
        return (dropped_row(one, self._session.search_path) for one in each(self.dropped))


def may_fire(session: SessionState, statement: Node) -> bool:
    """Whether a utility statement may fire event triggers. This is all that they cost in a database without any."""
    catalog = session.catalog
    if not catalog.objects.of_kind(EventTrigger) or session.muted or session.read_only:
        return False
    return fires_triggers(statement, catalog.database.postgresql_version)


async def run(session: SessionState, statement: Node, execute: Callable[[], Awaitable[Outcome]]) -> Outcome:
    """Call `execute`, which runs the statement, between its triggers."""
    tag, outer = command_name(statement), session.ddl_record
    record = Record(statement, starts_transaction=not session.in_block and not session.has_implicit_transaction)
    await _fire(session, Event(session, START, tag))
    if _triggers(session, REWRITE, tag):
        record.before_rewrite = partial(_before_rewrite, session, tag)
    session.ddl_record = record
    try:
        outcome = await execute()
    finally:
        session.ddl_record = outer
    drop, end = Event(session, DROP, tag), Event(session, END, tag)
    drop.dropped = dropped_objects(record) if _triggers(session, DROP, tag) else []
    if drop.dropped or _triggers(session, END, tag):
        drop.commands = end.commands = executed_commands(SessionDdl(session), record)
    if drop.dropped:
        await _fire(session, drop)
    await _fire(session, end)
    return outcome


async def _before_rewrite(session: SessionState, tag: str, table: int, reason: int) -> None:
    event = Event(session, REWRITE, tag)
    event.table, event.reason = table, reason
    transaction = session.transaction()
    with at_own_isolation(transaction):  # only the DDL itself works at READ COMMITTED
        await _fire(session, event)
    transaction.begin_statement()  # the rewrite must see the rows that the triggers wrote


def _triggers(session: SessionState, event: str, tag: str) -> list[EventTrigger]:
    """The triggers that an event fires now, in the order of their names."""
    if session.settings.show("event_triggers") != "on":
        return []
    enabled = "RA" if session.settings.replica else "OA"
    found = [one for one in session.catalog.objects.of_kind(EventTrigger) if one.event == event]
    return sorted(
        (one for one in found if one.enabled in enabled and (one.tags is None or tag in one.tags)),
        key=lambda one: one.name,
    )


async def _fire(session: SessionState, event: Event) -> None:
    outer, record = session.ddl_event, session.ddl_record
    session.ddl_event, session.ddl_record = event, None
    try:
        for trigger in _triggers(session, event.name, event.tag):
            # An earlier trigger, or another session, may have dropped the function together with its trigger.
            if (function := session.catalog.routines.stored(trigger.function)) is not None:
                await session.routines.fire_event(function, event.name, event.tag)
    finally:
        session.ddl_event, session.ddl_record = outer, record
