"""pg_trigger and the views of information_schema about triggers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.quoting import quote_literal
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.trigger_functions import function_name
from shardforge.sql.catalog.typenames import extension_name, routine_name
from shardforge.sql.stored.printer import expression_text
from shardforge.sql.stored.triggers import type_bits
from shardforge.sql.virtual.audience import (
    AUDIENCE,
    BEYOND_SELECT,
    acts_as,
    users,
)
from shardforge.sql.virtual.base import INFORMATION, Record, cached_rows_of, reader_of, rows_of
from shardforge.sql.virtual.indexes import vector
from shardforge.sql.virtual.information_objects import (
    named,
)
from shardforge.sql.virtual.listings import schema_name

_EVENTS = {"i": "INSERT", "d": "DELETE", "u": "UPDATE"}
_TIMINGS = {"a": "AFTER", "b": "BEFORE", "i": "INSTEAD OF"}


@cached_rows_of("pg_trigger", by_relation=True)
def pg_trigger(ctx: VirtualContext) -> Iterator[Record]:
    """Triggers. Unlike in PostgreSQL, foreign keys are not implemented by triggers, so they add no rows."""
    for table in ctx.snapshot.triggered():
        for trigger in table.triggers:
            yield {
                "oid": trigger.oid,
                "tgrelid": table.id,
                "tgparentid": trigger.parent,
                "tgname": trigger.name,
                "tgfoid": trigger.routine,
                "tgtype": type_bits(trigger),
                "tgenabled": trigger.enabled,
                "tgisinternal": False,
                "tgconstrrelid": trigger.constraint_table,
                "tgconstrindid": 0,
                "tgconstraint": trigger.oid if trigger.constraint else 0,
                "tgdeferrable": trigger.deferrable,
                "tginitdeferred": trigger.initially_deferred,
                "tgnargs": len(trigger.arguments),
                "tgattr": vector(list(trigger.columns)),
                "tgargs": b"".join(argument.encode() + b"\0" for argument in trigger.arguments),
                "tgqual": trigger.condition,
                "tgoldtable": trigger.old_table or None,
                "tgnewtable": trigger.new_table or None,
            }


@rows_of("triggers", INFORMATION)
def triggers(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each trigger and event."""
    database = ctx.snapshot.database.name
    reader = reader_of(ctx)
    for table in ctx.snapshot.triggered():
        schema = schema_name(ctx, table.schema_id)
        action_order: Counter[tuple[str, bool, str]] = Counter()
        for trigger in sorted(table.triggers, key=lambda t: t.name):
            arguments = ", ".join(map(quote_literal, trigger.arguments))
            condition = trigger.condition if acts_as(ctx, table.owner) else None
            context = ExpressionContext(table if isinstance(table, Table) else table.as_table(), of_trigger=True)
            for event in trigger.events:
                if event in _EVENTS:
                    kind = (event, trigger.row, trigger.timing)
                    action_order[kind] += 1
                    yield {
                        **named(ctx, "trigger", schema, trigger.name),
                        "event_manipulation": _EVENTS[event],
                        "event_object_catalog": database,
                        "event_object_schema": schema,
                        "event_object_table": table.name,
                        "action_order": action_order[kind],
                        "action_condition": None if condition is None else expression_text(reader, condition, context),
                        "action_statement": f"EXECUTE FUNCTION {_function(ctx, trigger)}({arguments})",
                        "action_orientation": "ROW" if trigger.row else "STATEMENT",
                        "action_timing": _TIMINGS[trigger.timing],
                        "action_reference_old_table": trigger.old_table or None,
                        "action_reference_new_table": trigger.new_table or None,
                        AUDIENCE: users(ctx, table, BEYOND_SELECT),
                    }


@rows_of("triggered_update_columns", INFORMATION)
def triggered_update_columns(ctx: VirtualContext) -> Iterator[Record]:
    """The columns of UPDATE OF."""
    for table in ctx.snapshot.triggered():
        schema, names = schema_name(ctx, table.schema_id), {column.id: column.name for column in table.columns}
        for trigger in table.triggers:
            for column_id in trigger.columns:
                yield {
                    **named(ctx, "trigger", schema, trigger.name),
                    "event_object_catalog": ctx.snapshot.database.name,
                    "event_object_schema": schema,
                    "event_object_table": table.name,
                    "event_object_column": names[column_id],
                    AUDIENCE: users(ctx, table, "awx", column_id),
                }


def _function(ctx: VirtualContext, trigger: Trigger) -> str:
    """The name of the trigger's function as SQL."""
    known = ctx.snapshot.routines.get(trigger.routine)
    if known is not None:
        return routine_name(known.routine, ctx.snapshot, ctx.search_path)
    return extension_name(trigger.routine, ctx.snapshot, ctx.search_path) or function_name(trigger) or ""
