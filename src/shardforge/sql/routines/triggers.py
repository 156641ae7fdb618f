"""Sets up trigger functions, with NEW, OLD, the TG_ variables and transition tables, and checks their results.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (plpgsql_exec_trigger), pl_comp.c (PLPGSQL_DML_TRIGGER).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import frozen
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.catalog.descriptors import Routine, Table, Trigger, fields_of
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.execute.dml.triggers import Event
from shardforge.sql.routines.compilation import Types, name_in_contexts, read
from shardforge.sql.routines.frame import Compiled, Frame
from shardforge.sql.routines.row_checks import as_returned
from shardforge.sql.routines.syntax import Fragment
from shardforge.sql.routines.system_columns import declare, named_columns, set_system_columns
from shardforge.sql.routines.variables import Names, Variable
from shardforge.sql.stored.triggers import condition_tree
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array, Record

_VARIABLES: Final = (
    ("tg_name", oids.NAME),
    ("tg_when", oids.TEXT),
    ("tg_level", oids.TEXT),
    ("tg_op", oids.TEXT),
    ("tg_relid", oids.OID),
    ("tg_relname", oids.NAME),
    ("tg_table_name", oids.NAME),
    ("tg_table_schema", oids.NAME),
    ("tg_nargs", oids.INT4),
    ("tg_argv", oids.TEXT_ARRAY),
)
"""The TG_ variables. Their slots follow those of `new` and `old`."""
_WHEN: Final = {"b": "BEFORE", "a": "AFTER", "i": "INSTEAD OF"}


def trigger_body(
    routine: Routine, environment: BindEnvironment, trigger: Trigger | None = None, table: Table | None = None
) -> Compiled:
    """Compile a trigger function for a table's rows. Without a table, the result serves only for validation."""
    names = Names(label=routine.name)
    row = oids.RECORD if table is None else table.type_oid
    variables = [Variable("new", row), Variable("old", row)]
    variables += [Variable(name, type_oid) for name, type_oid in _VARIABLES]
    names.slots = {variable.name: slot for slot, variable in enumerate(variables)}
    for name in ("", "") if trigger is None else (trigger.old_table, trigger.new_table):
        if name:
            names.relations[name] = len(variables), row
        variables.append(Variable(name, oids.RECORD_ARRAY))
    body = Compiled(name_in_contexts(routine, environment), "plpgsql", variables, oids.TRIGGER, returns_set=False)
    body.routine = routine
    read(body, routine.source, names, Types(environment, variables), environment.settings)
    if trigger is not None:
        declare(body, named_columns(routine.source, trigger.condition))
    if trigger is not None and table is not None and trigger.condition is not None:
        tree = condition_tree(environment.catalog, table, trigger)
        body.condition = Fragment(sql_of(trigger.condition), names, 0, tree=tree)
    return body


def event_trigger_body(routine: Routine, environment: BindEnvironment) -> Compiled:
    """Compile an event trigger function. Its first two slots are TG_EVENT and TG_TAG."""
    names, variables = Names(label=routine.name), [Variable("tg_event", oids.TEXT), Variable("tg_tag", oids.TEXT)]
    names.slots = {variable.name: slot for slot, variable in enumerate(variables)}
    body = Compiled(name_in_contexts(routine, environment), "plpgsql", variables, oids.VOID, returns_set=False)
    body.routine = routine
    read(body, routine.source, names, Types(environment, variables), environment.settings)
    return body


def begin(frame: Frame, trigger: Trigger, event: Event) -> None:
    """Initialize NEW, OLD, the TG_ variables and the transition tables for an event."""
    table = event.table
    arguments = trigger.arguments
    frame.values[: 2 + len(_VARIABLES) + 2] = [
        event.new,
        event.old,
        trigger.name,
        _WHEN[trigger.timing],
        "ROW" if trigger.row else "STATEMENT",
        event.operation,
        table.id,
        table.name,
        table.name,
        event.schema,
        len(arguments),
        Array(arguments, (len(arguments),), (0,)) if arguments else Array(()),
        frozen(event.transition.old) if trigger.old_table and event.transition else None,
        frozen(event.transition.new) if trigger.new_table and event.transition else None,
    ]
    if frame.body.has_system_columns:
        set_system_columns(frame, trigger, event)


def result_of(frame: Frame, trigger: Trigger, event: Event, value: Any) -> Record | None:
    """Convert a trigger function's result to the row with which the operation proceeds. Raises: 42804."""
    if not trigger.row or trigger.timing == "a" or value is None:
        return None
    if not isinstance(value, Record):
        raise QueryError("cannot return non-composite value from function returning composite type", "42804")
    event_row = event.new or event.old
    assert event_row is not None, "a row is being changed"
    if value.names is event_row.names:  # it is NEW or OLD, whose typmods were applied on each assignment
        return value
    fields = tuple([(column.name, column.type_oid, column.typmod) for column in fields_of(event.table)])
    message = "returned row structure does not match the structure of the triggering table"
    return as_returned(value, fields, frame.context, message)
