"""Changing rows of a partitioned table: each goes to the partition that it belongs to.

A table with descendants (INHERITS) is changed in the same way: `OWNER_COLUMN` tells where a row is.

`PartitionedTarget` takes the place of a `Target`. Its rows are in the layout of the partitioned table, and those of a
partition may be in another. A row whose key changes so that it belongs in another one moves there.
Source: PostgreSQL 15, src/backend/executor/execPartition.c, nodeModifyTable.c (ExecCrossPartitionUpdate).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

from shardforge.chunks import Pile
from shardforge.errors import DatabaseError, QueryError
from shardforge.hashtables import key_set, table_for
from shardforge.sql.bind.families import is_whole
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.catalog.inheritance import OWNER_COLUMN
from shardforge.sql.execute.constraints import PartitionRules, shown_row
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.partition_triggers import PartitionTriggers
from shardforge.sql.execute.rowwriter import picker
from shardforge.sql.execute.target import Changed, Target
from shardforge.sql.execute.triggers import DELETE, INSERT, UPDATE
from shardforge.sql.plan.nodes import TableChange
from shardforge.sql.types.registry import output_function
from shardforge.turns import each


def target_of(change: TableChange) -> Target:
    """What changes the rows of a table."""
    return Target(change) if change.partitions is None else PartitionedTarget(change)


def tables_of(change: TableChange) -> list[int]:
    """The tables that may get a row: the changed one, and its partitions at every level."""
    return [change.table.id, *(part.table.id for part in _below(change))]


class Partition:
    """A partition, and its rows beside those of its table."""

    def __init__(self, above: Target, change: TableChange, attnums: dict[int, int]) -> None:
        self.target = target_of(change)
        theirs, own = above.writer, self.target.writer
        self.attnums = attnums
        self._oid = change.table.id
        back = {there: here for here, there in self.attnums.items()}
        width = len(theirs.attnums)
        places = [theirs.position.get(back.get(attnum, 0), width) for attnum in own.attnums]
        self._down = None if places == list(range(width)) else picker(places)
        width = len(own.attnums)
        places = [
            width + 1 if attnum == OWNER_COLUMN else own.position.get(self.attnums.get(attnum, 0), width)
            for attnum in theirs.attnums
        ]
        self._up = None if places == list(range(width)) else picker(places)
        self._number = own.position.get(ROWID_COLUMN)
        self._storage_id = change.table.storage_id or change.table.id
        if is_whole(above.table):
            self.target.rules.shown_above = lambda row, ctx: above.rules.shown(self.up(row), ctx)

    def down(self, row: Row) -> Row:
        """A row of the table as one of the partition; row numbers are the partition's own, and still 0."""
        made = row if self._down is None else tuple(self._down((*row, None)))
        if self._number is not None and made[self._number] is None:
            made = (*made[: self._number], 0, *made[self._number + 1 :])
        return made

    def up(self, row: Row) -> Row:
        """A row of the partition as one of the table."""
        return row if self._up is None else tuple(self._up((*row, None, self._oid)))

    def columns(self, attnums: Iterable[int]) -> frozenset[int]:
        """The partition's numbers of the table's columns."""
        return frozenset(self.attnums.get(attnum, attnum) for attnum in attnums)

    async def insert(self, rows: Sequence[Row], run: Run) -> None:
        """Insert rows of the partition, with row numbers of their own."""
        made = await self.numbered(rows, run)
        await self.target.insert(made, run, numbered=made is not rows)

    async def numbered(self, rows: Sequence[Row], run: Run) -> Sequence[Row]:
        """Rows of the partition with row numbers of their own, where it has some; else the same."""
        if self._number is None or isinstance(self.target, PartitionedTarget):
            return rows
        numbers = run.exec.row_numbers
        assert numbers is not None, "a session with tables has row numbers"
        made = []
        for row in rows:
            while (number := numbers.take_rowid(self._storage_id)) is None:
                await numbers.reserve_rowids(self._storage_id)
            made.append((*row[: self._number], number, *row[self._number + 1 :]))
        return made


