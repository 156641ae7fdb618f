"""Checks NOT NULL, CHECK and UNIQUE constraints, with PostgreSQL's messages and error fields.

Source: PostgreSQL 15, ExecConstraints (execMain.c), _bt_check_unique (nbtinsert.c).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import Column
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.execute.constraints.details import current_viewer
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan.table_changes import TableChange


def unique_violation(change: TableChange, writer: RowWriter, index: Index, row: Row, ctx: Any) -> QueryError:
    """Return the 23505 error for a row whose key duplicates another row's."""
    table = change.table
    if index.primary:
        values: Sequence[Any] = [row[writer.position[p.column_id]] for p in index.columns]
    else:
        values = next(w for w in writer.indexes if w.index.id == index.id).values(row, ctx)
    key = current_viewer(ctx.eval).index_key(table, index, values)
    return QueryError(
        f'duplicate key value violates unique constraint "{index.name}"',
        "23505",
        detail=f"Key {key} already exists." if key else "",
        schema=change.schema,
        table=table.name,
        constraint=index.name,
    )


def _not_stored(row: Any, ctx: Any) -> Any:
    """A virtual column is always stored as NULL, even if a trigger assigned a value to it."""
    return None


class RowRules:
    """Computes a table's generated columns, and checks the constraints that every new row must satisfy."""

    def __init__(self, change: TableChange, writer: RowWriter) -> None:
        self._change = change
        self._writer = writer
        table = change.table
        self._not_null = [
            (writer.position[column.id], column)
            for column in table.columns
            if column.not_null and not column.virtual and column.id in writer.position
        ]
        self.not_null_offsets = [offset for offset, _ in self._not_null]
        self._checks = [
            (name, compile_expression(condition, writer.layout)) for name, condition in sorted(change.checks)
        ]
        generated = [
            (column_of(table, attnum), compile_expression(value, writer.layout)) for attnum, value in change.generated
        ]
        self._generated = [
            (writer.position[column.id], _not_stored if column.virtual else value) for column, value in generated
        ]
        self._virtual_not_null = [(column, value) for column, value in generated if column.virtual and column.not_null]
        self._domains = [
            (writer.position[attnum], compile_expression(value, writer.layout)) for attnum, value in change.domains
        ]

        by_number = {ColumnId(attnum): offset for attnum, offset in writer.position.items()}
        self._within = [
            (member, [compile_expression(value, by_number) for value in member.key]) for member in change.within
        ]
        self.looks_at_values = bool(
            self._checks or self._generated or self._domains or self._within or change.partitions
        )
        """Whether there is anything to compute or check other than NOT NULL."""
        self.shown_above: Callable[[Row, Any], str] | None = None
        """Formats a row for error messages, if the statement targets a partitioned ancestor of this table."""
        self._on_conflict: RowRules | None = None

    def of_update(self, named: frozenset[int]) -> RowRules:
        """Return the rules for updated rows.

        As in PostgreSQL, generated values and domain checks are computed only for the columns in `named`.
        """
        if not self._generated and not self._domains:
            return self
        rules = RowRules(self._change, self._writer)
        offsets = {offset for attnum, offset in self._writer.position.items() if attnum in named}
        rules.shown_above = self.shown_above
        rules._generated = [(offset, value) for offset, value in self._generated if offset in offsets]
        rules._domains = self.on_conflict()._domains
        if not self._change.table.triggers:  # a trigger can change any column
            rules._domains = [(offset, value) for offset, value in rules._domains if offset in offsets]
        return rules

    def on_conflict(self) -> RowRules:
        """Return the rules for rows that ON CONFLICT updates. Their domain checks can accept additional NULLs."""
        if not self._change.conflict_null_paths:
            return self
        if self._on_conflict is None:
            self._on_conflict = RowRules(self._change.passing_nulls(self._change.conflict_null_paths, {}), self._writer)
            self._on_conflict.shown_above = self.shown_above
        return self._on_conflict

    def completed(self, row: Row, ctx: Any) -> Row:
        """Apply `computed` and then `check`, and return the completed row."""
        if self._generated or self._domains:
            row = self.computed(row, ctx)
        self.check(row, ctx)
        return row

    def computed(self, row: Row, ctx: Any) -> Row:
        """Return the row with its generated columns. Raises 23502 or 23514 if a value violates its domain."""
        if self._generated:
            values = list(row)
            for offset, function in self._generated:
                values[offset] = function(row, ctx)
            row = tuple(values)
        for _, checked in self._domains:
            checked(row, ctx)
        return row

    def check(self, row: Row, ctx: Any) -> None:
        """Raise 23502 or 23514 if the row violates a constraint of the table."""
        for offset in self.not_null_offsets:
            if row[offset] is None:
                raise self._null_violation(dict(self._not_null)[offset], row, ctx)
        for column, value in self._virtual_not_null:
            if value(row, ctx) is None:
                raise self._null_violation(column, row, ctx)
        for name, check in self._checks:
            if check(row, ctx) is False:
                raise self._failed(name, row, ctx)
        if self._within:
            self.check_bounds(row, ctx)

    def fits(self, row: Row, ctx: Any) -> bool:
        """Whether the row is within this table's partition bounds, if it has any."""
        return all(member.map.find([value(row, ctx) for value in key]) == member.name for member, key in self._within)

    def check_bounds(self, row: Row, ctx: Any) -> None:
        """Raise 23514 if the row is outside the partition bounds."""
        if not self.fits(row, ctx):
            raise QueryError(
                f'new row for relation "{self._change.table.name}" violates partition constraint',
                "23514",
                detail=self.shown(row, ctx),
                schema=self._change.schema,
                table=self._change.table.name,
            )

    def shown(self, row: Row, ctx: Any) -> str:
        """Return the error DETAIL for a rejected row."""
        if self.shown_above is not None:
            return self.shown_above(row, ctx)
        change = self._change
        return current_viewer(ctx.eval).failing_row(change.table, self._writer.attnums, row, change.given)

    def _null_violation(self, column: Column, row: Row, ctx: Any) -> QueryError:
        table = self._change.table
        return QueryError(
            f'null value in column "{column.name}" of relation "{table.name}" violates not-null constraint',
            "23502",
            detail=self.shown(row, ctx),
            schema=self._change.schema,
            table=table.name,
            column=column.name,
        )

    def _failed(self, name: str, row: Row, ctx: Any) -> QueryError:
        table = self._change.table
        return QueryError(
            f'new row for relation "{table.name}" violates check constraint "{name}"',
            "23514",
            detail=self.shown(row, ctx),
            schema=self._change.schema,
            table=table.name,
            constraint=name,
        )


