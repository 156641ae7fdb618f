"""Prints triggers as CREATE TRIGGER statements and as pg_trigger values, and binds their WHEN conditions.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (pg_get_triggerdef_worker), src/include/catalog/pg_trigger.h.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import assigned, definition_of, stored_expression
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.expressions.casts import coerce_boolean
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tables import SYSTEM_COLUMNS, new_row, open_stored
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import Table, Trigger, fields_of
from shardforge.sql.catalog.expressions.form import has_bindings
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Node

_EVENTS: Final = (("i", "INSERT", 4), ("d", "DELETE", 8), ("u", "UPDATE", 16), ("t", "TRUNCATE", 32))
_TIMINGS: Final = {"a": ("AFTER", 0), "b": ("BEFORE", 2), "i": ("INSTEAD OF", 64)}


def bind_condition(
    environment: BindEnvironment, table: Table, node: Node, named: Table
) -> tuple[Expression, dict[int, tuple[str, str]]]:
    """Bind a WHEN condition over `old` and `new`.

    Also returns, for each bound column, its row ("old" or "new") and its name in the table `named`.
    """
    shared = Shared(environment)
    definition = definition_of(*node.values())
    shared.silent = definition.is_fixed or definition.is_spelled
    scope = Scope(shared)
    column_labels: dict[int, tuple[str, str]] = {}
    system = {attnum: name for name, (attnum, _) in SYSTEM_COLUMNS.items()}
    names = {column.id: column.name for column in named.columns} | system
    for alias in ("old", "new"):
        ids = new_row(shared, table) | {attnum: shared.new_column() for attnum in system}
        scope.namespace.append(open_stored(scope, table, alias, ids))
        column_labels |= {column: (alias, names[attnum]) for attnum, column in ids.items()}
    return coerce_boolean(scope, bind_in(scope, node, "trigger"), "WHEN", None), column_labels


def condition_tree(catalog: CatalogSnapshot, table: Table, trigger: Trigger) -> Node:
    """The parse tree that evaluates a trigger's WHEN condition.

    Virtual columns are replaced by their expressions, because a trigger's rows hold NULL in them. A whole row uses the
    column order of the table on which the trigger was created, which may differ from a partition's.
    """
    condition = trigger.condition
    assert condition is not None, "asked of triggers with a WHEN"
    virtual = {column.name: column for column in table.columns if column.virtual}
    origin = _origin(catalog, table, trigger) if has_bindings(condition) else table
    is_reordered = [one.name for one in fields_of(origin)] != [one.name for one in fields_of(table)]

    def computed(node: Any, row: str = "") -> Any:
        match node:
            case {"ColumnRef": {"fields": [name]} as inner} if row:
                return {"ColumnRef": {**inner, "fields": [{"String": {"sval": row}}, name]}}
            case {"ColumnRef": {"fields": [{"String": {"sval": side}}, {"String": {"sval": name}}]}} if name in virtual:
                column = virtual[name]
                value = computed(stored_expression(column.generated or ""), side)
                return assigned(value, column.type_oid, column.typmod, column.collation)
            case {"ColumnRef": {"fields": [_, {"A_Star": _}]}} if is_reordered:
                return assigned(node, origin.type_oid)
            case dict():
                return {key: computed(value, row) for key, value in node.items()}
            case list():
                return [computed(item, row) for item in node]
        return node

    made: Node = computed(stored_expression(condition))
    return made


def _origin(catalog: CatalogSnapshot, table: Table, trigger: Trigger) -> Table:
    """The table on which a trigger was created. Its partitions have copies."""
    parent = catalog.table_by_id(table.bound.parent) if trigger.parent and table.bound is not None else None
    if parent is None:
        return table
    return next((_origin(catalog, parent, one) for one in parent.triggers if one.oid == trigger.parent), table)


def type_bits(trigger: Trigger) -> int:
    """pg_trigger.tgtype."""
    return int(trigger.row) + _TIMINGS[trigger.timing][1] + sum(bit for e, _, bit in _EVENTS if e in trigger.events)


def trigger_text(table: Table, trigger: Trigger, on: str, function: str, referenced: str) -> str:
    """The CREATE TRIGGER statement. `on`, `function` and `referenced` are names that are already quoted for SQL."""
    columns = {column.id: quote_identifier(column.name) for column in table.columns}
    events = []
    for event, word, _ in _EVENTS:
        if event in trigger.events:
            of = ", ".join(columns[column] for column in trigger.columns) if event == "u" else ""
            events.append(f"{word} OF {of}" if of else word)
    text = f"CREATE {'CONSTRAINT ' if trigger.constraint else ''}TRIGGER {quote_identifier(trigger.name)} "
    text += f"{_TIMINGS[trigger.timing][0]} {' OR '.join(events)} ON {on} "
    if trigger.constraint:
        text += f"FROM {referenced} " if referenced else ""
        text += "" if trigger.deferrable else "NOT "
        text += f"DEFERRABLE INITIALLY {'DEFERRED' if trigger.initially_deferred else 'IMMEDIATE'} "
    if trigger.old_table or trigger.new_table:
        text += "REFERENCING "
        text += f"OLD TABLE AS {quote_identifier(trigger.old_table)} " if trigger.old_table else ""
        text += f"NEW TABLE AS {quote_identifier(trigger.new_table)} " if trigger.new_table else ""
    text += f"FOR EACH {'ROW' if trigger.row else 'STATEMENT'} "
    if trigger.condition is not None:
        text += f"WHEN ({trigger.condition}) "
    return f"{text}EXECUTE FUNCTION {function}({', '.join(map(quote_literal, trigger.arguments))})"
