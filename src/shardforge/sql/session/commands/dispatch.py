"""Finds the function for each statement that has no plan, and carries out the short ones, such as SHOW and DISCARD.

`_TABLE` and the instance's features name the function for each parse node. Any other statement goes to `sql.ddl`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from shardforge.errors import TransactionError, unsupported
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
from shardforge.sql.session.ddl import restricted
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.ddl.leftovers import forget_leftovers
from shardforge.sql.session.plan_cache.cache import COMMAND_TEXT_MAX
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.resources import temporary
from shardforge.sql.session.results.cursors import close_cursors
from shardforge.sql.session.results.outcome import Outcome, text_columns
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.settings.parameters import parameter
from shardforge.sql.session.transaction import read_only
from shardforge.sql.session.transaction.admission import take_lasting_snapshot
from shardforge.sql.session.transaction.control import TransactionControl

Run = Callable[[TransactionControl, Node, Prepared, Sequence[Any]], Awaitable[Outcome]]

_WITHOUT_SNAPSHOT: Final = frozenset(
    {"TransactionStmt", "LockStmt", "VariableSetStmt", "VariableShowStmt", "ConstraintsSetStmt", "FetchStmt"}
    | {"ListenStmt", "NotifyStmt", "UnlistenStmt", "CheckPointStmt"}
)
"""Source: PostgreSQL 15, src/backend/tcop/pquery.c (PlannedStmtRequiresSnapshot)."""


def result_columns(
    node: Node, session: TransactionControl, variables: Variables | None = None
) -> tuple[OutputColumn, ...] | None:
    """The result columns of a utility statement, known before it runs; None for one without rows."""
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


def returns_others(prepared: Prepared) -> bool:
    """Whether its columns are those of a cursor or statement that it names, and so may be others each time."""
    return prepared.kind in ("fetchstmt", "executestmt")


def run(session: TransactionControl, prepared: Prepared, params: Sequence[Any]) -> Awaitable[Outcome]:
    """Carry out a utility statement."""
    ((name, node),) = prepared.node.items()
    if session.settings.restricted:
        restricted.check_statement(name, node)
    if session.settings.sees_newest or name in _WITHOUT_SNAPSHOT:
        return _run(session, name, prepared, params)
    return _run_with_snapshot(session, name, prepared, params)


async def _run_with_snapshot(
    session: TransactionControl, name: str, prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    """Carry out a statement that takes the transaction's snapshot, if it is the first one.

    A body runs at that snapshot. Other statements lock their tables first, so that no DDL on these is newer than it.
    """
    if name in ("DoStmt", "CallStmt"):
        await take_lasting_snapshot(session)
    outcome = await _run(session, name, prepared, params)
    if session.shares_transaction or session.open_transaction is not None:
        await take_lasting_snapshot(session)
    return outcome


def _run(session: TransactionControl, name: str, prepared: Prepared, params: Sequence[Any]) -> Awaitable[Outcome]:
    if name == "UpdateStmt" and prepared.steps is None:  # no rules hold for it
        return revalidation.run(session, prepared, params)
    function = _TABLE.get(name) or session.instance.features.statements.get(name)
    if function is not None:
        return function(session, prepared.node[name], prepared, params)
    return _ddl(session, prepared)


def try_run(session: TransactionControl, prepared: Prepared) -> Outcome | Parked | None:
    """`Session.try_run` for the commands that most transactions have. Each declines where `run` has more to do."""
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
    forget_leftovers(session.instance)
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
    """LISTEN."""
    session.channels.listen(node["conditionname"])
    return Outcome("LISTEN")


async def _unlisten(
    session: TransactionControl, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    """UNLISTEN, of one channel or of all."""
    session.channels.unlisten(node.get("conditionname", ""))
    return Outcome("UNLISTEN")


async def _notify(
    session: TransactionControl, node: dict[str, Any], prepared: Prepared, params: Sequence[Any]
) -> Outcome:
    """NOTIFY."""
    session.channels.notify(node["conditionname"], node.get("payload", ""))
    return Outcome("NOTIFY")


async def _refused(session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    raise unsupported(_REFUSED[next(iter(prepared.node))])


_REFUSED = {
    "MergeStmt": "MERGE",
    "LoadStmt": "LOAD",
}

_TABLE: dict[str, Run] = {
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
    **dict.fromkeys(_REFUSED, _refused),
}
