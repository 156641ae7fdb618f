"""Expressions of a table that name what their own statement makes: the table, or the sequence of a serial column.

PostgreSQL stores these relations before it binds the expressions. Here they are stored last, because only a statement
that has changed nothing can begin again (`OutdatedError`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from shardforge.sql.catalog.descriptors import Sequence, Table
from shardforge.sql.ddl.context import Ddl, Node


@contextmanager
def finding(ddl: Ddl, unstored: Iterable[Table | Sequence], expression: Node | None) -> Iterator[None]:
    """Let the literals of an expression find these relations. The code inside must not lock or store anything."""
    literals = " ".join(_literals(expression)).lower()
    named = tuple(ddl.change(one) for one in unstored if one.name.lower() in literals)
    before = ddl.catalog
    if named:  # another catalog costs by the number of all relations
        ddl.ctx.catalog = before.with_changes(named)
    try:
        yield
    finally:
        ddl.ctx.catalog = before


def _literals(node: object) -> Iterator[str]:
    if isinstance(node, dict):
        if "A_Const" in node:
            yield node["A_Const"].get("sval", {}).get("sval", "")
        node = list(node.values())
    for child in node if isinstance(node, list) else ():
        yield from _literals(child)
