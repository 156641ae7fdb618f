"""Records an example execution of a statement, so that the console can show its plan later."""

from __future__ import annotations

from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX
from shardforge.sql.parse.statements import Node, range_vars
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.statements import carried_query, is_planned
from shardforge.sql.session.state import SessionState
from shardforge.telemetry.statement_metrics import Example


def example_of(session: SessionState, prepared: Prepared) -> Example | None:
    """Return what another session needs to plan the statement that just ran, or None if that is impossible."""
    if not (prepared.has_plan or is_planned(innermost(prepared.node))) or _uses_temporary(session, prepared):
        return None
    return Example(prepared.text, session.settings.binding_values(), prepared.declared_types)


def innermost(node: Node) -> Node:
    """Return the innermost query of a command, or the statement itself if it contains none."""
    query = node["PrepareStmt"]["query"] if "PrepareStmt" in node else carried_query(node)
    return node if query is None else innermost(query)


def _uses_temporary(session: SessionState, prepared: Prepared) -> bool:
    """Whether a statement uses a temporary relation.

    Another session would resolve the name to a permanent relation, and suggest indexes for the wrong table.
    """
    catalog = session.overlay or session.instance.catalog.snapshot_of(session.database_id)
    if catalog is None or (temp_schema := catalog.schema_by_name(f"{TEMPORARY_PREFIX}{session.process_id}")) is None:
        return False
    if prepared.executable is not None:  # a cached plan does not retain its parse tree
        names = [name for schema, name in prepared.dependencies.relation_names() if schema == temp_schema.id]
    else:
        named = range_vars(innermost(prepared.parsed().node), targets=True)
        names = [one["relname"] for one in named if "schemaname" not in one]
    return any(catalog.relation_in(temp_schema, name) is not None for name in names)
