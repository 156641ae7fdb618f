"""Defines the kinds of FROM items: tables, catalog tables, subqueries, WITH queries, functions and joins.

An item is used in two steps. While the query's clauses are bound, it provides the columns that names resolve to.
Afterwards `build` creates its node of the bound tree. By then the used columns are known, so a scan returns only those.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

from shardforge.sql.bind.scope import Fields, RangeColumn, Shared
from shardforge.sql.bind.tree import (
    AllowedRows,
    ColumnId,
    Const,
    CteScan,
    Expression,
    Filter,
    FunctionScan,
    Join,
    Query,
    Relation,
    Scan,
    Values,
    VirtualScan,
)
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.types import oids

ROW_KEY = 0
"""The pseudo-attnum of the encoded primary row key."""
TABLE_OID = -6
"""The attnum of `tableoid`."""
PRESENT = -100
"""The pseudo-attnum of a column that is true in every row, and therefore NULL only if an outer join found no row."""


type Pairs = tuple[tuple[ColumnId, int], ...]
"""(column id, attnum) of some columns."""


class RangeItem(ABC):
    """A FROM item. `build` is called once, after all references to its columns have been bound."""

    __slots__ = (
        "alias",
        "aliased",
        "columns",
        "lateral",
        "nullable",
        "places",
        "relation_id",
        "relation_name",
        "row_type",
        "scalar",
        "shapes",
        "system",
        "table",
    )

    def __init__(self, alias: str | None) -> None:
        self.alias = alias
        self.aliased = False
        """Whether the statement gave an explicit alias."""
        self.columns: Sequence[RangeColumn] = ()
        self.places: list[RangeColumn | None] | None = None
        """The columns in the positions that they had when the stored query was created, with None for a dropped one.

        Column alias lists apply to these positions (`known_columns`).
        """
        self.relation_id = 0
        self.relation_name = alias
        self.row_type = 0
        self.table: Table | None = None
        self.nullable = False
        """Whether the item is on the nullable side of an outer join."""
        self.scalar: RangeColumn | None = None
        """The only column of a scalar function. The item's name also refers to it."""
        self.shapes: dict[int, Fields] = {}
        """The fields of columns that are anonymous rows, by attnum."""
        self.system: dict[int, RangeColumn] = {}
        self.lateral = False
        """Whether it can reference columns of the items to its left."""

    def _set_table(self, table: Table) -> None:
        """Give the item the identity and the columns of a table."""
        self.table = table
        self.relation_id = table.id
        self.relation_name = table.name
        self.row_type = table.type_oid
        self.columns = [
            RangeColumn(c.name, c.type_oid, c.typmod, self, table.id, c.id, hidden=c.hidden, collation=c.collation)
            for c in table.columns
            if not c.dropped
        ]

    def system_column(self, name: str, attnum: int, type_oid: int) -> RangeColumn:
        """Get or create a column that `*` omits."""
        found = self.system.get(attnum)
        if found is None:
            found = self.system[attnum] = RangeColumn(name, type_oid, -1, self, self.relation_id, attnum, hidden=True)
        return found

    def key_column(self) -> RangeColumn:
        """The row key of a stored table."""
        return self.system_column("(key)", ROW_KEY, oids.BYTEA)

    def presence(self) -> RangeColumn:
        """A column that is NULL only where an outer join has found no row."""
        return self.system_column("(present)", PRESENT, oids.BOOL)

    def _with_presence(self, relation: Relation) -> Relation:
        """Add the `presence` column to the relation, if it is used."""
        marker = self.system.get(PRESENT)
        if marker is None or marker.id is None:
            return relation
        return Join("cross", relation, Values((marker.id,), ((Const(True, oids.BOOL),),)), None)

    def as_stored(self) -> Sequence[RangeColumn]:
        """The columns as a DML statement reads them in order to rewrite the row."""
        return self.columns

    def used(self) -> Pairs:
        """(column id, attnum) of every used column."""
        found = [(c.id, c.attnum) for c in self.columns if c.id is not None and c.source is None]
        if self.system:
            found += [(c.id, c.attnum) for c in self.system.values() if c.id is not None]
        return tuple(found)

    @abstractmethod
    def build(self) -> Relation:
        """Build the relation that returns the item's used columns."""


