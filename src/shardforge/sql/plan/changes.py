"""Prepares what a write to a table has to enforce: its constraints, and the foreign keys from and to it.

The catalog stores checks, generated columns and index expressions as SQL text. They are bound here once per plan, and
collected in a `TableChange` (a "change" below), which the executor applies to each row that it writes. The change of
the statement's target links to those of the target's partitions, and of the tables that foreign key actions such as ON
DELETE CASCADE can modify.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from msgspec.structs import replace as replace_struct

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment, bind_default, bind_table_expression, tree, walk
from shardforge.sql.bind.definitions import stored_expression
from shardforge.sql.bind.effects import UNKNOWN, Effects, summary
from shardforge.sql.bind.expressions.collation import ordered
from shardforge.sql.bind.expressions.domain_nulls import EVERYWHERE, NullPaths
from shardforge.sql.bind.expressions.domains import storable
from shardforge.sql.bind.inheritance import is_whole, members
from shardforge.sql.bind.partition_maps import Kept, partition_map, partitions_in_order
from shardforge.sql.bind.partitions import attnums_in
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tables import bind_generated
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import OWNER_COLUMN, InheritanceMap
from shardforge.sql.catalog.partitioning import PartitionColumn
from shardforge.sql.catalog.replication.publishing import publications, published, refusals
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.functions.system.partitions import hash_collation
from shardforge.sql.plan.lost_keys import may_lose_keys
from shardforge.sql.plan.table_changes import (
    Membership,
    Partitions,
    Referenced,
    ReferencedParts,
    Referencing,
    TableChange,
)
from shardforge.sql.stored.staleness import with_stale_constraints
from shardforge.sql.stored.triggers import bind_condition
from shardforge.sql.types import oids
from shardforge.sql.types.hashes import PARTITION_SEED


def _passing_nulls(change: TableChange, bound: tree.Insert | tree.Update) -> TableChange:
    """Make the domain checks accept the statement's NULLs, and NULLs in the columns that an update does not assign."""

    def by_name(clause: tree.Insert | tree.Update | tree.ConflictClause | None) -> dict[str, NullPaths]:
        paths = {} if clause is None else dict(clause.null_paths)
        if isinstance(clause, tree.Update | tree.ConflictClause) and clause.assignments is not None:
            assigned = dict(clause.assignments)
            paths |= {column.id: EVERYWHERE for column in bound.table.columns if column.id not in assigned}
        return {column.name: paths[column.id] for column in bound.table.columns if column.id in paths}

    return change.passing_nulls(by_name(bound), by_name(bound.conflict if isinstance(bound, tree.Insert) else None))


def _assigned_columns(bound: tree.Insert | tree.Update | tree.Delete) -> frozenset[int]:
    if isinstance(bound, tree.Insert):
        assignments = (bound.conflict and bound.conflict.assignments) or ()
        return frozenset(bound.targets).union(attnum for attnum, _ in assignments)
    if isinstance(bound, tree.Update):
        return frozenset(attnum for attnum, _ in bound.assignments) - bound.implied
    return frozenset()


