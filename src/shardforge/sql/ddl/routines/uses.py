"""The dependencies of a routine with an SQL-standard body: RETURN, or BEGIN ATOMIC.

Such a body keeps what it names from being dropped. Any other body is a text that is read when it runs.
Source: PostgreSQL 15, src/backend/catalog/pg_proc.c (recordDependencyOnExpr for prosqlbody).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from shardforge.sql.bind import BindEnvironment, tree, walk
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routine_parts import Uses
from shardforge.sql.ddl.routines.bodies import statements_of
from shardforge.sql.ddl.views.query_uses import columns_used, routines_used, types_used
from shardforge.sql.parse import deparse_statement
from shardforge.sql.types import oids


def uses_of(routine: Routine, environment: BindEnvironment) -> Uses | None:
    """None for a body that is a text."""
    if not routine.standard_body:
        return None
    relations: set[int] = set()
    columns: set[tuple[int, int]] = set()
    others: set[int] = set()
    for node, names, bound, _ in statements_of(routine, environment):
        named = {found.id for _, found in names.relations.values()}
        named.update(table.id for _, tables in names.row_functions.values() for table in tables)
        relations |= named | set(_sequences(bound))
        columns |= set(columns_used(environment.catalog, bound, named)) | set(_columns_changed(bound))
        others |= {*types_used(bound, deparse_statement(node)), *routines_used(bound)}
    return Uses(tuple(sorted(relations)), tuple(sorted(columns)), tuple(sorted(others)))


def _sequences(bound: Any) -> Iterator[int]:
    """The relations that constants name, as in nextval('s')."""
    for part in walk.nodes(bound):
        if isinstance(part, tree.Const) and part.type == oids.REGCLASS and part.value:
            yield part.value


def _columns_changed(bound: Any) -> Iterator[tuple[int, int]]:
    """(table, column) of what INSERT and UPDATE name."""
    for part in walk.nodes(bound):
        if isinstance(part, tree.Insert):
            yield from ((part.table.id, attnum) for attnum in part.targets)
        elif isinstance(part, tree.Update):
            yield from ((part.table.id, attnum) for attnum, _ in part.assignments)
