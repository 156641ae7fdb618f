"""Implements COPY table TO STDOUT (CHANGEFEED), which streams a table's changes in commit order.

The feed has these columns:

    timestamp   the commit timestamp (microseconds since 1970, from the oracle)
    event       insert, update, delete, initial (a row that existed at the start), or resolved
    before      the old row as JSON
    after       the new row as JSON

A `resolved` event guarantees that no further change at or below its timestamp will be sent. The option RESOLVED sets
the interval between them in seconds. The feed starts after the timestamp CURSOR, or now, and ends at the timestamp
UNTIL or when the client ends it. With INITIAL_SCAN it first sends the existing rows.

Like any COPY TO, it holds ACCESS SHARE on its table, which blocks changes to the table's definition but not writers. It
fails if its user loses a privilege, or if its name starts referring to another table (`feed_guard`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import ExitStack, aclosing
from json.encoder import encode_basestring as quote
from typing import NamedTuple

from shardforge.errors import QueryError, unsupported
from shardforge.ids import INFINITY, Timestamp
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.copy.feed_guard import RESTART_HINT, FeedGuard, followed_table
from shardforge.sql.execute.dml.rowwriter import identity_function, row_codec, stored_positions
from shardforge.sql.functions.json.build import json_writer
from shardforge.sql.parse import Node
from shardforge.sql.parse.options import constant_text, flag
from shardforge.sql.session.results.outcome import Outcome, Row, typed_columns
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.table_locks import lock_relation
from shardforge.sql.types import oids
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.feeds.feed import COALESCE_SECONDS, Change, Feed, changes, read_changes, rows_at

OPTION = "changefeed"
_OPTIONS = (OPTION, "cursor", "initial_scan", "resolved", "until")
RESOLVED_SECONDS = 1.0

COLUMNS = typed_columns({"timestamp": oids.INT8, "event": oids.TEXT, "before": oids.TEXT, "after": oids.TEXT})


class Options(NamedTuple):
    """The options of a change feed."""

    cursor: Timestamp | None
    until: Timestamp | None
    initial_scan: bool
    resolved: float


def take_options(node: Node) -> tuple[Node, Options | None]:
    """Split off the options of a change feed. Return the remaining COPY, and the options or None."""
    given: dict[str, Node | None] = {}
    others = []
    for item in node.get("options", []):
        element = item["DefElem"]
        if element["defname"] in _OPTIONS:
            given[element["defname"]] = element.get("arg")
        else:
            others.append(item)
    if OPTION not in given:
        return node, None
    if not flag(OPTION, given[OPTION]):
        return {**node, "options": [item for item in node["options"] if item["DefElem"]["defname"] != OPTION]}, None
    resolved = _number(given, "resolved")
    if resolved is not None and not 0 < resolved <= 3600:
        raise QueryError("RESOLVED is a number of seconds above 0 and up to 3600", "22023")
    options = Options(
        _timestamp(given, "cursor"),
        _timestamp(given, "until"),
        "initial_scan" in given and flag("initial_scan", given["initial_scan"]),
        RESOLVED_SECONDS if resolved is None else resolved,
    )
    if options.cursor is not None and options.initial_scan:
        raise QueryError("CURSOR and INITIAL_SCAN cannot be used together", "22023")
    return {**node, "options": others}, options


def _number(given: dict[str, Node | None], name: str) -> float | None:
    if name not in given:
        return None
    arg = given[name]
    try:
        return float("" if arg is None else constant_text(arg))
    except ValueError:
        raise QueryError(f"{name.upper()} requires a numeric value", "22023") from None


def _timestamp(given: dict[str, Node | None], name: str) -> Timestamp | None:
    if name not in given:
        return None
    match given[name]:
        case {"Float": {"fval": text}} | {"String": {"sval": text}} if text.isdecimal():
            return Timestamp(int(text))
        case {"Integer": value}:
            return Timestamp(value.get("ival", 0))
    raise QueryError(f"{name.upper()} requires a timestamp as reported by a change feed", "22023")


async def open_feed(session: SessionState, node: Node, options: Options) -> Outcome:
    """Open a change feed, and return its rows as an outcome. Without a cursor, it starts during this call."""
    relation = node.get("relation")
    if relation is None or node.get("is_from") or node.get("attlist"):
        raise unsupported("a change feed of anything but a whole table")
    if session.instance.is_stale:
        raise unsupported("a change feed in a session with stale reads")
    await lock_relation(session, relation.get("schemaname"), relation["relname"], TableLockMode.ACCESS_SHARE)
    table = followed_table(session, relation)
    session.statement_context()  # print values with the current enum labels
    if options.cursor is not None:
        await session.coordinator.past(options.cursor, await session.coordinator.oracle.next())
        if session.instance.catalog.redefined.get(table.id, 0) > options.cursor:
            raise unsupported(f'changes of table "{table.name}" from before its definition changed', hint=RESTART_HINT)
    await session.audit_use("select", (Need("r", table.id, "r"),))
    batches = _rows(session, relation, table, options)
    await anext(batches)
    return Outcome("SELECT", COLUMNS, batches=batches)


async def _rows(session: SessionState, relation: Node, table: Table, options: Options) -> AsyncIterator[list[Row]]:
    write, clock, coordinator = _Writer(session.settings, table), session.instance.clock, session.coordinator
    space = IndexSpace(table, table.indexes[0])
    last = INFINITY if options.until is None else options.until
    with ExitStack() as stack:
        feed = await Feed.open(coordinator, space, session.instance.spill, options.cursor)
        stack.callback(feed.close)
        guard = await FeedGuard.open(session, relation, table, feed, stack)
        yield []  # `open_feed` consumes this batch, so the feed is open before the client gets a response
        if options.initial_scan:
            async with aclosing(rows_at(coordinator, space, feed.position)) as chunks:
                async for chunk in chunks:
                    guard.check_current()
                    yield [(feed.position, "initial", None, write(row)) for _, row in chunk]
            yield [(feed.position, "resolved", None, None)]
        while feed.position < last:
            end = clock.monotonic_ns() + options.resolved * 1e9
            while True:
                until = min(await coordinator.oracle.next(), last)
                await guard.advance(until)
                async for found in changes(feed, until):
                    batch = await _with_moves_joined(coordinator, table, found) if table.indexes[0].extended else found
                    guard.check_current()
                    yield [(c.timestamp, _event(c.before, c.after), write(c.before), write(c.after)) for c in batch]
                left = (end - clock.monotonic_ns()) / 1e9
                if left < COALESCE_SECONDS or feed.position >= last:
                    break
                await feed.wait(left)
            yield [(feed.position, "resolved", None, None)]


async def _with_moves_joined(coordinator: Coordinator, table: Table, batch: list[Change]) -> list[Change]:
    """Replace the delete and the insert of a row that has moved to another row key with one update.

    The two can be in different batches. So each is recognized alone, by the row's entry in the PRIMARY KEY, which the
    same commit has changed from the old row key to the new one.
    """
    entry_of = identity_function(table)
    halves = [change for change in batch if change.before is None or change.after is None]
    hints = dict.fromkeys((one.timestamp, entry_of(one.before or one.after or b"")) for one in halves)
    entries = await read_changes(coordinator.client, list(hints))
    origins = {(one.timestamp, one.after): (one.timestamp, one.before) for one in entries if one.before and one.after}
    wanted = [origins[one.timestamp, one.key] for one in halves if (one.timestamp, one.key) in origins]
    old_rows = {(one.timestamp, one.key): one.before for one in await read_changes(coordinator.client, wanted)}
    left = set(origins.values())
    joined: list[Change] = []
    for change in batch:
        hint = change.timestamp, change.key
        if hint in origins:
            joined.append(change._replace(before=old_rows[origins[hint]]))
        elif hint not in left:
            joined.append(change)
    return joined


def _event(before: bytes | None, after: bytes | None) -> str:
    if before is None:
        return "insert"
    return "delete" if after is None else "update"


class _Writer:
    """Converts a stored row to a JSON object, with the table's columns in order."""

    def __init__(self, settings: Settings, table: Table) -> None:
        self._decode = row_codec(table).decode
        self._settings = settings
        positions = stored_positions(table)
        self._columns = [
            (quote(column.name) + ":", positions[column.id], json_writer(column.type_oid))
            for column in table.columns
            if not (column.dropped or column.hidden or column.virtual)
        ]

    def __call__(self, data: bytes | None) -> str | None:
        if data is None:
            return None
        row = self._decode(data)
        fields = []
        for name, position, write in self._columns:
            value = row[position]
            fields.append(name + ("null" if value is None else write(self._settings, value)))
        return "{" + ",".join(fields) + "}"
