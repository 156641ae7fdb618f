"""Formats row values for errors and notices, subject to the user's privileges.

Code that puts row values into a message must use a `Viewer`. A role sees only the columns that it can SELECT, and
nothing from a table whose row security policies apply to it. Privileges are checked on the table itself, at the time of
the error: a view runs a statement with its owner's privileges, but these do not extend to error messages.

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
from shardforge.sql.stored.expressions import as_declared
from shardforge.sql.types.registry import output_function

SHOWN_BYTES: Final = 64
"""Longer values of a failing row are truncated."""


@dataclass(frozen=True, slots=True)
class Viewer:
    """Formats values for the role that will read a message. Each method returns "" if the role may see nothing."""

    access: Access | None
    """The role's privileges, or None for a superuser."""
    context: EvalContext

    def failing_row(self, table: Table, attnums: Sequence[int], row: Sequence[Any], given: Set[int]) -> str:
        """Describe a rejected row. Columns whose values the statement supplied (`given`) are always shown."""
        if self._has_policies(table):
            return ""
        can_read_all = self._can_read_table(table)
        columns = {column.id: column for column in table.columns if not column.dropped and not column.hidden}
        names, texts = [], []
        for attnum, value in zip(attnums, row, strict=True):
            column = columns.get(attnum)
            if column is not None and (can_read_all or attnum in given or self._can_read_column(table, attnum)):
                names.append(column.name)
                texts.append("virtual" if column.virtual else _cut(self._text(column.type_oid, value)))
        if can_read_all:
            return f"Failing row contains ({', '.join(texts)})."
        return f"Failing row contains ({', '.join(names)}) = ({', '.join(texts)})." if names else ""

    def key(self, table: Table, attnums: Sequence[int], values: Sequence[Any]) -> str:
        """Format columns as `(a, b)=(1, 2)`."""
        if not self._reads(table, attnums):
            return ""
        columns = [column_of(table, attnum) for attnum in attnums]
        texts = [self._text(column.type_oid, value) for column, value in zip(columns, values, strict=True)]
        return f"({', '.join(column.name for column in columns)})=({', '.join(texts)})"

    def index_key(self, table: Table, index: Index, values: Sequence[Any]) -> str:
        """Format an index entry as `(a, lower(b))=(1, x)`."""
        declared = [as_declared(table, part) for part in index.columns]
        parts = [(part.column_id, part.expression, part.type_oid) for part in declared]
        names, texts = self._parts(table, parts, values)
        return f"({', '.join(names)})=({', '.join(texts)})" if names else ""

    def partition_key(self, table: Table, values: Sequence[Any]) -> str:
        """Format a row's partition key as `(a, lower(b)) = (1, x)`."""
        assert table.partitioning is not None, "every row of an inheritance tree has its table"
        parts = [(part.column_id, part.expression, part.type_oid) for part in table.partitioning.columns]
        names, texts = self._parts(table, parts, values[: len(parts)])  # hash values can follow the key
        return f"({', '.join(names)}) = ({', '.join(map(_cut, texts))})" if names else ""

    def _parts(
        self, table: Table, parts: Sequence[tuple[int, str | None, int]], values: Sequence[Any]
    ) -> tuple[list[str], list[str]]:
        """Return the names and values of a key's parts. Each part is a column, or an expression with its type."""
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
        """Whether the role can read these columns of every row.

        A None in `attnums` represents an expression, which needs a table-level grant.
        """
        if self._has_policies(table):
            return False
        return self._can_read_table(table) or all(
            attnum is not None and self._can_read_column(table, attnum) for attnum in attnums
        )

    def _has_policies(self, table: Table) -> bool:
        access, current = self.access, self._current_relation(table)
        if access is None or isinstance(current, View):
            return False
        return current is None or limited_by(access.catalog, current, access.role) is not None

    def _can_read_table(self, table: Table) -> bool:
        access, current = self.access, self._current_relation(table)
        return access is None or (current is not None and "r" in rights_of(current, access.roles))

    def _can_read_column(self, table: Table, attnum: int) -> bool:
        access, current = self.access, self._current_relation(table)
        return access is None or (current is not None and "r" in column_rights(current, attnum, access.roles))

    def _current_relation(self, table: Table) -> Table | View | None:
        """Look up the relation with its current privileges. A plan can be stale, and represents views as tables."""
        found = None if self.access is None else self.access.catalog.relation_by_id(table.id)
        return found if isinstance(found, Table | View) else None


def current_viewer(context: EvalContext) -> Viewer:
    """Return the viewer for the current user.

    This needs the session's privileges. If another process is running the statement on the session's behalf, the
    statement is handed back to the session's own process.
    """
    return Viewer(context.session.access, context)


def conflict_detail(
    viewer: Viewer, table: Table, index: Index, new: Sequence[Any], old: Sequence[Any], *, is_build: bool
) -> str:
    """Return the DETAIL of a 23P01 error, for a new row or for the build of the constraint's index."""
    first, second = viewer.index_key(table, index, new), viewer.index_key(table, index, old)
    if is_build:
        return f"Key {first} conflicts with key {second}." if first else "Key conflicts exist."
    return f"Key {first} conflicts with existing key {second}." if first else "Key conflicts with existing key."


def key_detail(key: str, words: str) -> str:
    """Return a sentence about a foreign key, including its values if they may be shown."""
    return f"Key {key} {words}." if key else f"Key {words}."


def _cut(text: str) -> str:
    start = text[: SHOWN_BYTES + 1].encode()
    return text if len(start) <= SHOWN_BYTES else start[:SHOWN_BYTES].decode(errors="ignore") + "..."
