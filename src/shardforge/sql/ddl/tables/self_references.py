"""Lets a table's expressions reference relations that the same statement creates: the table or its sequences.

PostgreSQL stores these relations before it binds the expressions. We store them last, because a statement can be
retried after `OutdatedError` only if it has not changed anything yet.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from shardforge.sql.catalog.descriptors import Sequence, Table
from shardforge.sql.ddl.context import Ddl, Node


@contextmanager
def finding(ddl: Ddl, unstored: Iterable[Table | Sequence], expression: Node | None) -> Iterator[None]:
    """Temporarily let the expression's literals resolve to these relations.

    The body must not lock or store anything.
    """
    literals = " ".join(_literals(expression)).lower()
    named = tuple(ddl.change(one) for one in unstored if one.name.lower() in literals)
    before = ddl.catalog
    if named:  # a new snapshot costs time proportional to the number of relations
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