class ChangePlanner:
    """Builds the `TableChange`s of one statement. Each table that foreign key actions can reach is bound only once."""

    def __init__(
        self, catalog: CatalogSnapshot, *, replica: bool = False, changed: Mapping[int, Kept] | None = None
    ) -> None:
        """`changed` maps a table's oid to the partitions that the statement may write to.

        Foreign key actions are planned for all partitions. `replica` means that session_replication_role is `replica`.
        """
        self._changed = changed or {}
        self._catalog = catalog
        self._replica = replica
        self._tables: dict[int, TableChange] = {}
        self._linked: dict[int, TableChange] = {}
        """The changes whose incoming foreign keys have been filled in, by id()."""
        self._targets: dict[tuple[ForeignKey, int], Referenced] = {}

    def of_statement(self, bound: tree.Insert | tree.Update | tree.Delete) -> TableChange:
        """Build the change for a statement's target table. The statement's expressions are already bound."""
        table, kept = self._with_active_triggers(bound.table), self._changed.get(bound.table.id)
        generated: tuple[tuple[int, Expression], ...] = ()
        checks: tuple[tuple[str, Expression], ...] = ()
        if not isinstance(bound, tree.Delete):
            generated, checks = bound.generated, bound.checks
        change = TableChange(
            table=table,
            schema=self._schema(table),
            row=dict(bound.row),
            generated=generated,
            checks=checks,
            index_expressions=dict(bound.index_expressions),
            index_predicates=dict(bound.index_predicates),
            references=self._references(table),
            referencing=[],
            defaults={},
            domains=() if isinstance(bound, tree.Insert) and bound.fills else self.domains(table, bound.row),
            within=self.within(table),
            partitions=self._partitions(table, kept),
            given=_assigned_columns(bound),
            published_in=self._published_in(table),
            trigger_conditions=self._trigger_conditions(table),
        )
        if change.domains and not isinstance(bound, tree.Delete):
            change = _passing_nulls(change, bound)
        changes_rows = not isinstance(bound, tree.Insert) or (bound.conflict and bound.conflict.assignments is not None)
        if changes_rows and publications(self._catalog):
            self._check_identity(table, kept, "delete" if isinstance(bound, tree.Delete) else "update")
        if may_lose_keys(bound, self._catalog, kept):
            self._link(change)
        return change

    def _check_identity(self, table: Table, kept: Kept | None, action: str) -> None:
        """Raise 55000 or 42P10 unless subscribers can replicate an action on a table and on its partitions."""
        if refusal := refusals(self._catalog, table).get(action):
            raise refusal.error()
        for partition in partitions_in_order(self._catalog, table, kept) if table.partitioning else ():
            self._check_identity(partition, kept, action)

    def _published_in(self, table: Table) -> int | None:
        catalog = self._catalog
        return catalog.database.id if any(published(catalog, one, table) for one in publications(catalog)) else None

    def _trigger_conditions(self, table: Table) -> Effects:
        found = 0
        for trigger in table.triggers:
            if trigger.row and trigger.condition is not None and trigger.enabled in ("O", "A"):
                environment = BindEnvironment(catalog=self._catalog, search_path=("public",))
                try:
                    found |= summary(bind_condition(environment, table, stored_expression(trigger.condition), table)[0])
                except QueryError:  # the error is raised only if the trigger fires
                    return UNKNOWN
        return found

    def of_table(self, table: Table) -> TableChange:
        """Build the change for a foreign key action. Its expressions are bound with attnums as column ids."""
        change = self._of_table(table)
        self._link(change)
        return change

    def of_partition(self, partition: Table, *, updates: bool) -> TableChange:
        """Build the change that an INSERT makes in one partition, without its subpartitions."""
        change = self._of_table(partition, {})
        if updates:
            self._link(change)
        return change

    def _link(self, first: TableChange) -> None:
        """Fill in the incoming foreign keys of a change and of all changes reachable from it. There may be cycles."""
        pending = [first]
        while pending:
            change = pending.pop()
            if id(change) not in self._linked:
                self._linked[id(change)] = change
                change.referencing.extend(self._referencing(change.table))
                pending += [referencing.change for referencing in change.referencing]
                pending += () if change.partitions is None else change.partitions.changes.values()

    def _of_table(self, table: Table, kept: Kept | None = None) -> TableChange:
        is_complete = kept is None or table.partitioning is None
        found = self._tables.get(table.id) if is_complete else None
        if found is not None:
            return found
        table = self._with_active_triggers(table)
        environment = BindEnvironment(catalog=self._catalog, search_path=("public",))

        def bound(text: str) -> Expression:
            return bind_table_expression(text, table, environment)

        set_to_default = {
            attnum for key in table.foreign_keys if "d" in (key.on_delete, key.on_update) for attnum in key.columns
        }
        change = TableChange(
            table=table,
            schema=self._schema(table),
            row={attnum: ColumnId(attnum) for attnum, _ in table.layouts[-1]},
            generated=tuple((c.id, bind_generated(c, table, environment)) for c in table.columns if c.generated),
            checks=tuple((check.name, bound(check.expression)) for check in table.checks if check.enforced),
            index_expressions={
                index.id: tuple(None if part.expression is None else bound(part.expression) for part in index.columns)
                for index in table.indexes
            },
            index_predicates={
                index.id: bound(index.predicate) for index in table.indexes if index.predicate is not None
            },
            references=self._references(table),
            referencing=[],
            defaults={
                c.id: bind_default(c.default, c, environment)
                for c in table.columns
                if c.default is not None and c.id in set_to_default
            },
            domains=self.domains(table, {c.id: ColumnId(c.id) for c in table.columns}),
            within=self.within(table),
            partitions=self._partitions(table, kept),
            refusals=refusals(self._catalog, table),
            published_in=self._published_in(table),
            trigger_conditions=self._trigger_conditions(table),
        )
        if is_complete:
            self._tables[table.id] = change
        return change

    def _with_active_triggers(self, table: Table) -> Table:
        """Return the table with only those triggers and foreign keys enabled that fire in this session."""
        table = with_stale_constraints(self._catalog, table)
        if not self._replica or not (table.triggers or table.foreign_keys or table.referenced_by or table.bound):
            return table
        triggers = [replace_struct(t, enabled="O" if t.enabled in ("R", "A") else "D") for t in table.triggers]
        return replace_struct(table, triggers=tuple(triggers), foreign_keys_off=True)

    def within(self, table: Table) -> tuple[Membership, ...]:
        """Return a partition's constraints, one for each level of partitioning above it."""
        found: list[Membership] = []
        child, names = table, {column.id: column.id for column in table.columns}
        while child.bound is not None:
            parent = self._catalog.table_by_id(child.bound.parent)
            assert parent is not None, "a partition's table exists while it does"
            child_attnums = attnums_in(parent, child)
            names = {attnum: names[child_attnums[attnum]] for attnum in child_attnums if child_attnums[attnum] in names}
            key = tuple(self._renamed(value, names) for value in self._key(parent))
            found.append(Membership(partition_map(self._catalog, parent), child.id, key))
            child = parent
        return tuple(found)

    def _referenced(self, key: ForeignKey, target: Table) -> Referenced:
        """Resolve the target of a foreign key. The result is cached, because every partition of a table needs it."""
        if (key, target.id) not in self._targets:
            self._targets[key, target.id] = referenced(self._catalog, key, target)
        return self._targets[key, target.id]

    def _renamed(self, value: Expression, names: Mapping[int, int]) -> Expression:
        def change(node: Any) -> Any:
            return replace(node, column=ColumnId(names[node.column])) if isinstance(node, tree.ColumnRef) else None

        result: Expression = walk.rewrite(value, change)
        return result

    def _key(self, table: Table) -> tuple[Expression, ...]:
        """Bind the arguments of `PartitionMap.find`, with attnums as column ids."""
        assert table.partitioning is not None, "asked of partitioned tables"
        environment = BindEnvironment(catalog=self._catalog, search_path=("public",))
        values = tuple(
            tree.ColumnRef(ColumnId(part.column_id), part.type_oid)
            if part.expression is None
            else bind_table_expression(part.expression, table, environment)
            for part in table.partitioning.columns
        )
        pairs = zip(table.partitioning.columns, values, strict=True)
        return *values, *(_hash_of(table, part, value) for part, value in pairs if part.own_class)

    def _partitions(self, table: Table, kept: Kept | None) -> Partitions | None:
        if is_whole(table):
            return self._family(table)
        if table.partitioning is None:
            return None
        parts = partitions_in_order(self._catalog, table, kept)
        changes: dict[int, TableChange] = {part.id: self._of_table(part, kept) for part in parts}
        attnums: dict[int, dict[int, int]] = {part.id: attnums_in(table, part) for part in parts}
        return Partitions(partition_map(self._catalog, table), self._key(table), changes, attnums)

    def _family(self, table: Table) -> Partitions:
        """Build the changes for a table and its inheritance children, each of which stores its own rows."""
        changes: dict[int, TableChange] = {}
        attnums: dict[int, dict[int, int]] = {}
        for member, columns in members(self._catalog, table):
            changes[member.id], attnums[member.id] = self._of_table(member), columns
        owner = tree.ColumnRef(ColumnId(OWNER_COLUMN), oids.OID)
        return Partitions(InheritanceMap(table.id), (owner,), changes, attnums)

    def domains(self, table: Table, row: Mapping[int, ColumnId]) -> tuple[tuple[int, Expression], ...]:
        """Bind the columns of domain or composite types, each wrapped in the checks of its type."""
        checked = [c for c in table.columns if (c.domain or c.type_oid in RECORD_OIDS) and not c.dropped]
        if not checked:
            return ()
        shared = Shared(BindEnvironment(catalog=self._catalog, search_path=("public",)))
        return tuple(
            (c.id, ordered(storable(shared, tree.ColumnRef(row[c.id], c.type_oid, c.typmod), c.domain), shared))
            for c in checked
        )

    def _schema(self, table: Table) -> str:
        schema = self._catalog.schema_by_id(table.schema_id)
        return "" if schema is None else schema.name

    def _references(self, table: Table) -> tuple[Referenced, ...]:
        found = []
        for key in () if table.foreign_keys_off else table.foreign_keys:
            target = self._catalog.table_by_id(key.target)
            assert target is not None, "a table that is referred to cannot be dropped alone"
            if key.enforced:
                found.append(self._referenced(key, target))
        return tuple(found)

    def _referencing(self, table: Table) -> list[Referencing]:
        """Return the foreign keys that reference a table or its partition ancestors, in creation order."""
        found = []
        names = {column.id: column.id for column in table.columns}
        stored = self._catalog.table_by_id(table.id) if is_whole(table) else None  # a whole table lacks the indexes
        ancestor = stored or table
        while True:
            for source, key in () if table.foreign_keys_off else self._keys_to(ancestor):
                own = replace_struct(key, target=table.id, target_columns=tuple(names[a] for a in key.target_columns))
                target = self._referenced(key, ancestor)
                found.append(Referencing(own, self._of_table(source), target))
            parent = None if ancestor.bound is None else self._catalog.table_by_id(ancestor.bound.parent)
            if parent is None:
                return sorted(found, key=lambda referencing: referencing.key.oid)
            names = {attnum: names[own] for attnum, own in attnums_in(parent, ancestor).items() if own in names}
            ancestor = parent

    def _keys_to(self, table: Table) -> Iterator[tuple[Table, ForeignKey]]:
        """Yield (referencing table, foreign key) for each enforced key that references `table`.

        A key that a partition inherits is skipped, because the key of its partitioned table covers it.
        """
        for oid in table.referenced_by:
            source = self._catalog.table_by_id(oid)
            if source is not None:
                parent = None if source.bound is None else self._catalog.table_by_id(source.bound.parent)
                inherited = () if parent is None else [key.oid for key in parent.foreign_keys]
                keys = (key for key in source.foreign_keys if key.target == table.id and key.parent not in inherited)
                yield from ((source, key) for key in keys if key.enforced)


