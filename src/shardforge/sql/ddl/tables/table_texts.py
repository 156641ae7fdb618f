"""Rewrites a table's stored expressions after a column or row type that they reference has changed."""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.contexts import ExpressionContext, with_expressions
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl


def retexted(ddl: Ddl, old: Table, new: Table, change: expressions.Change | None = None) -> Table:
    """Return `new` with its expressions rewritten to its column names, and with `change` applied to their nodes."""

    def text(stored: str, place: ExpressionContext) -> str:
        if place.table is None:  # a default references no columns
            return stored
        return expressions.rewritten(ddl, old, new, stored, change, of_trigger=place.of_trigger, type_oid=place.type)

    return with_expressions(new, ddl.catalog, text)
