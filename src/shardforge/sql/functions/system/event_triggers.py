"""The functions with which an event trigger learns what its statement does.

Source: PostgreSQL 15, section 9.29.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import DdlEvent
from shardforge.sql.functions.registry import implements
from shardforge.versions import ClusterVersion


def _event(context: EvalContext, function: str, name: str = "") -> DdlEvent:
    """The event whose trigger is running. Raises: 39P03 if there is none, or if it is not the event `name`."""
    event = context.session.ddl_event
    if event is None or name not in ("", event.name):
        place = f"a {name} event trigger" if name else "an event trigger"
        raise QueryError(f"pg_event_trigger_{function}() can only be called in {place} function", "39P03")
    return event


@implements("pg_event_trigger_ddl_commands", context=True, since=ClusterVersion.V0_7)
def ddl_commands(context: EvalContext) -> Iterator[tuple[object, ...]]:
    """The commands that the statement has executed, each with its object."""
    return _event(context, "ddl_commands").command_rows()


@implements("pg_event_trigger_dropped_objects", context=True, since=ClusterVersion.V0_7)
def dropped_objects(context: EvalContext) -> Iterator[tuple[object, ...]]:
    """The objects that the statement has dropped."""
    return _event(context, "dropped_objects", "sql_drop").dropped_rows()


@implements("pg_event_trigger_table_rewrite_oid", context=True, since=ClusterVersion.V0_7)
def table_rewrite_oid(context: EvalContext) -> int:
    """The table that is about to be rewritten."""
    return _event(context, "table_rewrite_oid", "table_rewrite").table


@implements("pg_event_trigger_table_rewrite_reason", context=True, since=ClusterVersion.V0_7)
def table_rewrite_reason(context: EvalContext) -> int:
    """A bit for each reason of the rewrite: 1 for persistence, 2 for new values, and 4 for a new type."""
    return _event(context, "table_rewrite_reason", "table_rewrite").reason
