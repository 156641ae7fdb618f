"""Provides the system columns of a row trigger's OLD and NEW, such as `OLD.xmin`.

They are not fields of these records. Each one that a function or its WHEN condition names becomes a hidden variable,
which is set before the trigger runs. A trigger that names none has no such variables, and pays nothing.

| Column     | OLD                                        | NEW of an AFTER trigger |
|------------|--------------------------------------------|-------------------------|
| xmin       | as a SELECT showed it before the change    | the transaction's id    |
| xmax       | the transaction's id, as it holds the lock | 0                       |
| ctid       | as a SELECT shows it                       | the same                |
| tableoid   | the table or partition that stores the row | the same                |
| cmin, cmax | 0                                          | 0                       |

NEW of a BEFORE trigger and the rows of a view are not stored. Their ctid is invalid, and their other columns are 0.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from shardforge.errors import serialization_failure
from shardforge.sql.bind.tables import SYSTEM_COLUMNS
from shardforge.sql.catalog.descriptors import Trigger
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.execute.dml.rowwriter import ctid_function
from shardforge.sql.execute.dml.triggers import Event
from shardforge.sql.functions.host import TransactionIds
from shardforge.sql.functions.system.system_columns import xid_of
from shardforge.sql.routines.frame import Compiled, Frame
from shardforge.sql.routines.scanner import scan
from shardforge.sql.routines.variables import Variable
from shardforge.sql.types.tid import Tid

_ROWS: Final = ("new", "old")
"""The records, in the order of their slots."""
_NAMES: Final = re.compile("|".join(SYSTEM_COLUMNS), re.IGNORECASE)
_INVALID_CTID: Final = Tid(0xFFFFFFFF << 16)


@lru_cache(maxsize=500)
def named_columns(source: str, condition: str | None) -> frozenset[tuple[str, str]]:
    """The system columns that a function's source and a stored WHEN condition may read, as (record, column)."""
    text = source if condition is None else f"{sql_of(condition)}\n{source}"
    tokens = scan(text) if _NAMES.search(text) else []
    has_aliases = any(token.is_word("alias") for token in tokens)
    return frozenset(
        (row, name.text)
        for qualifier, dot, name in zip(tokens, tokens[1:], tokens[2:], strict=False)
        if name.is_name and name.text in SYSTEM_COLUMNS and dot.is_sign(".")
        for row in _ROWS
        if has_aliases or qualifier.text == row
    )


def declare(body: Compiled, columns: frozenset[tuple[str, str]]) -> None:
    """Add the hidden variables for these columns to a trigger's body."""
    for row, name in sorted(columns):
        slot = len(body.variables)
        body.variables.append(Variable(name, SYSTEM_COLUMNS[name][1]))
        record = body.variables[_ROWS.index(row)]
        record.system_columns = (*record.system_columns, (name, slot))
    body.has_system_columns = bool(columns)


def set_system_columns(frame: Frame, trigger: Trigger, event: Event) -> None:
    """Set the hidden variables for an event. They stay NULL for a record that the event lacks. This can wait."""
    ids = frame.context.session.numbers
    for record, row in zip(frame.body.variables, (event.new, event.old), strict=False):
        for name, slot in () if row is None else record.system_columns:
            frame.values[slot] = _value(name, trigger, event, ids, is_old=record.name == "old")


def _value(name: str, trigger: Trigger, event: Event, ids: TransactionIds, *, is_old: bool) -> Any:
    writer, row = event.writer, event.old_row if is_old else event.new_row
    if writer is None or row is None or (trigger.timing == "b" and not is_old):
        return _INVALID_CTID if name == "ctid" else 0
    if name == "tableoid":
        return event.table.id
    if name == "ctid":
        return ctid_function(event.table)(writer.row_key(row), writer.encode(row), None)
    if name == ("xmax" if is_old else "xmin"):
        return xid_of(ids.own())
    if name != "xmin":
        return 0
    if trigger.timing == "b":
        return ids.xmins_to_replace(event.table, [writer.row_key(row)])[0]
    if event.old_xmin is None:
        detail = f'Trigger "{trigger.name}" cannot read OLD.xmin, as its function was replaced after the row changed.'
        raise serialization_failure(detail, cause="change of a definition")
    return event.old_xmin
