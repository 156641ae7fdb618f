"""Modifies the rows of a partitioned table by routing each row to its partition.

A table with inheritance children (INHERITS) is handled the same way, with `OWNER_COLUMN` identifying the table that
stores each row.

`PartitionedTarget` is used instead of a plain `Target`. Its rows use the layout of the partitioned table, which can
differ from that of a partition. Only leaf partitions are modified, and intermediate levels only route rows. The plan of
an INSERT can omit partitions. Each execution must then call `reach` to lock and plan the partitions of its rows before
routing them.

Source: PostgreSQL 15, src/backend/executor/execPartition.c.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.effects import FORCES_ROW_BY_ROW
from shardforge.sql.bind.inheritance import attnums_by_name
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.inheritance import OWNER_COLUMN
from shardforge.sql.catalog.keyspace import table_finder
from shardforge.sql.catalog.sharing.row_numbers import NEAR_ROWS_MAX
from shardforge.sql.execute.constraints.basic import PartitionRules
from shardforge.sql.execute.constraints.details import current_viewer
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run, portions
from shardforge.sql.execute.dml.key_locks import lock_for_removal
from shardforge.sql.execute.dml.target import Changed, Target
from shardforge.sql.execute.dml.triggers import has_before
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.host import PlannedPartition
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan.table_changes import TableChange
from shardforge.storage.rows.rowcodec import picker


def target_of(change: TableChange) -> Target:
    """Return the target that modifies the rows of a table."""
    return Target(change) if change.partitions is None else PartitionedTarget(change)


def tables_of(change: TableChange) -> Iterator[TableChange]:
    """Yield the modified table, and its partitions at every level."""
    yield change
    for part in () if change.partitions is None else change.partitions.changes.values():
        yield from tables_of(part)


class Partition:
    """A leaf partition, and the mapping between its rows and those of the statement's target table."""

    def __init__(self, root: Target, change: TableChange, attnums: Mapping[int, int], path: tuple[Table, ...]) -> None:
        self.target = Target(change)
        self.attnums = attnums
        """Maps the target table's column numbers to the partition's."""
        self.path = path
        """The tables on the path from the target table (exclusive) to this partition (inclusive)."""
        self.between = frozenset([table.id for table in path[:-1]])
        """The partitioned tables between the target table and this partition."""
        root_writer, writer = root.writer, self.target.writer
        self._oid = change.table.id
        to_root = {partition_attnum: root_attnum for root_attnum, partition_attnum in self.attnums.items()}
        width = len(root_writer.attnums)
        offsets = [root_writer.position.get(to_root.get(attnum, 0), width) for attnum in writer.attnums]
        self._down = None if offsets == list(range(width)) else picker(offsets)
        width = len(writer.attnums)
        offsets = [
            width + 1 if attnum == OWNER_COLUMN else writer.position.get(self.attnums.get(attnum, 0), width)
            for attnum in root_writer.attnums
        ]
        self._up = None if offsets == list(range(width)) else picker(offsets)
        self._number = writer.position.get(ROWID_COLUMN)
        self._storage_id = change.table.storage_id or change.table.id
        self._table_of: Callable[[bytes], int | None] | None = None
        self.target.rules.shown_above = lambda row, ctx: root.rules.shown(self.up(row), ctx)

    def down(self, row: Row) -> Row:
        """Convert a row from the target table's layout to the partition's. A new row gets row number 0."""
        converted = row if self._down is None else tuple(self._down((*row, None)))
        if self._number is not None and converted[self._number] is None:
            converted = (*converted[: self._number], 0, *converted[self._number + 1 :])
        return converted

    def up(self, row: Row) -> Row:
        """Convert a row from the partition's layout to the target table's."""
        return row if self._up is None else tuple(self._up((*row, None, self._oid)))

    def has_key(self, key: bytes) -> bool:
        """Whether a row key belongs to this partition."""
        if self._table_of is None:
            self._table_of = table_finder([self.target.table])
        return self._table_of(key) is not None

    def columns(self, attnums: Iterable[int]) -> frozenset[int]:
        """Translate column numbers of the target table to those of the partition."""
        return frozenset(self.attnums.get(attnum, attnum) for attnum in attnums)

    async def insert(self, rows: Sequence[Row], run: Run) -> list[bytes]:
        """Insert rows in the target table's layout, allocating row numbers if the partition uses them."""
        converted = [self.down(row) for row in rows]
        if self._number is not None:
            numbers = run.exec.row_numbers
            assert numbers is not None, "a session with tables has row numbers"
            allocate_near = self.target.table.sharding.kind == "hash" and len(converted) <= NEAR_ROWS_MAX
            for offset, row in enumerate(converted):
                number = await numbers.rowid(self._storage_id, run.exec.transaction if allocate_near else None)
                converted[offset] = (*row[: self._number], number, *row[self._number + 1 :])
        return await self.target.insert(converted, run, numbered=self._number is not None)


