"""Dispatches utility statements to their handlers, and implements the short ones, such as SHOW and DISCARD.

`_HANDLERS` and the instance's features map each parse node to its handler. All other statements go to `sql.ddl`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from shardforge.errors import TransactionError
from shardforge.sql.bind.environment import Variables
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.ddl import execute_ddl
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.parse import Node
from shardforge.sql.session.commands import (
    alter_system,
    blocks,
    concurrently,
    explain,
    prepared_sql,
    query_tables,
    revalidation,
    rules,
    set_constraints,
    set_parameter,
    shard_view,
)
from shardforge.sql.session.commands import call as calling
from shardforge.sql.session.ddl import events, restricted
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.plan_cache.cache import COMMAND_TEXT_MAX
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.resources import temporary
from shardforge.sql.session.results.cursors import close_cursors
from shardforge.sql.session.results.outcome import Outcome, text_columns
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.settings.parameters import parameter
from shardforge.sql.session.transaction import read_only
from shardforge.sql.session.transaction.admission import take_transaction_snapshot
from shardforge.sql.session.transaction.control import TransactionControl

Run = Callable[[TransactionControl, Node, Prepared, Sequence[Any]], Awaitable[Outcome]]

_WITHOUT_SNAPSHOT: Final = frozenset(
    {"TransactionStmt", "LockStmt", "VariableSetStmt", "VariableShowStmt", "ConstraintsSetStmt", "FetchStmt"}
    | {"ListenStmt", "NotifyStmt", "UnlistenStmt", "CheckPointStmt"}
)
"""The commands that take no snapshot.

