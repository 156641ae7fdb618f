"""The stored expressions of a table, written again after something that they name has changed."""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.places import Place, with_expressions
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl


def retexted(ddl: Ddl, old: Table, new: Table, change: expressions.Change | None = None) -> Table:
    """`new` with its stored expressions written over its own column names, and with the nodes that `change` gives."""

    def text(stored: str, place: Place) -> str:
        if place.table is None:  # a default has no columns
            return stored
        return expressions.rewritten(ddl, old, new, stored, change, of_trigger=place.of_trigger, type_oid=place.type)

    return with_expressions(new, ddl.catalog, text)