class _Level:
    """One partitioned table in a partition tree. It routes rows that use the target table's layout."""

    def __init__(
        self, named: PartitionedTarget, change: TableChange, attnums: Mapping[int, int], path: tuple[Table, ...] = ()
    ) -> None:
        assert change.partitions is not None, "it is partitioned"
        self._named = named
        self._change = change
        self._parts = change.partitions
        self._attnums = attnums
        self._path = path
        position = named.writer.position
        layout = {ColumnId(own): position[attnum] for attnum, own in attnums.items() if attnum in position}
        self._key = [compile_expression(value, layout) for value in self._parts.key]
        self._known: dict[int, Partition | _Level] = {}
        self._reached: dict[int, tuple[PlannedPartition, Partition | _Level]] = {}
        """A cache of the partitions that the plan omits, as last planned. Each execution uses its own in `Run.memo`."""

    def find(self, row: Row, ctx: Any) -> Partition:
        """Return the leaf partition for a row. Raises 23514 if there is none."""
        values = [value(row, ctx) for value in self._key]
        oid = self._parts.map.find(values)
        if oid is None:
            raise self._no_partition(values, ctx)
        found: Partition | _Level = self._below(oid) if oid in self._parts.changes else ctx.memo[self][oid]
        return found if isinstance(found, Partition) else found.find(row, ctx)

    async def reach(self, rows: Sequence[Row], run: Run, *, updates: bool) -> None:
        """Lock and plan the partitions of these rows that the plan omits."""
        for oid, partition_rows in self._by_partition(rows, run).items():
            if oid in self._parts.changes:
                found = self._below(oid)
            else:
                reached: dict[int, Partition | _Level] = run.memo.setdefault(self, {})
                if oid not in reached:
                    reached[oid] = await self._reach(oid, run, updates=updates)
                found = reached[oid]
            if isinstance(found, _Level):
                await found.reach(partition_rows, run, updates=updates)

    def _by_partition(self, rows: Sequence[Row], run: Run) -> dict[int, list[Row]]:
        found: dict[int, list[Row]] = {}
        for row in rows:
            try:
                oid = self._parts.map.find([value(row, run) for value in self._key])
            except QueryError:  # `find` raises it again when this row is processed
                continue
            if oid is not None:
                found.setdefault(oid, []).append(row)
        return found

    async def _reach(self, oid: int, run: Run, *, updates: bool) -> Partition | _Level:
        cached = self._reached.get(oid)
        planned = await run.exec.session.reach_partition(oid, None if cached is None else cached[0], updates=updates)
        if cached is None or cached[0] is not planned:
            change = planned.change
            self._named.has_reached_watched |= bool(change.effects() & FORCES_ROW_BY_ROW)
            cached = self._reached[oid] = planned, self._made(change, attnums_by_name(self._change.table, change.table))
        return cached[1]

    def all(self) -> Iterator[Partition]:
        """Yield every leaf partition below this level."""
        for found in map(self._below, self._parts.changes):
            yield from (found,) if isinstance(found, Partition) else found.all()

    def _below(self, oid: int) -> Partition | _Level:
        """Return a child partition, which is compiled when a row is first routed to it."""
        found = self._known.get(oid)
        if found is None:
            found = self._known[oid] = self._made(self._parts.changes[oid], self._parts.attnums[oid])
        return found

    def _made(self, change: TableChange, renamed: Mapping[int, int]) -> Partition | _Level:
        attnums = {attnum: renamed[own] for attnum, own in self._attnums.items() if own in renamed}
        path = (*self._path, change.table)
        change = change.passing_nulls(self._change.null_paths, self._change.conflict_null_paths)
        if change.partitions is None:
            return Partition(self._named, change, attnums, path)
        return _Level(self._named, change, attnums, path)

    def _no_partition(self, values: Sequence[Any], ctx: Any) -> QueryError:
        table = self._change.table
        key = current_viewer(ctx.eval).partition_key(table, values)
        return QueryError(
            f'no partition of relation "{table.name}" found for row',
            "23514",
            detail=f"Partition key of the failing row contains {key}." if key else "",
            schema=self._change.schema,
            table=table.name,
        )


