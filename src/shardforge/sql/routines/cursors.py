"""Implements OPEN, FETCH, MOVE and CLOSE in PL/pgSQL.

A cursor variable holds only the cursor's name. The cursor itself belongs to the session, so it can outlive the function
that opened it. It returns the rows as of its opening. OPEN reads all of them at once, unless the query has side
effects, in which case they are produced as they are fetched. A bound cursor is one that was declared with its query.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (exec_stmt_open, exec_stmt_fetch).
"""

from __future__ import annotations

from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.execute.context import AS_FETCHED
from shardforge.sql.execute.spilling.held_rows import let_go
from shardforge.sql.routines import syntax
from shardforge.sql.routines.assignment import store
from shardforge.sql.routines.fragments import Rows, rows_of, value_of
from shardforge.sql.routines.frame import Frame
from shardforge.sql.types import oids


async def rows_of_bound(frame: Frame, call: syntax.CursorCall) -> Rows:
    """The rows of a bound cursor for these arguments."""
    cursor = frame.body.variables[call.slot].cursor
    assert cursor is not None, "the parser met a bound cursor"
    for slot, fragment in zip(cursor.slots, call.arguments, strict=True):
        variable = frame.body.variables[slot]
        store(frame, slot, *await value_of(frame, fragment, (variable.type, variable.typmod)))
    return await _rows(frame, cursor.query)


async def _rows(frame: Frame, query: syntax.Fragment | syntax.Dynamic) -> Rows:
    if frame.body.changes_current and isinstance(query, syntax.Fragment):
        query.keyed = True
    return await rows_of(frame, query, AS_FETCHED)


async def do_open(frame: Frame, statement: syntax.Open) -> None:
    """OPEN."""
    host, name = frame.host, frame.values[statement.slot]
    if name is None:
        variable = frame.body.variables[statement.slot]
        if variable.constant:
            raise QueryError(f'variable "{variable.name}" is declared CONSTANT', "22005")
        name = host.routines.portal_name()
    if name in host.cursors:
        raise QueryError(f'cursor "{name}" already in use', "42P03")
    source = statement.source
    rows = await rows_of_bound(frame, source) if isinstance(source, syntax.CursorCall) else await _rows(frame, source)
    if not rows.columns:
        let_go(rows.rows)
        raise QueryError("cannot open a cursor for a statement that returns no rows", "42P11")
    host.cursors[name] = host.routines.make_cursor(name, rows, statement.scroll, host.account)
    frame.values[statement.slot] = name


def _cursor(frame: Frame, slot: int) -> Any:
    name = frame.values[slot]
    if name is None:
        raise QueryError(f'cursor variable "{frame.body.variables[slot].name}" is null', "22004")
    found = frame.host.cursors.get(name)
    if found is None:
        raise QueryError(f'cursor "{name}" does not exist', "34000")
    return found


async def fetch(frame: Frame, statement: syntax.Fetch) -> Rows:
    """Execute FETCH or MOVE. Returns the row count, and for FETCH the first row."""
    cursor = _cursor(frame, statement.slot)
    count: int | None = 1
    if statement.count is not None:
        count, _ = await value_of(frame, statement.count, (oids.INT4, -1))
        if count is None:
            raise QueryError("relative or absolute cursor position is null", "22004")
    word, _, everything = statement.direction.partition(" ")
    if everything:
        count = None
    if word == "absolute" or word in ("first", "last"):
        rows = await cursor.absolute({"first": 1, "last": -1}.get(word, count))
    elif word == "relative":
        rows = await cursor.relative(count)
    elif word in ("prior", "backward"):
        rows = await cursor.backward(count)
    elif statement.into is None:
        return Rows(cursor.columns, [], await cursor.skip(count))
    else:
        rows = await cursor.forward(count)
    try:
        return Rows(cursor.columns, [rows[0]] if rows else [], len(rows))
    finally:
        let_go(rows)


async def do_close(frame: Frame, statement: syntax.Close) -> None:
    """CLOSE."""
    await _cursor(frame, statement.slot).close()
    del frame.host.cursors[frame.values[statement.slot]]
