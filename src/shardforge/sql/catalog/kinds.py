"""Defines the kinds of catalog objects, and the record of a change to one object."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import (
    CompositeType,
    Database,
    Domain,
    Enum,
    RangeType,
    Role,
    Routine,
    Schema,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.named_objects import (
    Collation,
    ExtendedStatistics,
    NamedObject,
    OperatorClass,
    OperatorFamily,
    SearchConfiguration,
    SearchDictionary,
)
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.replication.descriptors import Publication, Subscription


@dataclass(frozen=True, slots=True)
class IndexRelation:
    """An index seen as a relation, with the table that it belongs to."""

    table: Table
    index: Index

    @property
    def id(self) -> TableId:
        """The index's oid."""
        return self.index.id

    @property
    def name(self) -> str:
        """The index's name."""
        return self.index.name

    @property
    def schema_id(self) -> int:
        """An index lives in its table's schema."""
        return self.table.schema_id


StoredRelation = Table | View | SequenceDescriptor
Relation = Table | View | SequenceDescriptor | IndexRelation | VirtualTable
Descriptor = Table | View | SequenceDescriptor | UserType | Extension | Routine | NamedObject | Schema | Database | Role

KIND_OF: Final[dict[type, str]] = {
    Table: "relation",
    View: "relation",
    SequenceDescriptor: "relation",
    Schema: "schema",
    Database: "database",
    Role: "role",
    Enum: "type",
    Domain: "type",
    RangeType: "type",
    CompositeType: "type",
    Extension: "extension",
    Routine: "routine",
    SearchConfiguration: "text search configuration",
    SearchDictionary: "text search dictionary",
    Collation: "collation",
    ExtendedStatistics: "statistics object",
    OperatorFamily: "operator family",
    OperatorClass: "operator class",
    Publication: "publication",
    Subscription: "subscription",
}


def unsupported_for(relation: Relation) -> str:
    """PostgreSQL's detail for an operation that this kind of relation does not support."""
    if isinstance(relation, Table):
        kinds = "tables" if relation.query is None else "materialized views"
    else:
        kinds = {View: "views", SequenceDescriptor: "sequences", IndexRelation: "indexes"}.get(
            type(relation), "system tables"
        )
    return f"This operation is not supported for {kinds}."


class Change(NamedTuple):
    """An object's new descriptor, or None if it was dropped. `kind` is a value of KIND_OF."""

    kind: str
    database_id: int
    """0 for databases and roles, which all databases share."""
    id: int
    descriptor: Descriptor | None