class PartitionedTarget(Target):
    """A partitioned table whose rows are modified. Its own `triggers` fire only at statement level."""

    def __init__(self, change: TableChange) -> None:
        super().__init__(change)
        self.has_reached_watched = False
        """Whether any partition added at run time has checks or triggers that can observe earlier rows
        (`is_watched`).
        """
        self._top = _Level(self, change, {attnum: attnum for attnum in self.writer.attnums})
        self._tables = list(tables_of(change))
        self.rules = PartitionRules(change, self.writer, self.of_new_row)
        self.keys.any = True  # the partitions can have foreign keys
        self.fires = any(part.table.triggers for part in self._tables)
        self._may_misplace = any(may_wait(part.partitions.key) for part in self._tables if part.partitions is not None)
        """Whether a partition key calls a user-defined function, which may have changed since rows were routed."""

    async def reach(self, rows: Sequence[Row], run: Run, *, updates: bool) -> None:
        """Lock and plan any missing partitions of new rows. `updates` is true if ON CONFLICT can update rows."""
        await self._top.reach(rows, run, updates=updates)

    def of_row(self, row: Row, ctx: Any) -> Partition:
        """Return the partition that stores a row."""
        return self._top.find(row, ctx)

    def of_old_row(self, change: Changed, ctx: Any) -> Partition:
        """Return the partition of an existing row. Raises 23514 instead of modifying the wrong partition's indexes."""
        partition = self.of_row(change.old or (), ctx)
        if self._may_misplace and not partition.has_key(change.key):
            raise QueryError(
                f'a row of relation "{self.table.name}" is not in the partition that its key selects',
                "23514",
                detail="A function in the partition key returns different results than when the row was stored.",
                hint="Restore the function, or delete the rows from each partition by its name and insert them again.",
            )
        return partition

    def of_new_row(self, row: Row, ctx: Any) -> Partition:
        """Return the partition that a new row belongs to. Raises 23514 if there is none."""
        self.rules.check_bounds(row, ctx)
        return self._top.find(row, ctx)

    def all(self) -> Iterator[Partition]:
        """Yield every leaf partition."""
        return self._top.all()

    def has_before(self, operation: str) -> bool:
        """Whether a BEFORE ROW trigger of any partition can modify or skip a row in this operation."""
        return any(has_before(part.table, operation) for part in self._tables if part.partitions is None)

    async def before(
        self, operation: str, old: Row | None, new: Row | None, run: Run, assigned: frozenset[int] = frozenset()
    ) -> Row | None:
        """Fire the BEFORE ROW triggers of the partition that stores the old row. See `Target.before`."""
        assert old is not None, "a new row is routed before its triggers fire"
        partition = self.of_row(old, run)
        given = None if new is None else partition.down(new)
        found = await partition.target.before(operation, partition.down(old), given, run, partition.columns(assigned))
        return None if found is None else partition.up(found)

    async def insert(self, rows: Sequence[Row], run: Run, *, numbered: bool = False) -> list[bytes]:
        """Store each new row in its partition, and return the row keys. See `Target.insert`."""
        keys = [b""] * len(rows)
        for partition, offsets in self._grouped([self.of_row(row, run) for row in rows]):
            try:
                stored = await partition.insert([rows[offset] for offset in offsets], run)
            except DatabaseError:
                if run.failed is not None:
                    run.failed = offsets[run.failed]
                raise
            for offset, key in zip(offsets, stored, strict=True):
                keys[offset] = key
        return keys

    def _grouped(self, partitions: Sequence[Partition]) -> Iterable[tuple[Partition, list[int]]]:
        """Group the row offsets by partition. If triggers fire, the order of the rows is preserved."""
        if self.fires:
            return [(one, list(offsets)) for one, offsets in groupby(range(len(partitions)), partitions.__getitem__)]
        found: dict[Partition, list[int]] = defaultdict(list)
        for offset, partition in enumerate(partitions):
            found[partition].append(offset)
        return found.items()

    def leaves_partition(self, change: Changed, ctx: Any) -> bool:
        """Whether an updated row no longer belongs in the partition that stores it."""
        partition = self.of_row(change.old or (), ctx)
        return not partition.target.rules.fits(partition.down(change.new or ()), ctx)

    def moves_in_turn(self, changes: Sequence[Changed], run: Run) -> bool:
        """Whether rows must be updated one at a time, because a row changes partition and there are triggers or
        incoming foreign keys.
        """
        is_observable = self.fires or any(part.referencing for part in self._tables)
        return is_observable and any(self.leaves_partition(change, run) for change in each(changes))

    async def update(self, changes: Sequence[Changed], assigned: frozenset[int], run: Run) -> None:
        """Replace locked rows, moving them between partitions if needed. Not valid if `moves_in_turn` is true."""
        spools = run.spools
        moved: Sequence[Row] = []
        for partition, partition_changes in self._by_old_row(changes, run):
            staying: Sequence[Changed] = []
            leaving: Sequence[Changed] = []
            for key, old, new in each(partition_changes):
                assert old is not None, "an update has both rows"
                assert new is not None, "an update has both rows"
                if self.of_row(new, run) is partition:
                    staying = spools.extended(staying, [Changed(key, partition.down(old), partition.down(new))])
                else:
                    leaving = spools.extended(leaving, [Changed(key, partition.down(old), None)])
                    moved = spools.extended(moved, [new])
            if leaving:
                for batch in portions(leaving, BATCH_ROWS):
                    await lock_for_removal([one.key for one in each(batch)], run)
                await partition.target.delete(leaving, run)
            if staying:
                await partition.target.update(staying, partition.columns(assigned), run)
        for portion in portions(moved):
            await self.insert(portion, run)
            await run.changed()

    async def delete(self, changes: Sequence[Changed], run: Run) -> None:
        """Remove locked rows from their partitions."""
        for partition, own in self._by_old_row(changes, run):
            deletions = run.spools.of(Changed(change.key, partition.down(change.old or ()), None) for change in own)
            await partition.target.delete(deletions, run)

    def _by_old_row(self, changes: Sequence[Changed], run: Run) -> Iterator[tuple[Partition, Sequence[Changed]]]:
        found: dict[Partition, Sequence[Changed]] = {}
        for partition, group in groupby(each(changes), lambda change: self.of_old_row(change, run)):
            found[partition] = run.spools.extended(found.get(partition, []), group)
        for partition in list(found):
            yield partition, found.pop(partition)
