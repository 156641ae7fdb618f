"""Compiles `StoredField`, which decodes a column from a stored row only when it is needed."""

from __future__ import annotations

from shardforge.sql.execute.expressions.core import Function, Layout, compiles
from shardforge.sql.plan.stored_rows import StoredField


@compiles(StoredField)
def _stored_field(expression: StoredField, layout: Layout) -> Function:
    offset, decode = layout[expression.row.column], expression.codec.decoder([expression.position])
    return lambda row, ctx: None if (stored := row[offset]) is None else decode(stored)[0]