def _hash_of(table: Table, part: PartitionColumn, value: Expression) -> Expression:
    """Build the call of an operator class's hash function. NULL is never hashed, even if the function is not strict."""
    args = value, tree.Const(PARTITION_SEED, oids.INT8)
    return tree.Call(part.hash_function, args, oids.INT8, strict=True, collation=hash_collation(table, part))


def referenced(catalog: CatalogSnapshot, key: ForeignKey, target: Table) -> Referenced:
    """Resolve the target of a foreign key."""
    index = _unique_index(target, key)
    if target.partitioning is None:
        return Referenced(key, target, index)
    target.partitioning.check_referable()
    positions = {attnum: position for position, attnum in enumerate(key.target_columns)}
    order = tuple(positions[part.column_id] for part in target.partitioning.columns)
    return Referenced(key, target, index, ReferencedParts(partition_map(catalog, target), order))


def referenced_partition(catalog: CatalogSnapshot, parent: Referenced, partition: Table) -> Referenced:
    """Resolve the target of a foreign key within one partition of the referenced table."""
    attnum_map = attnums_in(parent.target, partition)
    columns = tuple(attnum_map[attnum] for attnum in parent.key.target_columns)
    return referenced(catalog, replace_struct(parent.key, target=partition.id, target_columns=columns), partition)


def _unique_index(target: Table, key: ForeignKey) -> Index:
    """Choose a non-partial unique index on the referenced columns.

    Prefer the columns' collations, then a built index.
    """
    key_columns = set(key.target_columns)
    found = [
        index
        for index in target.indexes
        if index.is_unique_key and {part.column_id for part in index.columns} == key_columns
    ]
    return min(found, key=lambda index: (any(part.collation for part in index.columns), index.state != "public"))
