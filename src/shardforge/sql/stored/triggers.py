"""Triggers as statements that make them again, and as numbers of pg_trigger.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (pg_get_triggerdef_worker), src/include/catalog/pg_trigger.h.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import EXPRESSION, definition_of
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.expressions.casts import coerce_boolean
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tables import bind_generated, new_row, open_stored
from shardforge.sql.bind.tree import Collated, Expression
from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.parse import Node, parse_expression
from shardforge.sql.parse.deparse import deparse_expression
from shardforge.sql.stored.ruleutils import expression_text

_EVENTS: Final = (("i", "INSERT", 4), ("d", "DELETE", 8), ("u", "UPDATE", 16), ("t", "TRUNCATE", 32))
_TIMINGS: Final = {"a": ("AFTER", 0), "b": ("BEFORE", 2), "i": ("INSTEAD OF", 64)}


def bind_condition(
    environment: BindEnvironment, table: Table, node: Node, named: Table
) -> tuple[Expression, dict[int, tuple[str, str]]]:
    """A WHEN over the rows `old` and `new`, and what its columns are called: (row, name in `named`)."""
    shared = Shared(environment)
    shared.silent = definition_of(*node.values()) is EXPRESSION
    scope = Scope(shared)
    shown: dict[int, tuple[str, str]] = {}
    names = {column.id: column.name for column in named.columns}
    for alias in ("old", "new"):
        ids = new_row(shared, table)
        scope.namespace.append(open_stored(scope, table, alias, ids))
        shown |= {column: (alias, names[attnum]) for attnum, column in ids.items()}
    return coerce_boolean(scope, bind_in(scope, node, "trigger"), "WHEN", None), shown


def with_virtual_columns(environment: BindEnvironment, table: Table, condition: str) -> str:
    """A stored WHEN that computes the virtual columns which it names. The rows of a trigger have NULL there."""
    virtual = {column.name: column for column in table.columns if column.virtual}

    def computed(node: Any) -> Any:
        match node:
            case {"ColumnRef": {"fields": [{"String": {"sval": row}}, {"String": {"sval": name}}]}} if name in virtual:
                names = {column.id: (row, column.name) for column in table.columns}
                value, collation = bind_generated(virtual[name], table, environment), virtual[name].collation
                value = Collated(value, collation, value.type) if collation else value
                return parse_expression(expression_text(value, names))
            case dict():
                return {key: computed(value) for key, value in node.items()}
            case list():
                return [computed(item) for item in node]
        return node

    return deparse_expression(computed(parse_expression(condition))) if virtual else condition


def type_bits(trigger: Trigger) -> int:
    """pg_trigger.tgtype."""
    return int(trigger.row) + _TIMINGS[trigger.timing][1] + sum(bit for e, _, bit in _EVENTS if e in trigger.events)


def trigger_text(table: Table, trigger: Trigger, on: str, function: str, referenced: str) -> str:
    """CREATE TRIGGER; `on`, `function` and `referenced` are names as SQL."""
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
