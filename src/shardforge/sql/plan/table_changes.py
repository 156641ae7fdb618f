"""All that a change of a table's rows takes: its constraints, indexes, foreign keys and partitions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from shardforge.sql.bind.effects import Effects, summary
from shardforge.sql.bind.expressions.domain_nulls import NOWHERE, NullPaths, passing_nulls
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import ForeignKey, Index, Table
from shardforge.sql.catalog.inheritance import InheritanceMap
from shardforge.sql.catalog.partitioning import PartitionMap
from shardforge.sql.catalog.replication.publishing import Refusal


@dataclass(frozen=True, slots=True)
class Referenced:
    """A foreign key of a changed table, and the index of the other table that has the keys."""

    key: ForeignKey
    target: Table
    index: Index
    parts: ReferencedParts | None = None
    """Where the target is partitioned."""


@dataclass(frozen=True, slots=True)
class ReferencedParts:
    """The partitions of a referenced table, by the values at `places` among the foreign key's columns.

    A plan knows none of them. A check finds the one that it needs in the catalog (`ReferencedKeys`).
    """

    map: PartitionMap
    places: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Referencing:
    """A foreign key of another table to a changed one.

    `change` is how that table is changed by the key's actions, with its partitions. A key to a partitioned table is one
    to each partition.
    """

    key: ForeignKey
    change: TableChange
    referenced: Referenced
    """What the key refers to: the whole table of a partition."""


@dataclass(frozen=True, slots=True)
class Membership:
    """A partition, `name` in `map`, whose rows belong there by the values of `key`, expressions over attnums."""

    map: PartitionMap
    name: int
    key: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Partitions:
    """Where the rows of a partitioned table go, by the values of `key`, expressions over attnums.

    Also where those of a table and its descendants are.
    """

    map: PartitionMap | InheritanceMap
    key: tuple[Expression, ...]
    changes: dict[int, TableChange]
    """Of each partition that the statement is known to need, by its oid. An INSERT may reach others when it runs."""
    attnums: dict[int, dict[int, int]]
    """Of each partition's columns, by those of the table."""


@dataclass(frozen=True, slots=True)
class TableChange:
    """What changing a table's rows takes, expressions over column ids `row` (attnum -> id)."""

    table: Table
    schema: str
    row: dict[int, ColumnId]
    generated: tuple[tuple[int, Expression], ...]
    checks: tuple[tuple[str, Expression], ...]
    index_expressions: dict[int, tuple[Expression | None, ...]]
    index_predicates: dict[int, Expression]
    references: tuple[Referenced, ...]
    referencing: list[Referencing] = field(compare=False, repr=False)
    """Filled after all tables of a cycle are known, if keys may be lost. Nothing that compares or walks follows it."""
    defaults: dict[int, Expression]
    domains: tuple[tuple[int, Expression], ...]
    """(attnum, its value as one of the domain) of each column that is of a domain."""
    within: tuple[Membership, ...] = ()
    """Of a partition, at each level."""
    partitions: Partitions | None = None
    given: frozenset[int] = frozenset()
    """The columns that the statement gives values. An error may show these to a role that cannot read them."""
    refusals: Mapping[str, Refusal] = field(default_factory=dict)
    """The actions that the table's subscribers could not follow."""
    published_in: int | None = None
    """The table's database, if a publication has the table."""
    trigger_conditions: Effects = 0
    """The effects of the WHEN clauses of its row triggers."""
    null_paths: Mapping[str, NullPaths] = field(default_factory=dict)
    """By column name, the parts of a new value whose NULLs pass `domains`. Partitions get these when they are used."""
    conflict_null_paths: Mapping[str, NullPaths] = field(default_factory=dict)
    """Further ones, for the rows that ON CONFLICT updates."""

    def passing_nulls(self, paths: Mapping[str, NullPaths], on_conflict: Mapping[str, NullPaths]) -> TableChange:
        """The change for new values that have some of their domains already."""
        if not paths and not on_conflict:
            return self
        by_attnum = {
            column.id: paths.get(column.name, NOWHERE) for column in self.table.columns if not column.generated
        }
        domains = tuple((attnum, passing_nulls(one, by_attnum.get(attnum, NOWHERE))) for attnum, one in self.domains)
        return replace(self, domains=domains, null_paths=paths, conflict_null_paths=on_conflict)

    def effects(self) -> Effects:
        """The effects of what the table and its planned partitions evaluate for each changed row."""
        found = self.trigger_conditions | summary((self.checks, self.domains))
        for part in () if self.partitions is None else self.partitions.changes.values():
            found |= part.effects()
        return found