Source: PostgreSQL 15, src/backend/tcop/pquery.c (PlannedStmtRequiresSnapshot).
"""


def result_columns(
    node: Node, session: TransactionControl, variables: Variables | None = None
) -> tuple[OutputColumn, ...] | None:
    """Return the result columns of a utility statement before it runs, or None if it returns no rows."""
    match node:
        case {"VariableShowStmt": {"name": "all"}}:
            return text_columns("name", "setting", "description")
        case {"VariableShowStmt": {"name": shard_view.NAME}}:
            return shard_view.COLUMNS
        case {"VariableShowStmt": {"name": name}}:
            return text_columns(name if "." in name else parameter(name).name)
        case {"CallStmt": call}:
            return calling.called_columns(session, call, variables)
        case {"ExplainStmt": explained}:
            return explain.columns_of(explained)
        case {"FetchStmt": {"portalname": name, **rest}}:
            cursor = session.cursors.get(name)
            return cursor.columns if cursor is not None and not rest.get("ismove") else None
        case {"ExecuteStmt": {"name": name}}:
            return session.refreshed(prepared_sql.find(session, name)).columns
    return None


def has_indirect_columns(prepared: Prepared) -> bool:
    """Whether the result columns come from a named cursor or statement, and so can differ between executions."""
    return prepared.kind in ("fetchstmt", "executestmt")


def run(session: TransactionControl, prepared: Prepared, params: Sequence[Any]) -> Awaitable[Outcome]:
    """Run a utility statement."""
    ((name, node),) = prepared.node.items()
    if session.settings.restricted:
        restricted.check_statement(name, node)
    if session.settings.sees_newest or name in _WITHOUT_SNAPSHOT:
        return _run(session, name, prepared, params)
    return _run_with_snapshot(session, name, prepared, params)


async def _run_with_snapshot(
    session: TransactionControl, name: str, prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    """Run a statement that takes the transaction's snapshot if none has been taken yet.

    DO and CALL take the snapshot first, because their body reads from it. Other statements take it after locking their
    tables, so that no DDL on those tables is newer than the snapshot.
    """
    if name in ("DoStmt", "CallStmt"):
        await take_transaction_snapshot(session)
    outcome = await _run(session, name, prepared, params)
    if session.shares_transaction or session.open_transaction is not None:
        await take_transaction_snapshot(session)
    return outcome


def _run(session: TransactionControl, name: str, prepared: Prepared, params: Sequence[Any]) -> Awaitable[Outcome]:
    if name not in _WITHOUT_SNAPSHOT and events.may_fire(session, prepared.node):
        return events.run(session, prepared.node, partial(_handle, session, name, prepared, params))
    return _handle(session, name, prepared, params)


def _handle(session: TransactionControl, name: str, prepared: Prepared, params: Sequence[Any]) -> Awaitable[Outcome]:
    if name == "UpdateStmt" and prepared.steps is None:  # an UPDATE with neither a plan nor rules: pg_constraint
        return revalidation.run(session, prepared, params)
    function = _HANDLERS.get(name) or session.instance.features.statements.get(name)
    if function is not None:
        return function(session, prepared.node[name], prepared, params)
    return _ddl(session, prepared)


def try_run(session: TransactionControl, prepared: Prepared) -> Outcome | Parked | None:
    """Implement `Session.try_run` for the most common commands. Each declines if it needs the full `run`."""
    if not session.settings.fast_paths or session.settings.restricted:
        return None
    if prepared.kind == "transactionstmt":
        return blocks.try_run(session, prepared.node["TransactionStmt"])
    if prepared.kind == "variablesetstmt" and len(prepared.text) <= COMMAND_TEXT_MAX:
        return set_parameter.try_run(session, prepared.node["VariableSetStmt"])
    return None


async def _ddl(session: TransactionControl, prepared: Prepared) -> Outcome:
    if session.read_only and not read_only.allows(session, prepared.node):
        raise read_only.refusal(command_name(prepared.node), session.read_only_hint)
    tag = await concurrently.run(session, prepared.node, prepared.text)
    if tag is not None:
        return Outcome(tag)
    with session.transaction().as_of_now():
        return Outcome(await execute_ddl(prepared.node, begin_ddl(session), prepared.text))


async def _show(session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    name = node["name"]
    columns = result_columns({"VariableShowStmt": node}, session)
    if name == shard_view.NAME:
        return Outcome("SHOW", columns, rows=await shard_view.rows(session, node.get("relation")))
    if name == "all":
        known = [setting for setting in session.settings.all() if "." not in setting.name]
        return Outcome("SHOW", columns, rows=[(s.name, s.shown, s.row.short_desc if s.row else "") for s in known])
    return Outcome("SHOW", columns, rows=[(session.settings.show(name),)])


async def _discard(session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    target = node["target"]
    if target == "DISCARD_ALL":
        if session.in_block:
            raise TransactionError("DISCARD ALL cannot run inside a transaction block", "25001")
        await close_cursors(session.cursors)
        session.discard_all()
    if target in ("DISCARD_ALL", "DISCARD_TEMP"):
        await temporary.discard(session, session.runner.execute)
    if target == "DISCARD_SEQUENCES":
        session.sequences.forget()
    return Outcome(target.replace("_", " "))


async def _listen(
    session: TransactionControl, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    session.channels.listen(node["conditionname"])
    return Outcome("LISTEN")


async def _unlisten(
    session: TransactionControl, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    """Run UNLISTEN, for one channel or for all."""
    session.channels.unlisten(node.get("conditionname", ""))
    return Outcome("UNLISTEN")


async def _notify(
    session: TransactionControl, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    session.channels.notify(node["conditionname"], node.get("payload", ""))
    return Outcome("NOTIFY")


_HANDLERS: dict[str, Run] = {
    "TransactionStmt": blocks.run,
    "VariableSetStmt": set_parameter.run,
    "VariableShowStmt": _show,
    "ConstraintsSetStmt": set_constraints.run,
    "AlterSystemStmt": alter_system.run,
    "DiscardStmt": _discard,
    "ListenStmt": _listen,
    "UnlistenStmt": _unlisten,
    "NotifyStmt": _notify,
    "PrepareStmt": prepared_sql.prepare,
    "ExecuteStmt": prepared_sql.execute,
    "DeallocateStmt": prepared_sql.deallocate,
    "DeclareCursorStmt": prepared_sql.declare,
    "FetchStmt": prepared_sql.fetch,
    "ClosePortalStmt": prepared_sql.close,
    "ExplainStmt": explain.run,
    "DoStmt": calling.do,
    "CallStmt": calling.call,
    "CreateTableAsStmt": query_tables.create,
    "SelectStmt": query_tables.create,
    **dict.fromkeys(("InsertStmt", "UpdateStmt", "DeleteStmt"), rules.run),
    "RefreshMatViewStmt": query_tables.refresh,
}
