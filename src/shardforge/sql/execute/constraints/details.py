"""Values of rows in messages. Whoever puts one into an error or a notice asks a `Viewer`, which knows the rights.

A role is shown the columns that it may SELECT, and nothing of a table whose policies hold for it. The rights are those
of the moment of the error, on the table itself: a view lends its owner's rights to a statement, but not to its errors.
Source: PostgreSQL 15, ExecBuildSlotValueDescription (execMain.c), BuildIndexValueDescription (genam.c),
ExecBuildSlotPartitionKeyDescription (execPartition.c), ri_ReportViolation (ri_triggers.c).
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass
from typing import Any, Final

from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.policies import limited_by
from shardforge.sql.catalog.privileges import Access, column_rights, rights_of
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.types.registry import output_function

SHOWN_BYTES: Final = 64
"""Longer values of a failing row are cut."""


@dataclass(frozen=True, slots=True)
class Viewer:
    """Who reads a message. Each method returns "" if it may show nothing."""

    access: Access | None
    """None for a superuser."""
    context: EvalContext

    def failing_row(self, table: Table, attnums: Sequence[int], row: Sequence[Any], given: Set[int]) -> str:
        """The sentence about a refused row. It also has the columns whose values the statement has `given`."""
        if self._has_policies(table):
            return ""
        is_whole = self._reads_table(table)
        columns = {column.id: column for column in table.columns if not column.dropped and not column.hidden}
        names, texts = [], []
        for attnum, value in zip(attnums, row, strict=True):
            column = columns.get(attnum)
            if column is not None and (is_whole or attnum in given or self._reads_column(table, attnum)):
                names.append(column.name)
                texts.append("virtual" if column.virtual else _cut(self._text(column.type_oid, value)))
        if is_whole:
            return f"Failing row contains ({', '.join(texts)})."
        return f"Failing row contains ({', '.join(names)}) = ({', '.join(texts)})." if names else ""

    def key(self, table: Table, attnums: Sequence[int], values: Sequence[Any]) -> str:
        """`(a, b)=(1, 2)` for some columns."""
        if not self._reads(table, attnums):
            return ""
        columns = [column_of(table, attnum) for attnum in attnums]
        texts = [self._text(column.type_oid, value) for column, value in zip(columns, values, strict=True)]
        return f"({', '.join(column.name for column in columns)})=({', '.join(texts)})"

    def index_key(self, table: Table, index: Index, values: Sequence[Any]) -> str:
        """`(a, lower(b))=(1, x)` for an entry of an index."""
        parts = [(part.column_id, part.expression, part.type_oid) for part in index.columns]
        names, texts = self._parts(table, parts, values)
        return f"({', '.join(names)})=({', '.join(texts)})" if names else ""

    def partition_key(self, table: Table, values: Sequence[Any]) -> str:
        """`(a, lower(b)) = (1, x)` for a row of a partitioned table."""
        assert table.partitioning is not None, "every row of an inheritance tree has its table"
        parts = [(part.column_id, part.expression, part.type_oid) for part in table.partitioning.columns]
        names, texts = self._parts(table, parts, values[: len(parts)])  # hashes may follow
        return f"({', '.join(names)}) = ({', '.join(map(_cut, texts))})" if names else ""

    def _parts(
        self, table: Table, parts: Sequence[tuple[int, str | None, int]], values: Sequence[Any]
    ) -> tuple[list[str], list[str]]:
        """The names and values of a key's parts, each of which is a column or an expression with its type."""
        names: list[str] = []
        texts: list[str] = []
        if self._reads(table, [None if expression else attnum for attnum, expression, _ in parts]):
            for (attnum, expression, type_oid), value in zip(parts, values, strict=True):
                if expression:
                    names.append(self.context.catalog.get_expr(expression, table.id) or "")
                    texts.append(self._text(type_oid, value))
                else:
                    column = column_of(table, attnum)
                    names.append(quote_identifier(column.name))
                    texts.append(self._text(column.type_oid, value))
        return names, texts

    def _text(self, type_oid: int, value: Any) -> str:
        return "null" if value is None else output_function(type_oid, self.context.settings)(value)

    def _reads(self, table: Table, attnums: Sequence[int | None]) -> bool:
        """Whether it may read these columns of every row. None is an expression, which takes the whole table."""
        if self._has_policies(table):
            return False
        return self._reads_table(table) or all(
            attnum is not None and self._reads_column(table, attnum) for attnum in attnums
        )

    def _has_policies(self, table: Table) -> bool:
        access, now = self.access, self._as_it_is(table)
        if access is None or isinstance(now, View):
            return False
        return now is None or limited_by(access.catalog, now, access.role) is not None

    def _reads_table(self, table: Table) -> bool:
        access, now = self.access, self._as_it_is(table)
        return access is None or (now is not None and "r" in rights_of(now, access.roles))

    def _reads_column(self, table: Table, attnum: int) -> bool:
        access, now = self.access, self._as_it_is(table)
        return access is None or (now is not None and "r" in column_rights(now, attnum, access.roles))

    def _as_it_is(self, table: Table) -> Table | View | None:
        """The relation with its present rights. A plan may be older than these, and has views as tables."""
        found = None if self.access is None else self.access.catalog.relation_by_id(table.id)
        return found if isinstance(found, Table | View) else None


def current_viewer(context: EvalContext) -> Viewer:
    """The current user. A statement that runs for a session in another process declines here."""
    return Viewer(context.session.access, context)


def conflict_detail(
    viewer: Viewer, table: Table, index: Index, new: Sequence[Any], old: Sequence[Any], *, is_build: bool
) -> str:
    """The DETAIL of 23P01, for a new row or for the build of the constraint's index."""
    first, second = viewer.index_key(table, index, new), viewer.index_key(table, index, old)
    if is_build:
        return f"Key {first} conflicts with key {second}." if first else "Key conflicts exist."
    return f"Key {first} conflicts with existing key {second}." if first else "Key conflicts with existing key."


def about_key(key: str, words: str) -> str:
    """A sentence about a foreign key, with or without its values."""
    return f"Key {key} {words}." if key else f"Key {words}."


def _cut(text: str) -> str:
    start = text[: SHOWN_BYTES + 1].encode()
    return text if len(start) <= SHOWN_BYTES else start[:SHOWN_BYTES].decode(errors="ignore") + "..."
