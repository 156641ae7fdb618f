"""Implements PREPARE, EXECUTE and DEALLOCATE, and the cursor statements DECLARE, FETCH, MOVE and CLOSE."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from shardforge.errors import QueryError, TransactionError
from shardforge.sql.bind import BindEnvironment, bind_scalar, resolve_type_name
from shardforge.sql.execute.context import AS_FETCHED
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.parse import Node
from shardforge.sql.routines.fragments import with_row_keys
from shardforge.sql.session.plan_cache.prepared import Prepared, release_all
from shardforge.sql.session.results.cursors import Cursor, RowSource, close_cursors, counted, fetched, once
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.admission import require_recent_catalog
from shardforge.sql.session.transaction.table_locks import prepare_locked

FETCH_ALL = 2**63 - 1


def find(session: SessionState, name: str) -> Prepared:
    """Return the prepared statement with this name. Raises: 26000 if there is none."""
    found = session.prepared.get(name)
    if found is None:
        raise QueryError(f'prepared statement "{name}" does not exist', "26000")
    return found


async def prepare(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """PREPARE name (types) AS statement."""
    name = node["name"]
    if name in session.prepared:
        raise QueryError(f'prepared statement "{name}" already exists', "42P05")
    types = written_types(session, node, prepared.text)
    inner = replace(prepared.statement, node=node["query"])
    session.prepared[name] = replace(
        await prepare_locked(session, inner, types, part="query", lifts=False), by_sql=True
    )
    return Outcome("PREPARE")


def written_types(session: SessionState, node: Node, text: str) -> tuple[int, ...]:
    """The types that a PREPARE declares for its parameters."""
    environment = _environment(session, text)
    written = [resolve_type_name(item["TypeName"], environment) for item in node.get("argtypes", [])]
    return tuple(one.domain or one.oid for one in written)


def _environment(session: SessionState, text: str) -> BindEnvironment:
    return BindEnvironment(session.catalog, session.search_path, session.settings, text=text)


async def execute(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """EXECUTE name (values)."""
    if any("A_Const" not in argument for argument in node.get("params", ())):  # it may call a user-defined function
        await require_recent_catalog(session)
    return await session.runner.run(*executed(session, node, prepared.text))


def executed(session: SessionState, node: Node, text: str) -> tuple[Prepared, list[Any]]:
    """The prepared statement that an EXECUTE names, and its values. Raises: 26000, 42601."""
    known = find(session, node["name"])
    target = session.refreshed(known)
    if target is not known and session.overlay is None:  # do not keep a plan built on uncommitted DDL
        target = session.prepared[node["name"]] = replace(target, by_sql=known.by_sql)
    arguments = node.get("params", [])
    if len(arguments) != len(target.parameter_types):
        raise QueryError(
            f'wrong number of parameters for prepared statement "{node["name"]}"',
            "42601",
            detail=f"Expected {len(target.parameter_types)} parameters but got {len(arguments)}.",
        )
    environment = _environment(session, text)
    context = session.context()
    values = []
    for position, (argument, type_oid) in enumerate(zip(arguments, target.parameter_types, strict=True)):
        domain = target.parameter_domains.get(position, 0)
        expression = bind_scalar(argument, environment, target_type=type_oid, domain=domain)
        values.append(compile_expression(expression, {})((), context))
    return target, values


async def deallocate(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """DEALLOCATE name | ALL."""
    name = node.get("name")
    if name is None:
        release_all(session.prepared)
        return Outcome("DEALLOCATE ALL")
    find(session, name)
    session.prepared.pop(name, None)
    return Outcome("DEALLOCATE")


# ---------------------------------------------------------------- cursors

CURSOR_BINARY, CURSOR_SCROLL, CURSOR_NO_SCROLL, CURSOR_HOLD = 0x1, 0x2, 0x4, 0x20


async def declare(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """DECLARE name CURSOR FOR query."""
    name, options = node["portalname"], node.get("options", 0)
    hold = bool(options & CURSOR_HOLD)
    if not hold and not session.shares_transaction and not session.routines.running:
        raise TransactionError("DECLARE CURSOR can only be used in transaction blocks", "25P01")
    if name in session.cursors:
        raise QueryError(f'cursor "{name}" already exists', "42P03")
    if "intoClause" in node["query"]["SelectStmt"]:
        raise QueryError("SELECT ... INTO is not allowed here", "42601")
    locks = "lockingClause" in node["query"]["SelectStmt"]
    if locks and options & CURSOR_SCROLL:
        message = "DECLARE SCROLL CURSOR ... FOR UPDATE is not supported"
        raise QueryError(message, "0A000", detail="Scrollable cursors must be READ ONLY.", hint="Remove SCROLL.")
    session.transaction()  # ending the transaction closes the cursor, so one must exist
    query = replace(prepared.statement, node=node["query"])
    inner = await prepare_locked(session, query, prepared.parameter_types, prepared.variables, part="query")
    prepared.take_miss(inner)
    inner = with_row_keys(inner, session.catalog, session.search_path, session.access, session.runner.prepare_part)
    prepared.take_miss(inner)
    outcome = await session.runner.run(inner, params, AS_FETCHED)
    source = RowSource(inner.columns or (), outcome.batches or once(outcome.rows or []))
    if inner.executable is None or not inner.executable.has_effects:
        await source.begin()  # start now: a columnar scan takes its read timestamp at the first fetch
    scroll, binary = not (options & CURSOR_NO_SCROLL or locks), bool(options & CURSOR_BINARY)
    session.cursors[name] = Cursor(
        name, source, session.account, scroll=scroll, hold=hold, statement=prepared.text, binary=binary
    )
    return Outcome("DECLARE CURSOR")


def _cursor(session: SessionState, name: str) -> Cursor:
    found = session.cursors.get(name)
    if found is None:
        raise QueryError(f'cursor "{name}" does not exist', "34000")
    return found


async def fetch(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """FETCH and MOVE, in every direction."""
    cursor = _cursor(session, node["portalname"])
    count = int(node.get("howMany", 0))
    direction = node.get("direction", "FETCH_FORWARD")
    amount = None if abs(count) >= FETCH_ALL else abs(count)
    if direction == "FETCH_ABSOLUTE":
        rows = await cursor.absolute(count)
    elif direction == "FETCH_RELATIVE":
        rows = await cursor.relative(count)
    elif (direction == "FETCH_BACKWARD") != (count < 0):
        rows = await cursor.backward(amount)
    elif count == 0:
        rows = await cursor.relative(0)
    elif node.get("ismove"):
        return Outcome(f"MOVE {await cursor.skip(amount)}")
    else:
        rows = await cursor.forward(amount)
    return Outcome(f"MOVE {counted(rows)}") if node.get("ismove") else fetched(cursor.columns, rows)


def fetches_binary(session: SessionState, prepared: Prepared) -> bool:
    """Whether a statement that has run is a FETCH from a BINARY cursor."""
    return prepared.kind == "fetchstmt" and _cursor(session, prepared.node["FetchStmt"]["portalname"]).binary


async def close(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """CLOSE name | ALL."""
    name = node.get("portalname")
    if name is None:
        await close_cursors(session.cursors)
        return Outcome("CLOSE CURSOR ALL")
    await _cursor(session, name).close()
    del session.cursors[name]
    return Outcome("CLOSE CURSOR")
