"""Defines `TableChange`: the bound constraints, indexes, foreign keys and partitions that a write to a table needs.

`changes.ChangePlanner` builds these objects with the plan, and the executor uses them for each row that it writes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from shardforge.sql.bind.effects import Effects, summary
from shardforge.sql.bind.expressions.domain_nulls import NOWHERE, NullPaths, passing_nulls
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import InheritanceMap
from shardforge.sql.catalog.partitioning import PartitionMap
from shardforge.sql.catalog.replication.publishing import Refusal
from shardforge.sql.catalog.table_parts import ForeignKey


@dataclass(frozen=True, slots=True)
class Referenced:
    """A foreign key of a modified table, and the unique index of the referenced table."""

    key: ForeignKey
    target: Table
    index: Index
    parts: ReferencedParts | None = None
    """Set if the target is partitioned."""


@dataclass(frozen=True, slots=True)
class ReferencedParts:
    """Maps foreign key values to a referenced partition. `places` are the partition key's positions in those values.

    The plan lists none of the partitions. Each check looks up the one that it needs in the catalog (`ReferencedKeys`).
    """

    map: PartitionMap
    places: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Referencing:
    """A foreign key that references a modified table.

    `change` describes how the key's actions modify the referencing table and its partitions. A key that references a
    partitioned table counts as one key for each partition.
    """

    key: ForeignKey
    change: TableChange
    referenced: Referenced
    """The key's declared target. For a partition, that is the partitioned table."""


@dataclass(frozen=True, slots=True)
class Membership:
    """A partition constraint: `map` must route the values of `key`, expressions over attnums, to partition `name`."""

    map: PartitionMap
    name: int
    key: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Partitions:
    """Routes the rows of a partitioned table by the values of `key`, which are expressions over attnums.

    It also locates the rows of a table and its inheritance children.
    """

    map: PartitionMap | InheritanceMap
    key: tuple[Expression, ...]
    changes: dict[int, TableChange]
    """The changes for the partitions known to be needed, by oid. An INSERT may reach others at run time."""
    attnums: dict[int, dict[int, int]]
    """For each partition, maps the table's attnums to the partition's."""


@dataclass(frozen=True, slots=True)
class TableChange:
    """Everything needed to modify a table's rows. Expressions use the column ids in `row` (attnum -> id)."""

    table: Table
    schema: str
    row: dict[int, ColumnId]
    generated: tuple[tuple[int, Expression], ...]
    checks: tuple[tuple[str, Expression], ...]
    index_expressions: dict[int, tuple[Expression | None, ...]]
    index_predicates: dict[int, Expression]
    references: tuple[Referenced, ...]
    referencing: list[Referencing] = field(compare=False, repr=False)
    """The foreign keys that reference this table, if the statement can change referenced keys.

    References can be cyclic, so the list is filled in after all tables are bound, and comparisons and tree walks skip
    it.
    """
    defaults: dict[int, Expression]
    domains: tuple[tuple[int, Expression], ...]
    """(attnum, its value wrapped in the domain's checks) for each column of a domain type."""
    within: tuple[Membership, ...] = ()
    """For a partition, its partition constraint at each level."""
    partitions: Partitions | None = None
    given: frozenset[int] = frozenset()
    """The columns for which the statement supplies values. An error may show these to a role that cannot read them."""
    refusals: Mapping[str, Refusal] = field(default_factory=dict)
    """The errors for the actions ("update", "delete") that logical replication subscribers could not apply."""
    published_in: int | None = None
    """The oid of the table's database if the table is in a publication, otherwise None."""
    trigger_conditions: Effects = 0
    """The effects of the WHEN clauses of its row triggers."""
    null_paths: Mapping[str, NullPaths] = field(default_factory=dict)
    """By column name, the parts of a new value at which the checks in `domains` accept NULL.

    A NULL that already has the domain type is not checked again. These paths are also applied to each partition when it
    is first used.
    """
    conflict_null_paths: Mapping[str, NullPaths] = field(default_factory=dict)
    """Like `null_paths`: further parts that accept NULL, for the rows that ON CONFLICT updates."""

    def passing_nulls(self, paths: Mapping[str, NullPaths], on_conflict: Mapping[str, NullPaths]) -> TableChange:
        """Return a copy whose domain checks accept NULLs at `paths`, where new values already have the domain type."""
        if not paths and not on_conflict:
            return self
        by_attnum = {
            column.id: paths.get(column.name, NOWHERE) for column in self.table.columns if not column.generated
        }
        domains = tuple((attnum, passing_nulls(one, by_attnum.get(attnum, NOWHERE))) for attnum, one in self.domains)
        return replace(self, domains=domains, null_paths=paths, conflict_null_paths=on_conflict)

    def with_partitions(self) -> list[TableChange]:
        """Return this change and those of the planned partitions at every level."""
        found = [self]
        for change in found:
            found += () if change.partitions is None else change.partitions.changes.values()
        return found

    def effects(self) -> Effects:
        """Summarize the side effects of the checks and trigger conditions of the table and its planned partitions."""
        found = self.trigger_conditions | summary((self.checks, self.domains))
        for part in () if self.partitions is None else self.partitions.changes.values():
            found |= part.effects()
        return found
