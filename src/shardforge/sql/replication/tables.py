"""Builds the pgoutput messages for the rows of published tables.

`decoder` uses one `SentTable` per table. It decodes stored rows, applies the publications' row filters and column
lists, and formats the values. It also computes a row's unique keys, by which `order` sorts a transaction's changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.uses import routines_named, types_named
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.replication.journal import Renamed
from shardforge.sql.catalog.replication.publishing import Published, identity_names, lineage, sent_columns
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.replication import pgoutput
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.stored.expressions import bind_to_evaluate, columns_read
from shardforge.sql.types.encodings import encode
from shardforge.sql.types.registry import output_function, send_function

CALLS_MAY_YIELD = True  # its callees can be preempted, because its state belongs to one client

type Row = tuple[Any, ...]

OPAQUE: Final = b"?"
"""The prefix of a placeholder for a unique key that is not computed, because its index runs user-defined code.

The real key is unknown, so it is assumed to conflict with any other update.
"""


class Format(NamedTuple):
    """The output format for values."""

    settings: Settings
    binary: bool
    context: ExecContext


class SentTable:
    """Builds the messages for the rows of one published table."""

    def __init__(self, catalog: CatalogSnapshot, table: Table, by: Sequence[Published], form: Format) -> None:
        """`by` lists the publications that contain the table. Raises: 0A000 if their column lists differ."""
        self.actions = {action for one in by for action in one.publication.actions}
        shown = min((one.shown for one in by), key=lambda one: len(list(lineage(catalog, one))))  # topmost ancestor
        by = [one for one in by if one.shown is shown]
        columns = sent_columns(shown, by[0].listed)
        if any(sent_columns(shown, one.listed) != columns for one in by):
            message = f'cannot use different column lists for table "{shown.name}" in different publications'
            raise QueryError(message, "0A000")
        self.table, self.oid = table, shown.id
        change = ChangePlanner(catalog).of_table(table)
        writer = RowWriter(table, change.index_expressions, change.index_predicates)
        self.decode, self._row_key = writer.decode, writer.row_key
        unique = [index for index in writer.indexes if index.index.unique]
        self.unique = bool(unique)
        self._computed = [index for index in unique if not _runs_code(index.index)]
        self._opaque = [
            [writer.position[attnum] for attnum in _columns(table, index.index)]
            for index in unique
            if _runs_code(index.index)
        ]
        positions = {column.name: writer.position[column.id] for column in table.columns if not column.dropped}
        identity = identity_names(table)
        self.identified = bool(identity) or table.replica_identity == "f"
        self._context, self._form = form.context, b"b" if form.binary else b"t"
        self._fields = [(positions[column.name], _writer(column.type_oid, form)) for column in columns]
        self._full = table.replica_identity == "f" or not identity
        self._keys = [self._full or column.name in identity for column in columns]
        layout = {ColumnId(column.id): positions[column.name] for column in shown.columns if column.name in positions}
        self._filters: dict[str, list[Callable[[Row, Any], Any]]] = {}
        as_in_queries = replace(shown, text_order=catalog.database.text_order)
        version = catalog.database.postgresql_version
        for action in self.actions:
            texts = [one.listed and one.listed.condition for one in by if action in one.publication.actions]
            if texts and all(texts):
                self._filters[action] = [
                    compile_expression(bind_to_evaluate(as_in_queries, text, version), layout) for text in texts if text
                ]

        self._columns, self._identity_names, self._encoding = columns, identity, form.settings.client_encoding
        self._current_names = Renamed(shown.id, *catalog.qualified_name(shown))
        self._names = self._current_names
        self._descriptions = self._describe(full=False), self._describe(full=not self.identified)

    def _describe(self, *, full: bool) -> bytes:
        names = self._names
        described = tuple(
            pgoutput.Attribute(
                names.columns.get(one.id, one.name),
                full or one.name in self._identity_names,
                one.domain or one.type_oid,
                -1 if one.domain else one.typmod,
            )
            for one in self._columns
        )
        kind = "f" if full else self.table.replica_identity
        relation = pgoutput.Relation(self.oid, names.schema, names.name, kind, described)
        return pgoutput.relation(relation, lambda text: encode(text, self._encoding))

    def description(self, former: Renamed | None, *, identifies: bool) -> bytes:
        """Return the table's description, using the `former` names if the transaction renamed anything.

        `identifies` is set for an update or a delete. If the table no longer has a replica identity, all columns then
        identify the row.
        """
        names = self._current_names if former is None else former
        if names is not self._names:
            self._names = names
            self._descriptions = self._describe(full=False), self._describe(full=not self.identified)
        return self._descriptions[1] if identifies else self._descriptions[0]

    def passes(self, action: str, row: Row | None) -> bool:
        """Whether there is a row, and it passes the row filters of this action."""
        filters = self._filters.get(action)
        return row is not None and (filters is None or any(passes(row, self._context) for passes in filters))

    def key_of(self, stored: bytes) -> bytes:
        """Return the key of a stored row."""
        return self._row_key(self.decode(stored))

    def unique_keys(self, row: Row) -> set[bytes]:
        """Return the row's keys in the unique indexes other than the primary key."""
        keys = {entry.key for index in self._computed for entry in index.entries(row, self._context) if entry.unique}
        return keys | {OPAQUE + repr([places, *[row[at] for at in places]]).encode() for places in self._opaque}

    def insert(self, row: Row) -> bytes:
        """Build the message for an inserted row."""
        return pgoutput.change_header(b"I", self.oid) + b"N" + pgoutput.row(self._values(row), self._form)

    def update(self, old: Row, new: Row) -> bytes:
        """Build the message for an updated row.

        It includes the old identity if that is the whole row or has changed.
        """
        values, identity_changed = self._values(new), self._full
        for key, (at, write), value in zip(self._keys, self._fields, values, strict=True):
            # Compare the output forms: equal values such as 1.0 and 1.00 print differently, and a subscriber may store
            # text.
            identity_changed = identity_changed or (key and value != (None if old[at] is None else write(old[at])))
        before = self._identity(old) if identity_changed else b""
        return pgoutput.change_header(b"U", self.oid) + before + b"N" + pgoutput.row(values, self._form)

    def delete(self, row: Row) -> bytes:
        """Build the message for a deleted row."""
        return pgoutput.change_header(b"D", self.oid) + self._identity(row)

    def _values(self, row: Row) -> list[bytes | None]:
        return [None if row[at] is None else write(row[at]) for at, write in self._fields]

    def _identity(self, row: Row) -> bytes:
        fields = zip(self._keys, self._fields, strict=True)
        values = [write(row[at]) if key and row[at] is not None else None for key, (at, write) in fields]
        return (b"O" if self._full else b"K") + pgoutput.row(values, self._form)


def _runs_code(index: Index) -> bool:
    """Whether an index can call a user-defined function, which must not run with the consumer's privileges."""
    return any(routines_named(text) or types_named(text) for text in index.texts)


def _columns(table: Table, index: Index) -> list[int]:
    used = {attnum for text in index.texts for attnum in columns_read(table, text)}
    return sorted(used | {part.column_id for part in index.columns if part.column_id})


def _writer(type_oid: int, form: Format) -> Callable[[Any], bytes]:
    if form.binary:
        return send_function(type_oid, form.settings)
    output, encoding = output_function(type_oid, form.settings), form.settings.client_encoding
    return lambda value: encode(output(value), encoding)
