"""A scan's condition evaluated both ways.

As the client's node does, and by its remote filter, as the node of a shard does.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from typing import Any, NamedTuple

from shardforge.errors import DatabaseError
from shardforge.sql.execute.context import Run
from shardforge.sql.execute.cursors import ALL_ROWS
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.pairs import pairs
from shardforge.sql.execute.remote_filter.making import RemoteFilterMaker
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from shardforge.sql.parse import parse
from shardforge.sql.plan import nodes
from shardforge.sql.session.session import Session
from shardforge.txn.coordinator import Isolation
from shardforge.txn.newest import Newest

Pair = tuple[bytes, bytes]


class Judged(NamedTuple):
    """What becomes of one stored row."""

    row: tuple[Any, ...]
    passes: bool
    """By the remote filter."""
    wanted: bool | None
    """By the whole condition; None: an error."""


class Scan:
    """The scan of a statement over one table, with the values that the statement runs with."""

    def __init__(self, session: Session, sql: str, params: tuple[Any, ...] = ()) -> None:
        self._session = session
        prepared = session.prepare_parsed(parse(sql)[0])
        assert prepared.executable is not None, "a query"
        [node] = _scans(prepared.executable.plan.root)
        self.node = node
        self.operator = TableScanOperator(node)
        context = session.context()
        self.run = Run(context, params, Newest(context.coordinator))

    def remote_filter(self) -> bytes:
        """Its remote filter; empty: there is none."""
        attnum_of = dict(zip(self.node.columns, self.node.attnums, strict=True))
        return RemoteFilterMaker(self.node.table, attnum_of, self.node.condition, None).make(self.run)

    async def stored(self) -> AsyncIterator[Pair]:
        """All rows of the table's span."""
        context = self._session.context()
        context.transaction = transaction = context.coordinator.begin(Isolation.READ_COMMITTED)
        try:
            with closing(pairs(self.operator.access, Run(context, ()))) as chunks:
                while (chunk := await chunks.next(ALL_ROWS)) is not None:
                    for pair in chunk:
                        yield pair
        finally:
            await transaction.rollback()

    def judged(self, stored: list[Pair]) -> Iterator[Judged]:
        """Each stored row, both ways."""
        passes = read_remote_filter(self.remote_filter())
        for key, value in stored:
            row = self.operator.reader.row(key, value)
            yield Judged(row, passes(key, value), self._wanted(row))

    def _wanted(self, row: tuple[Any, ...]) -> bool | None:
        assert self.operator.filter is not None, "it has a condition"
        try:
            return bool(self.operator.filter([row], self.run))
        except DatabaseError:
            return None


def _scans(node: nodes.Node) -> list[nodes.TableScan]:
    found = [node] if isinstance(node, nodes.TableScan) else []
    for child in nodes.children(node):
        found += _scans(child)
    return found
