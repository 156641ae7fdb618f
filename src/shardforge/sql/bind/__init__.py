"""The binder: it resolves the names, types, casts and operators of a parse tree by PostgreSQL's rules.

`bind_statement` takes a parse tree and a `BindEnvironment`, and returns a bound tree (`tree`) for the planner.
The binder reads one catalog snapshot and the function registry. It executes nothing but the input functions of
literals. It refuses unsupported constructs with 0A000, so every bound statement can be run.

PURE, and so is every module of the package.

Stored text is SQL that the catalog holds, such as a view's query or a CHECK expression. Its definition records the
objects that its names resolved to at creation, so that it keeps its meaning when it is bound again (`definitions`).
"""

from __future__ import annotations

from shardforge.sql.bind.dml import current_of
from shardforge.sql.bind.environment import BindEnvironment
from shardforge.sql.bind.expressions import (
    aggregates,
    arrays,
    calls,
    columns,
    conditionals,
    literals,
    operators,
    subqueries,
    xml,
)
from shardforge.sql.bind.sqljson import constructors, queries
from shardforge.sql.bind.statements import bind_scalar, bind_statement, bind_value
from shardforge.sql.bind.tables import bind_default, bind_table_expression
from shardforge.sql.bind.typenames import resolve_type_name

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

_REGISTERED = (
    aggregates,
    arrays,
    calls,
    columns,
    conditionals,
    constructors,
    current_of,
    literals,
    operators,
    queries,
    subqueries,
    xml,
)
"""Modules that register their node handlers when imported."""

__all__ = [
    "BindEnvironment",
    "bind_default",
    "bind_scalar",
    "bind_statement",
    "bind_table_expression",
    "bind_value",
    "resolve_type_name",
]
