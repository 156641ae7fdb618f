"""Which of a session's statements go into the node's plan cache, and in which form."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import takes_long, wait_here
from shardforge.sql.parse import Statement, checked
from shardforge.sql.session.instance import SHARED_TEXT_MAX
from shardforge.sql.session.plan_cache import parameterize, values_plans
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.state import SessionState

_UNDEFINED: Final = ("3F000", "42703", "42704", "42883", "42P01")
"""A schema, column, object, function or table does not exist."""


def prepare_shared(
    session: SessionState, text: str, statement: Statement, declared_types: Sequence[int] = ()
) -> Prepared:
    """The parsed statement of `text`, ready to run, and in the plan cache where it can be shared."""
    try:
        return _shared(session, text, checked(statement), declared_types)
    except QueryError as error:
        if session.past is not None and error.sqlstate in _UNDEFINED:
            session.past.check_names()
        if not session.instance.catalog.is_marked():
            raise
    takes_long()
    wait_here(session.instance.catalog.catch_up())  # the client may have seen the definition at another node
    return _shared(session, text, checked(statement), declared_types)


def _shared(session: SessionState, text: str, statement: Statement, declared_types: Sequence[int]) -> Prepared:
    if session.overlay is not None or len(text) > SHARED_TEXT_MAX:
        return session.runner.prepare_parsed(statement, declared_types)
    plans, where = session.instance.plans, session.where()
    if not declared_types:
        if statement.marked is None:
            path = session.search_path
            prepared = parameterize.prepare(plans, statement, where, session.catalog, session.settings, path)
        elif known := values_plans.find(session, statement.text, statement.marked):
            session.instance.telemetry.plan_cache_hits_total += 1
            return known
        else:
            prepared = values_plans.prepare(session, statement, statement.marked)
        if prepared is not None:
            session.instance.telemetry.plan_cache_misses_total += 1
            return prepared
    prepared = session.runner.prepare_parsed(statement, declared_types)
    if prepared.executable is not None or prepared.steps is not None or _is_plain(prepared):
        plans.put((text, tuple(declared_types), where), prepared)
    return prepared


def _is_plain(prepared: Prepared) -> bool:
    """Whether it begins or ends a transaction, and names nothing: clients send the same text again and again."""
    statement = prepared.node.get("TransactionStmt")
    return statement is not None and not statement.keys() & {"savepoint_name", "gid"}