class TableItem(RangeItem):
    """A stored table."""

    __slots__ = ("_virtual", "compute", "policies", "sample")

    def __init__(self, table: Table, alias: str) -> None:
        super().__init__(alias)
        self.policies: Sequence[Expression] = ()
        """The row security conditions on each row that is read."""
        self.sample: Callable[[Relation], Relation] | None = None
        """Applies TABLESAMPLE to the item's relation."""
        self.compute: Callable[[Callable[[Pairs], Relation], Pairs, set[ColumnId]], Relation] | None = None
        """Adds virtual columns to the stored ones: `tables.with_virtual_columns`."""
        self._virtual = {column.id for column in table.columns if column.virtual}
        self._set_table(table)

    def presence(self) -> RangeColumn:
        """The row key, which every stored row has."""
        return self.key_column()

    def as_stored(self) -> Sequence[RangeColumn]:
        """The columns as they are stored. Virtual columns are not computed."""
        return [self.system_column(c.name, c.attnum, c.type) if c.attnum in self._virtual else c for c in self.columns]

    def build(self) -> Relation:
        used = self.used()
        computed = {c.id for c in self.columns if c.attnum in self._virtual and c.id is not None}
        relation = self.compute(self._rows, used, computed) if computed and self.compute else self._rows(used)
        if self.sample is not None:
            relation = self.sample(relation)
        if not self.policies:
            return relation
        for condition in self.policies:
            relation = Filter(relation, condition)
        return AllowedRows(relation)

    def _rows(self, used: Pairs) -> Relation:
        assert self.table is not None
        return Scan(self.table, self.alias or "", used)


class VirtualItem(RangeItem):
    """A catalog table. Its scan addresses columns by zero-based position."""

    __slots__ = ("virtual",)

    def __init__(self, virtual: VirtualTable, alias: str) -> None:
        super().__init__(alias)
        self.virtual = virtual
        self.relation_id = virtual.id
        self.relation_name = virtual.name
        self.row_type = virtual.type_oid
        self.columns = [RangeColumn(c.name, c.type_oid, c.typmod, self, virtual.id, c.id) for c in virtual.columns]

    def presence(self) -> RangeColumn:
        """The column tableoid, since these rows have no key."""
        return self.system_column("tableoid", -6, oids.OID)

    def build(self) -> Relation:
        columns = tuple((column.id, position) for position, column in enumerate(self.columns) if column.id is not None)
        name = f"{self.virtual.schema}.{self.virtual.name}"
        tableoid = self.system.get(-6)
        if tableoid is not None and tableoid.id is not None:
            columns = (*columns, (tableoid.id, -6))
        return VirtualScan(name, self.alias or "", columns, self.virtual)


class SubqueryItem(RangeItem):
    """A subquery or view. Its columns are the query's outputs, with the same ids."""

    __slots__ = ("barrier", "has_own_locks", "query", "unnamed")

    def __init__(self, shared: Shared, query: Query, alias: str | None) -> None:
        super().__init__(alias)
        self.query = query
        self.barrier = False
        self.has_own_locks = False
        """Whether the query has a locking clause of its own, in addition to any that it inherits."""
        self.unnamed = False
        """Whether it has no alias, so that it cannot be referenced by name."""
        self.columns = [RangeColumn(o.name, o.type, o.typmod, self, o.table, o.attnum, o.column) for o in query.outputs]

    def build(self) -> Relation:
        return self._with_presence(AllowedRows(self.query.root) if self.barrier else self.query.root)


class CteItem(RangeItem):
    """A reference to a WITH query. Each reference has its own column ids."""

    __slots__ = ("number", "pairs")

    def __init__(
        self,
        shared: Shared,
        number: int,
        alias: str,
        names: Sequence[str],
        types: Sequence[tuple[int, int]],
        columns: Sequence[ColumnId],
    ) -> None:
        super().__init__(alias)
        self.number = number
        self.columns = [
            RangeColumn(name, type_oid, typmod, self, 0, position, shared.new_column())
            for position, (name, (type_oid, typmod)) in enumerate(zip(names, types, strict=True), 1)
        ]
        self.pairs = tuple(
            (own.id, theirs) for own, theirs in zip(self.columns, columns, strict=True) if own.id is not None
        )

    def build(self) -> Relation:
        return self._with_presence(CteScan(self.number, self.pairs))


class FunctionItem(RangeItem):
    """Functions in FROM. All columns have ids from the start."""

    __slots__ = ("make",)

    def __init__(self, alias: str, make: Callable[[], FunctionScan]) -> None:
        super().__init__(alias)
        self.make = make

    def build(self) -> Relation:
        return self._with_presence(self.make())


class RelationItem(RangeItem):
    """A FROM item for a relation that is already built, such as VALUES."""

    __slots__ = ("relation",)

    def __init__(self, alias: str | None, relation: Relation) -> None:
        super().__init__(alias)
        self.relation = relation

    def build(self) -> Relation:
        return self._with_presence(self.relation)


class JoinItem(RangeItem):
    """A join of two items. `finish` builds the join node from the two built sides."""

    __slots__ = ("finish", "left", "right")

    def __init__(
        self,
        alias: str | None,
        left: RangeItem,
        right: RangeItem,
        finish: Callable[[Relation, Relation], Join],
    ) -> None:
        super().__init__(alias)
        self.left = left
        self.right = right
        self.finish = finish

    def build(self) -> Relation:
        return self.finish(self.left.build(), self.right.build())
