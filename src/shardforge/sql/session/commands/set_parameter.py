"""Implements SET and RESET. Most forms neither wait nor warn, and `try_run` handles those without a coroutine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import QueryError, TransactionError
from shardforge.scheduler.yielding import run_to_end
from shardforge.sql.ddl.set_clauses import constant, value_of
from shardforge.sql.parse import Node
from shardforge.sql.session.commands.blocks import check_mode, modes_in, set_modes
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.session.transaction import commit_key, shared_snapshots
from shardforge.sql.session.transaction.control import TransactionControl


def try_run(session: TransactionControl, node: Node) -> Outcome | None:
    """Run a statement without waiting. Returns None, with no effect, if `run` is needed.

    If this raises, `run` raises the same error, and the failure rolls back whatever was set.
    """
    if session.routines.running or session.instance.catalog.has_pending_ddl():  # a value may name a new role
        return None
    if _is_form(node, "TRANSACTION SNAPSHOT") or _sets_commit_key(node) or _has_no_effect(session, node):
        return None
    session.routines.bound = None
    return run_to_end(_assign, session, node)


async def run(session: TransactionControl, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run any form of SET or RESET."""
    if _has_no_effect(session, node):
        if _sets_commit_key(node):  # not a warning: a retry without its idempotency key could write twice
            raise TransactionError(f"SET LOCAL {COMMIT_KEY} can only be used in transaction blocks", "25P01")
        words = "SET LOCAL" if node.get("is_local") else "SET TRANSACTION"
        session.notice("WARNING", "25P01", f"{words} can only be used in transaction blocks")
    if _is_form(node, "TRANSACTION SNAPSHOT"):
        await shared_snapshots.adopt(session, session.savepoints, constant(node["args"][0]))
        return Outcome("SET")
    replaces_transaction = _is_form(node, "TRANSACTION") and await _drop_unused_transaction(session)
    outcome = _assign(session, node)
    if replaces_transaction:
        session.context().transaction = session.transaction()
    if _sets_commit_key(node):
        await commit_key.announce(session)
    return outcome


def _is_form(node: Node, words: str) -> bool:
    """Whether this is the special form of SET with these keywords instead of a parameter name."""
    return bool(node["kind"] == "VAR_SET_MULTI" and node["name"] == words)


def _sets_commit_key(node: Node) -> bool:
    return bool(node["kind"] == "VAR_SET_VALUE" and node["name"].lower() == COMMIT_KEY)


def _has_no_effect(session: TransactionControl, node: Node) -> bool:
    """Whether the setting lasts only for the transaction, and this statement is the whole transaction."""
    is_local = bool(node.get("is_local")) or _is_form(node, "TRANSACTION")
    return is_local and not session.shares_transaction and not session.routines.running


async def _drop_unused_transaction(session: TransactionControl) -> bool:
    """Discard the unused transaction that follows COMMIT in a routine, so that one with new modes can replace it."""
    begun = session.open_transaction if session.routines.running else None
    if begun is None or begun.has_read or begun.snapshot or begun.locks or begun.has_written or begun.number:
        return False
    await begun.rollback()
    session.take_back(None)
    return True


def _assign(session: TransactionControl, node: Node) -> Outcome:
    kind: str = node["kind"]
    name: str = node.get("name", "")
    settings, local = session.settings, bool(node.get("is_local"))
    if kind == "VAR_SET_VALUE":
        _set_value(session, name, value_of(node), local=local)
    elif kind in ("VAR_RESET", "VAR_SET_DEFAULT"):
        settings.reset(name, local=local)
    elif kind == "VAR_RESET_ALL":
        settings.reset_all()
    elif kind == "VAR_SET_CURRENT":
        settings.set(name, settings.show(name), local=local)
    elif _is_form(node, "TRANSACTION"):
        set_modes(session, node["args"])
    else:
        assert _is_form(node, "SESSION CHARACTERISTICS"), "SET TRANSACTION SNAPSHOT does not assign a setting"
        for mode, value in modes_in(node["args"]):
            settings.set(f"default_{mode}", value)
    return Outcome("RESET" if kind.startswith("VAR_RESET") else "SET")


def _set_value(session: TransactionControl, name: str, value: str, *, local: bool) -> None:
    if name == "log_level" and session.access is not None:
        raise QueryError(f'permission denied to set parameter "{name}"', "42501")
    if name.lower().startswith("transaction_"):
        check_mode(session, name.lower(), value.lower())
    session.settings.set(name, value, local=local)
    if name == "log_level":
        session.instance.set_log_level(session.settings.show(name))
