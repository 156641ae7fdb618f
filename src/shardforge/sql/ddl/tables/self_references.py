"""Lets a table's expressions reference relations that the same statement creates: the table or its sequences.

An example is `CREATE TABLE t (a regclass DEFAULT 't')`. PostgreSQL stores these relations before it binds the
expressions. We store them last, because a statement can be retried after a concurrent catalog change (`OutdatedError`)
only if it has not changed anything yet. So the relations are added to a temporary catalog snapshot while the expression
is bound.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from shardforge.sql.catalog.descriptors import Sequence, Table
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import tree_parts


@contextmanager
def finding(ddl: Ddl, unstored: Iterable[Table | Sequence], expression: Node | None) -> Iterator[None]:
    """Temporarily let the expression's literals resolve to the `unstored` relations.

    The body of the `with` block must not lock or store anything, because the previous catalog is restored afterwards.
    """
    constants = (part for kind, part in tree_parts(expression or {}) if kind == "A_Const")
    literals = " ".join(part.get("sval", {}).get("sval", "") for part in constants).lower()
    named = tuple(ddl.change(one) for one in unstored if one.name.lower() in literals)
    before = ddl.catalog
    if named:  # a new snapshot costs time proportional to the number of relations
        ddl.ctx.catalog = before.with_changes(named)
    try:
        yield
    finally:
        ddl.ctx.catalog = before
