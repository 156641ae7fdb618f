"""Implements RAISE, ASSERT and GET DIAGNOSTICS, and formats the context lines of errors.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (exec_stmt_raise, exec_stmt_getdiag).
"""

from __future__ import annotations

import re
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.routines import syntax
from shardforge.sql.routines.assignment import put
from shardforge.sql.routines.conditions import checked_state, states_of
from shardforge.sql.routines.conversion import shown
from shardforge.sql.routines.fragments import truth_of, value_of
from shardforge.sql.routines.frame import Frame
from shardforge.sql.types import oids

_FIELDS: Final = {
    "returned_sqlstate": "sqlstate",
    "column_name": "column",
    "constraint_name": "constraint",
    "pg_datatype_name": "datatype",
    "message_text": "message",
    "table_name": "table",
    "schema_name": "schema",
    "pg_exception_detail": "detail",
    "pg_exception_hint": "hint",
    "pg_exception_context": "context",
}


async def _message(frame: Frame, statement: syntax.Raise) -> str:
    assert statement.message is not None, "there is a format"
    values = [shown(*await value_of(frame, fragment), frame.context) for fragment in statement.arguments]
    return re.sub(r"%%?", lambda found: "%" if found[0] == "%%" else values.pop(0), statement.message)


async def do_raise(frame: Frame, statement: syntax.Raise) -> None:
    """RAISE."""
    if not statement.level:
        if not frame.errors:
            raise QueryError("RAISE without parameters cannot be used outside an exception handler", "0Z002")
        raise frame.errors[-1]
    fields: dict[str, Any] = {}
    state, condition, message = statement.condition, statement.name, None
    if statement.message is not None:
        message = await _message(frame, statement)
    for name, fragment in statement.options:
        value, type_oid = await value_of(frame, fragment)
        if value is None:
            raise QueryError("RAISE statement option cannot be null", "22004")
        text = shown(value, type_oid, frame.context)
        if name in fields or (name == "errcode" and state) or (name == "message" and message is not None):
            raise QueryError(f"RAISE option already specified: {name.upper()}", "42601")
        if name == "errcode":
            state = checked_state(text) if len(text) == 5 and text.upper() == text else states_of(text)[0]
            condition = text
        elif name == "message":
            message = text
        else:
            fields[name] = text
    if message is None:
        message = condition or ("P0001" if statement.level == "exception" else "00000")
    if statement.level == "exception":
        raise QueryError(message, state or "P0001", **fields)
    state = state or ("01000" if statement.level == "warning" else "00000")
    frame.host.notice(statement.level.upper(), state, message, **fields, context=frame.host.routines.call_stack())
    frame.host.channels.speak()  # send the notice now: it may report a long statement's progress


async def do_assert(frame: Frame, statement: syntax.Assert) -> None:
    """ASSERT."""
    if frame.host.settings.get("plpgsql.check_asserts") == "off" or await truth_of(frame, statement.condition):
        return
    message = None
    if statement.message is not None:
        message, _ = await value_of(frame, statement.message, (oids.TEXT, -1))
    raise QueryError("assertion failed" if message is None else message, "P0004")


async def do_diagnostics(frame: Frame, statement: syntax.Diagnostics) -> None:
    """GET [STACKED] DIAGNOSTICS."""
    if statement.stacked and not frame.errors:
        raise QueryError("GET STACKED DIAGNOSTICS cannot be used outside an exception handler", "0Z002")
    for target, item in statement.items:
        if item == "row_count":
            put(frame, target, frame.count, oids.INT8)
        elif item == "pg_routine_oid":
            put(frame, target, 0 if frame.body.routine is None else frame.body.routine.id, oids.OID)
        elif item == "pg_context":
            put(frame, target, frame.host.routines.call_stack(), oids.TEXT)
        else:
            put(frame, target, getattr(frame.errors[-1], _FIELDS[item]), oids.TEXT)


def where(frame: Frame) -> str:
    """Describe the running statement, for an error's context."""
    if frame.body.language == "sql":
        return f"SQL function {frame.body.name} statement {frame.line}"
    if frame.body.language == "python":
        return f"Python function {frame.body.name}"
    location = f"PL/pgSQL function {frame.body.name}" + (f" line {frame.line} {frame.word}" if frame.line else "")
    query = frame.query
    if query is None:
        return location
    if query.assignment:
        return f'PL/pgSQL assignment "{query.assignment}"\n{location}'
    return f'SQL {"statement" if query.is_statement else "expression"} "{query.text}"\n{location}'
