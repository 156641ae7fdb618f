"""Implements DO and CALL."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.environment import Variables
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.parse import Node
from shardforge.sql.parse.options import options_by_name
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.admission import require_recent_catalog


async def do(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run DO, which executes an anonymous code block."""
    given = options_by_name(node["args"], ("as", "language"))
    options = {name: argument["String"].get("sval", "") for name, argument in given.items()}
    language = options.get("language", "plpgsql").lower()
    if "as" not in options:
        raise QueryError("no inline code specified", "42601")
    if language == "sql":
        raise QueryError('language "sql" does not support inline code execution', "0A000")
    if language != "plpgsql":
        raise QueryError(f'language "{language}" does not exist', "42704")
    await require_recent_catalog(session)  # its expressions skip the per-statement catalog check
    await session.routines.do(options["as"])
    return Outcome("DO")


def called_columns(session: SessionState, node: Node, variables: Variables | None) -> tuple[OutputColumn, ...] | None:
    """Return the result columns of a CALL, which are its OUT parameters."""
    return session.routines.procedure(node["funccall"], variables=variables).columns


async def call(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run CALL."""
    if session.read_only and session.stale is not None:
        raise unsupported("CALL in a session with stale reads")
    await require_recent_catalog(session)
    routines = session.routines
    procedure = routines.procedure(node["funccall"], prepared.parameter_types, prepared.text, prepared.variables)
    row = await routines.call_procedure(procedure, params, atomic=session.in_block or routines.running)
    return Outcome("CALL", procedure.columns, rows=None if procedure.columns is None else [row])