class PartitionRules(RowRules):
    """The rules of a partitioned table, which delegate to the partition that `route` finds for each row."""

    def __init__(self, change: TableChange, writer: RowWriter, route: Callable[[Row, Any], Any]) -> None:
        super().__init__(change, writer)
        self._route = route
        self._updates = False

    def of_update(self, named: frozenset[int]) -> RowRules:
        """Return rules that cover all columns, because a partition can have its own generated columns and triggers."""
        if not self._change.conflict_null_paths:
            return self
        rules = PartitionRules(self._change, self._writer, self._route)
        rules._updates = True
        return rules

    def _partition_rules(self, partition: Any) -> RowRules:
        rules: RowRules = partition.target.rules
        return rules.on_conflict() if self._updates else rules

    def completed(self, row: Row, ctx: Any) -> Row:
        """Compute the row's generated columns and check it, by the rules of its partition."""
        partition = self._route(row, ctx)
        result: Row = partition.up(self._partition_rules(partition).completed(partition.down(row), ctx))
        return result

    def computed(self, row: Row, ctx: Any) -> Row:
        """Return the row with its partition's generated columns. Raises 23502 or 23514 for a domain violation."""
        partition = self._route(row, ctx)
        result: Row = partition.up(self._partition_rules(partition).computed(partition.down(row), ctx))
        return result

    def check(self, row: Row, ctx: Any) -> None:
        """Raise 23502 or 23514 if the row violates a constraint of its partition."""
        partition = self._route(row, ctx)
        partition.target.rules.check(partition.down(row), ctx)