class PartitionedTarget(Target):
    """A partitioned table whose rows are changed."""

    def __init__(self, change: TableChange) -> None:
        assert change.partitions is not None, "it is partitioned"
        super().__init__(change)
        self._parts = change.partitions
        by_number = {ColumnId(attnum): offset for attnum, offset in self.writer.position.items()}
        self._key = [compile_expression(value, by_number) for value in self._parts.key]
        self._known: dict[int, Partition] = {}
        self.rules = PartitionRules(change, self.writer, self._completed)
        self.keys.any = True  # those of the partitions
        fires = change.table.triggers or any(part.table.triggers for part in _below(change))
        self.triggers = PartitionTriggers(self, change.schema) if fires else None

    def _completed(self, row: Row, ctx: Any) -> Row:
        """The row as its partition completes it. Raises: 23514 for one that belongs nowhere."""
        partition = self.of_row(row, ctx)
        return partition.up(partition.target.rules.completed(partition.down(row), ctx))

    def of_row(self, row: Row, ctx: Any) -> Partition:
        """The partition that a row belongs to. Raises: 23514."""
        values = [value(row, ctx) for value in self._key]
        found = self._parts.map.find(values)
        if found is None:
            names = [column.name for part in self._partitioned_by() for column in part]
            shown = shown_row(self.table, self.writer.attnums, row, ctx.eval.settings)
            raise QueryError(
                f'no partition of relation "{self.table.name}" found for row',
                "23514",
                detail=self._key_text(names, values, ctx) or shown,
                schema=self.change.schema,
                table=self.table.name,
            )
        return self.partition(found)

    def owner(self, row: Row, ctx: Any) -> int:
        """The oid of the table that stores a row, at whatever level."""
        partition = self.of_row(row, ctx)
        target = partition.target
        return target.owner(partition.down(row), ctx) if isinstance(target, PartitionedTarget) else target.table.id

    def _partitioned_by(self) -> Iterable[Sequence[Any]]:
        assert self.table.partitioning is not None, "it is partitioned"
        for part in self.table.partitioning.columns:
            yield [column for column in self.table.columns if column.id == part.column_id]

    def _key_text(self, names: Sequence[str], values: Sequence[Any], ctx: Any) -> str:
        assert self.table.partitioning is not None, "it is partitioned"
        columns = self.table.partitioning.columns
        if len(names) < len(columns):
            names = [part.expression or "" for part in columns]
        shown = [
            "null" if value is None else output_function(part.type_oid, ctx.eval.settings)(value)
            for part, value in zip(columns, values, strict=True)
        ]
        return f"Partition key of the failing row contains ({', '.join(names)}) = ({', '.join(shown)})."

    def partition(self, oid: int) -> Partition:
        """One of the partitions; made when a row first belongs there."""
        found = self._known.get(oid)
        if found is None:
            found = self._known[oid] = Partition(self, self._parts.changes[oid], self._parts.attnums[oid])
        return found

    def all(self) -> Iterable[Partition]:
        """Every partition."""
        return map(self.partition, self._parts.changes)

    def _sorted(self, changes: Sequence[Changed], run: Run) -> dict[Partition, list[Changed]]:
        """Changes by the partition that has the old row."""
        found: dict[Partition, list[Changed]] = defaultdict(Pile)
        for change in each(changes):
            assert change.old is not None, "the row was there"
            found[self.of_row(change.old, run)].append(change)
        return found

    async def insert(self, rows: Sequence[Row], run: Run, *, numbered: bool = False) -> None:
        """See `Target`."""
        found: dict[Partition, list[int]] = {}
        for offset, row in enumerate(rows):
            found.setdefault(self.of_row(row, run), []).append(offset)
        for partition, offsets in found.items():
            try:
                await partition.insert([partition.down(rows[offset]) for offset in offsets], run)
            except DatabaseError:
                if run.failed is not None:
                    run.failed = offsets[run.failed]
                raise
        if self.triggers is not None:
            self.triggers.after(INSERT, [Changed(b"", None, row) for row in rows], run)

    def keeps_place(self, attnums: frozenset[int]) -> bool:
        """See `Target`."""
        return False

    async def update(
        self, changes: Sequence[Changed], attnums: frozenset[int], run: Run, assigned: frozenset[int] | None = None
    ) -> None:
        """See `Target`."""
        moved: list[Changed] = Pile()
        kept = table_for(len(changes))
        """Rows that a trigger does not let leave their partition."""
        for partition, own in self._sorted(changes, run).items():
            staying: list[Changed] = Pile()
            leaving: list[Changed] = Pile()
            for change in each(own):
                assert change.new is not None, "an update has a new row"
                old, stays = partition.down(change.old or ()), self.of_row(change.new, run) is partition
                new = self._numbered_as(partition, old, partition.down(change.new))
                (staying if stays else leaving).append(Changed(change.key, old, new))
                if not stays:
                    moved.append(change)
            if leaving:
                gone = await partition.target.before_delete(leaving, run)
                keys = Pile(change.key for change in each(gone))
                await partition.target.taken(keys, run)  # a change holds a weaker lock
                await partition.target.delete(gone, run)
                left = key_set(keys)
                kept.update((change.key, None) for change in each(leaving) if change.key not in left)
            if staying:
                named = None if assigned is None else partition.columns(assigned)
                await partition.target.update(staying, partition.columns(attnums), run, named)
        for change in each(moved):
            if change.key in kept:
                continue
            assert change.new is not None, "an update has a new row"
            row: Row | None = change.new
            if self.triggers is not None and self.triggers.has_before(INSERT):
                row = await self.triggers.before(INSERT, None, row, run)
            if row is not None:
                partition = self.of_row(row, run)
                await partition.insert([partition.down(self.rules.completed(row, run))], run)
        if self.triggers is not None:
            self.triggers.after(UPDATE, changes, run, assigned or attnums)

    @staticmethod
    def _numbered_as(partition: Partition, old: Row, new: Row) -> Row:
        """A new row under the row number that it has."""
        place = partition.target.writer.position.get(ROWID_COLUMN)
        return new if place is None else (*new[:place], old[place], *new[place + 1 :])

    async def delete(self, changes: Sequence[Changed], run: Run) -> None:
        """See `Target`."""
        for partition, own in self._sorted(changes, run).items():
            gone = Pile(Changed(change.key, partition.down(change.old or ()), None) for change in each(own))
            await partition.target.delete(gone, run)
        if self.triggers is not None:
            self.triggers.after(DELETE, changes, run)


def _below(change: TableChange) -> Iterable[TableChange]:
    for part in () if change.partitions is None else change.partitions.changes.values():
        yield part
        yield from _below(part)
