"""Finds the function for each statement that has no plan, and carries out the short ones, such as BEGIN and SET.

`_TABLE` and the instance's features name the function for each parse node. Any other statement goes to `sql.ddl`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

from shardforge.errors import QueryError, TransactionError, unsupported
from shardforge.sql.bind.environment import Variables
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.ddl import execute_ddl
from shardforge.sql.ddl.set_clauses import constant, value_of
from shardforge.sql.parse import Node
from shardforge.sql.routines.host import TRANSACTION_MODES
from shardforge.sql.session.commands import (
    alter_system,
    concurrently,
    explain,
    prepared_sql,
    query_tables,
    revalidation,
    rules,
    set_constraints,
    shard_view,
)
from shardforge.sql.session.commands import call as calling
from shardforge.sql.session.ddl import restricted
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.ddl.leftovers import forget_leftovers
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.resources import temporary
from shardforge.sql.session.results.cursors import close_cursors
from shardforge.sql.session.results.outcome import Outcome, text_columns
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.settings.parameters import parameter
from shardforge.sql.session.settings.roles import SESSION
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.session.transaction import commit_key, read_only, shared_snapshots
from shardforge.sql.session.transaction.control import TransactionControl

Run = Callable[[TransactionControl, Node, Prepared, Sequence[Any]], Awaitable[Outcome]]

_BEGIN_TAGS = {"TRANS_STMT_BEGIN": "BEGIN", "TRANS_STMT_START": "START TRANSACTION"}
_OF_PREPARED = {
    "TRANS_STMT_COMMIT_PREPARED": "COMMIT PREPARED",
    "TRANS_STMT_ROLLBACK_PREPARED": "ROLLBACK PREPARED",
}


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
    if name == "UpdateStmt" and prepared.steps is None:  # no rules hold for it
        return revalidation.run(session, prepared, params)
    function = _TABLE.get(name) or session.instance.features.statements.get(name)
    if function is not None:
        return function(session, node, prepared, params)
    return _ddl(session, prepared)


def try_run(session: TransactionControl, prepared: Prepared) -> Outcome | Parked | None:
    """`Session.try_run` for a plain COMMIT, and for a BEGIN that asks for what is so anyway."""
    if prepared.kind != "transactionstmt" or not session.settings.fast_paths:
        return None
    node = prepared.node["TransactionStmt"]
    if session.in_block:
        return session.park_commit() if node["kind"] == "TRANS_STMT_COMMIT" and not node.get("chain") else None
    tag = _BEGIN_TAGS.get(node["kind"])
    if tag is None:
        return None
    settings = session.settings
    if "options" in node and any(settings.show(name) != value for name, value in _modes(node["options"])):
        return None
    session.begin_block()
    return Outcome(tag)


async def _ddl(session: TransactionControl, prepared: Prepared) -> Outcome:
    if session.read_only and not read_only.allows(session, prepared.node):
        hint = "" if session.stale is None else session.stale.hint
        raise read_only.refusal(read_only.command_name(prepared.node), hint)
    forget_leftovers(session.instance)
    tag = await concurrently.run(session, prepared.node, prepared.text)
    if tag is not None:
        return Outcome(tag)
    with session.transaction().as_of_now():
        return Outcome(await execute_ddl(prepared.node, begin_ddl(session), prepared.text))


# ---------------------------------------------------------------- transactions


def _transaction(
    session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]
) -> Awaitable[Outcome]:
    kind = node["kind"]
    if kind in ("TRANS_STMT_COMMIT", "TRANS_STMT_ROLLBACK"):
        return _end(session, node, commit=kind == "TRANS_STMT_COMMIT")
    return _within(session, node, kind)


async def _within(session: TransactionControl, node: Node, kind: str) -> Outcome:
    """A statement of transaction control that does not end the transaction."""
    if kind in _BEGIN_TAGS:
        if session.in_block:
            session.notice("WARNING", "25001", "there is already a transaction in progress")
        else:
            session.begin_block()
        _set_modes(session, node.get("options", []), prefix="transaction_")
        return Outcome(_BEGIN_TAGS[kind])
    if kind in ("TRANS_STMT_SAVEPOINT", "TRANS_STMT_RELEASE", "TRANS_STMT_ROLLBACK_TO"):
        word = {"TRANS_STMT_SAVEPOINT": "SAVEPOINT", "TRANS_STMT_RELEASE": "RELEASE SAVEPOINT"}.get(
            kind, "ROLLBACK TO SAVEPOINT"
        )
        if not session.in_block:
            raise TransactionError(f"{word} can only be used in transaction blocks", "25P01")
        name = node["savepoint_name"]
        if kind == "TRANS_STMT_SAVEPOINT":
            session.savepoints.begin(name)
            return Outcome("SAVEPOINT")
        if kind == "TRANS_STMT_RELEASE":
            session.savepoints.release(name)
            return Outcome("RELEASE")
        session.savepoints.rolls_back = True
        try:
            await session.savepoints.rollback_to(name)
        finally:
            session.savepoints.rolls_back = False
        return Outcome("ROLLBACK")
    if kind != "TRANS_STMT_PREPARE":
        if session.in_block:
            raise TransactionError(f"{_OF_PREPARED[kind]} cannot run inside a transaction block", "25001")
        raise QueryError(f'prepared transaction with identifier "{node["gid"]}" does not exist', "42704")
    if not session.in_block:
        session.notice("WARNING", "25P01", "there is no transaction in progress")
        return Outcome("ROLLBACK")
    raise unsupported("PREPARE TRANSACTION")


async def _end(session: TransactionControl, node: Node, *, commit: bool) -> Outcome:
    if not session.in_block:
        if node.get("chain"):
            word = "COMMIT" if commit else "ROLLBACK"
            raise TransactionError(f"{word} AND CHAIN can only be used in transaction blocks", "25P01")
        session.notice("WARNING", "25P01", "there is no transaction in progress")
    modes = [(name, session.settings.show(name)) for name in TRANSACTION_MODES] if node.get("chain") else []
    if commit:
        committed = await session.commit()
    else:
        await session.rollback()
        committed = False
    if node.get("chain"):
        session.begin_block()
        for name, value in modes:
            session.settings.set(name, value, local=True)
    return Outcome("COMMIT" if committed else "ROLLBACK")


async def _set_transaction(session: TransactionControl, options: list[Node]) -> None:
    """SET TRANSACTION. After COMMIT in a body the next transaction is there already, and gives way to another."""
    begun = session.open_transaction if session.routines.running else None
    unused = begun is not None and not (begun.has_read or begun.snapshot or begun.locks or begun.has_written)
    if begun is not None and unused:
        await begun.rollback()
        session.take_back(None)
    _set_modes(session, options, prefix="transaction_")
    if unused:
        session.context().transaction = session.transaction()


def _set_modes(session: TransactionControl, options: list[Node], *, prefix: str) -> None:
    for setting, value in _modes(options):
        name = setting.removeprefix("transaction_")
        if prefix == "transaction_":
            _check_mode(session, name, value)
        session.settings.set(prefix + name, value, local=prefix == "transaction_")


def _modes(options: list[Node]) -> Iterator[tuple[str, str]]:
    """(setting, value) of what a transaction is to be."""
    for option in options:
        element = option["DefElem"]
        name, value = element["defname"], constant(element["arg"])
        if name in ("transaction_read_only", "transaction_deferrable"):
            value = "on" if value in ("1", "on", "true") else "off"
        yield name, value


def _check_mode(session: TransactionControl, name: str, value: str) -> None:
    """A transaction that has run a query keeps its isolation, and does not become read-write."""
    if session.open_transaction is None or value == session.settings.show(f"transaction_{name}"):
        return
    if name == "isolation":
        words = "must not be called in a subtransaction" if session.savepoints else "must be called before any query"
        raise TransactionError(f"SET TRANSACTION ISOLATION LEVEL {words}", "25001")
    if name == "read_only" and value == "off":
        raise TransactionError("transaction read-write mode must be set before any query", "25001")


# ---------------------------------------------------------------- settings


async def _set(session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    kind, name, local = node["kind"], node.get("name", ""), node.get("is_local", False)
    if local and not session.shares_transaction and not session.routines.running:
        session.notice("WARNING", "25P01", "SET LOCAL can only be used in transaction blocks")
    settings = session.settings
    if kind == "VAR_SET_VALUE":
        if name == "log_level":
            if session.access is not None:
                raise QueryError(f'permission denied to set parameter "{name}"', "42501")
            value = value_of(node)
            settings.set(name, value, local=local)
            session.instance.set_log_level(settings.show(name))
        else:
            value = value_of(node)
            if name.lower().startswith("transaction_"):
                _check_mode(session, name.lower().removeprefix("transaction_"), value.lower())
            settings.set(name, value, local=local)
            if name.lower() == COMMIT_KEY:
                await commit_key.announce(session)
    elif kind == "VAR_SET_MULTI" and name == "TRANSACTION":
        if not session.shares_transaction and not session.routines.running:
            session.notice("WARNING", "25P01", "SET TRANSACTION can only be used in transaction blocks")
        await _set_transaction(session, node["args"])
    elif kind == "VAR_SET_MULTI" and name == "TRANSACTION SNAPSHOT":
        await shared_snapshots.adopt(session, session.savepoints, constant(node["args"][0]))
    elif kind == "VAR_SET_MULTI" and name == "SESSION CHARACTERISTICS":
        _set_modes(session, node["args"], prefix="default_transaction_")
    elif kind == "VAR_RESET_ALL":
        settings.reset_all()
    elif kind in ("VAR_RESET", "VAR_SET_DEFAULT"):
        settings.reset(name)
    elif kind == "VAR_SET_CURRENT":
        settings.set(name, settings.show(name), local=local)
    else:
        raise unsupported(f"SET {name}")
    if not session.in_block or name.lower().startswith("default_transaction_"):
        session.adopt_transaction_defaults()
    return Outcome("RESET" if kind.startswith("VAR_RESET") else "SET")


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
        prepared_sql.deallocate_all(session)
        session.settings.reset(SESSION)
        session.settings.reset_all()
        session.channels.unlisten()
        session.advisory.release_all()
    if target in ("DISCARD_ALL", "DISCARD_TEMP"):
        await temporary.discard(session, session.runner.execute)
    if target in ("DISCARD_ALL", "DISCARD_SEQUENCES"):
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
    "TransactionStmt": _transaction,
    "VariableSetStmt": _set,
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
