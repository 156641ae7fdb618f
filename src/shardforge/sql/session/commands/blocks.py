"""Implements transaction control: BEGIN, COMMIT, ROLLBACK, savepoints and transaction modes.

These make up as much as half of an application's statements. `try_run` therefore handles them without a coroutine
whenever they neither wait nor warn, using the same functions as `run`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Any, Final

from shardforge.errors import QueryError, TransactionError, unsupported
from shardforge.scheduler.yielding import run_to_end
from shardforge.sql.ddl.set_clauses import constant
from shardforge.sql.parse import Node
from shardforge.sql.routines.host import TRANSACTION_MODES
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.transaction.control import TransactionControl

_COMMIT: Final = "TRANS_STMT_COMMIT"
_ROLLBACK: Final = "TRANS_STMT_ROLLBACK"
_SAVEPOINT: Final = "TRANS_STMT_SAVEPOINT"
_RELEASE: Final = "TRANS_STMT_RELEASE"
_BEGIN_TAGS: Final = {"TRANS_STMT_BEGIN": "BEGIN", "TRANS_STMT_START": "START TRANSACTION"}
_SAVEPOINT_COMMANDS: Final = {
    _SAVEPOINT: "SAVEPOINT",
    _RELEASE: "RELEASE SAVEPOINT",
    "TRANS_STMT_ROLLBACK_TO": "ROLLBACK TO SAVEPOINT",
}
_PREPARED_COMMANDS: Final = {
    "TRANS_STMT_COMMIT_PREPARED": "COMMIT PREPARED",
    "TRANS_STMT_ROLLBACK_PREPARED": "ROLLBACK PREPARED",
}


def try_run(session: TransactionControl, node: Node) -> Outcome | Parked | None:
    """Run a statement without waiting, or up to its commit. Returns None, with no effect, if `run` is needed."""
    kind: str = node["kind"]
    if not session.in_block:
        # Decline if setting a mode could fail (after a query, or in recovery): the block would already have begun.
        may_fail = "options" in node and (session.open_transaction is not None or session.in_recovery)
        return run_to_end(_begin, session, node) if kind in _BEGIN_TAGS and not may_fail else None
    if kind in (_SAVEPOINT, _RELEASE):
        return run_to_end(_set_or_release, session, node)
    if kind not in (_COMMIT, _ROLLBACK) or node.get("chain"):
        return None
    if kind == _ROLLBACK:
        return Outcome("ROLLBACK") if session.try_end(committed=False) else None
    return Outcome("COMMIT") if session.try_end(committed=True) else session.park_commit()


def run(session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]) -> Awaitable[Outcome]:
    """Run any transaction control statement."""
    kind = node["kind"]
    if kind in (_COMMIT, _ROLLBACK):
        return _end(session, node, commit=kind == _COMMIT)
    return _run_non_ending(session, node, kind)


def _begin(session: TransactionControl, node: Node) -> Outcome:
    if session.in_block:
        session.notice("WARNING", "25001", "there is already a transaction in progress")
    else:
        session.begin_block()
    if "options" in node:
        set_modes(session, node["options"])
    return Outcome(_BEGIN_TAGS[node["kind"]])


def _set_or_release(session: TransactionControl, node: Node) -> Outcome:
    if node["kind"] == _SAVEPOINT:
        session.savepoints.begin(node["savepoint_name"])
        return Outcome("SAVEPOINT")
    session.savepoints.release(node["savepoint_name"])
    return Outcome("RELEASE")


async def _run_non_ending(session: TransactionControl, node: Node, kind: str) -> Outcome:
    """Run a transaction control statement that does not end the transaction."""
    if kind in _BEGIN_TAGS:
        return _begin(session, node)
    if kind in _SAVEPOINT_COMMANDS:
        if not session.in_block:
            raise TransactionError(f"{_SAVEPOINT_COMMANDS[kind]} can only be used in transaction blocks", "25P01")
        if kind in (_SAVEPOINT, _RELEASE):
            return _set_or_release(session, node)
        session.savepoints.rolls_back = True
        try:
            await session.savepoints.rollback_to(node["savepoint_name"])
        finally:
            session.savepoints.rolls_back = False
        return Outcome("ROLLBACK")
    if kind != "TRANS_STMT_PREPARE":
        if session.in_block:
            raise TransactionError(f"{_PREPARED_COMMANDS[kind]} cannot run inside a transaction block", "25001")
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


def set_modes(session: TransactionControl, options: list[Node]) -> None:
    """Set the modes of the current transaction. Raises: 25001 if it is too late to change one of them."""
    for name, value in modes_in(options):
        check_mode(session, name, value)
        session.settings.set(name, value, local=True)


def modes_in(options: list[Node]) -> list[tuple[str, str]]:
    """Convert a list of transaction modes to (setting, value) pairs."""
    found: list[tuple[str, str]] = []
    for option in options:
        element = option["DefElem"]
        name, value = element["defname"], constant(element["arg"])
        if name != "transaction_isolation":
            value = "on" if value in ("1", "on", "true") else "off"
        found.append((name, value))
    return found


def check_mode(session: TransactionControl, name: str, value: str) -> None:
    """Raise 25001 if a transaction that has run a query would change its isolation level or become read-write."""
    if session.open_transaction is None or value == session.settings.show(name):
        return
    if name == "transaction_isolation":
        words = "must not be called in a subtransaction" if session.savepoints else "must be called before any query"
        raise TransactionError(f"SET TRANSACTION ISOLATION LEVEL {words}", "25001")
    if name == "transaction_read_only" and value == "off":
        raise TransactionError("transaction read-write mode must be set before any query", "25001")
