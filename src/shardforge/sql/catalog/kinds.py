"""Declares each kind of catalog object once, and defines the record of a change to one object.

`KINDS` is the only list of kinds. The stored format, the privilege checks, the generic commands, the dependency graph
and the system catalogs all derive what they need from it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import (
    Check,
    Column,
    CompositeType,
    Database,
    Domain,
    Enum,
    Policy,
    RangeType,
    Role,
    Routine,
    Schema,
    Table,
    Trigger,
    UserType,
    View,
)
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.grants import DefaultPrivileges
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.named_objects import (
    Collation,
    EventTrigger,
    ExtendedStatistics,
    FamilyMember,
    NamedObject,
    OperatorClass,
    OperatorFamily,
    SearchConfiguration,
    SearchDictionary,
)
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.replication.descriptors import Publication, PublishedSchema, PublishedTable, Subscription
from shardforge.sql.catalog.routine_parts import Cast, Operator
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.versions import OLDEST, ClusterVersion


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

# The oids of the system catalogs. As in PostgreSQL, the catalog that lists an object is called the object's class.
ACCESS_METHOD: Final = 2601
ATTRDEF: Final = 2604
AUTHID: Final = 1260
CAST: Final = 2605
CLASS: Final = 1259
COLLATION: Final = 3456
CONSTRAINT: Final = 2606
DATABASE: Final = 1262
DEFAULT_ACL: Final = 826
EXTENSION: Final = 3079
FAMILY_FUNCTION: Final = 2603
FAMILY_OPERATOR: Final = 2602
LANGUAGE: Final = 2612
LARGE_OBJECT: Final = 2613
NAMESPACE: Final = 2615
OPCLASS: Final = 2616
OPERATOR: Final = 2617
OPFAMILY: Final = 2753
POLICY: Final = 3256
PROC: Final = 1255
PUBLISHED_SCHEMA: Final = 6237
PUBLISHED_TABLE: Final = 6106
REWRITE: Final = 2618
SEARCH_DICTIONARY: Final = 3600
SEARCH_PARSER: Final = 3601
SEARCH_TEMPLATE: Final = 3764
TABLESPACE: Final = 1213
TRIGGER: Final = 2620
TYPE: Final = 1247


class ObjectKind(NamedTuple):
    """The declaration of one kind of object."""

    word: str
    """The kind's name in messages."""
    syntax: str
    """The parser's constant for the kind, or "" if no generic command can name it."""
    catalog: int
    """The oid of the system catalog that lists the objects."""
    struct: type | None = None
    """The type that holds an object's definition. None if the objects are all built in, or have no descriptor."""
    tag: bytes = b""
    """The byte that identifies the descriptor's type in a stored row. Empty for a part of another descriptor."""
    group: str = ""
    """The component of the row's key that kinds with a common namespace share, if it is not `word`."""
    field: str = ""
    """For a part, the field of the enclosing descriptor that holds it."""
    keywords: str = ""
    """The SQL keywords, if they are not `word` in upper case."""
    privileges: str = ""
    """The letter of the kind's access lists, as in pg_default_acl. Empty if it has none."""
    duplicate: str = "42710"
    """The SQLSTATE for a name that is already in use."""
    in_extensions: bool = True
    """Whether an extension may have such an object as a member."""
    since: ClusterVersion = OLDEST
    """The cluster version from which such objects can be stored."""
    for_superusers: bool = False
    """Whether the owner must be a superuser."""
    uses: tuple[str, ...] = ()
    """The fields with the oids of objects that it depends on. `stored.references` declares the kinds that need more."""
    columns: str = ""
    """Its system catalog's columns, as `column=field`. Empty if a module of `virtual` generates the rows."""


_MATERIALIZED_VIEW: Final = ObjectKind("materialized view", "OBJECT_MATVIEW", CLASS, Table, privileges="r")
_PROCEDURE: Final = ObjectKind("procedure", "OBJECT_PROCEDURE", PROC, Routine, privileges="f")
_SUPPORT_FUNCTION: Final = ObjectKind("function of access method", "", FAMILY_FUNCTION, FamilyMember, field="members")

KINDS: Final = (
    ObjectKind("table", "OBJECT_TABLE", CLASS, Table, b"t", "relation", privileges="r", duplicate="42P07"),
    ObjectKind("view", "OBJECT_VIEW", CLASS, View, b"v", "relation", privileges="r", duplicate="42P07"),
    ObjectKind(
        "sequence", "OBJECT_SEQUENCE", CLASS, SequenceDescriptor, b"s", "relation", privileges="S", duplicate="42P07"
    ),
    ObjectKind("type", "OBJECT_TYPE", TYPE, Enum, b"e", privileges="T"),
    ObjectKind("type", "OBJECT_TYPE", TYPE, RangeType, b"g", privileges="T"),
    ObjectKind("type", "OBJECT_TYPE", TYPE, CompositeType, b"c", privileges="T"),
    ObjectKind("type", "OBJECT_DOMAIN", TYPE, Domain, b"o", keywords="DOMAIN", privileges="T"),
    ObjectKind("function", "OBJECT_FUNCTION", PROC, Routine, b"f", "routine", privileges="f", duplicate="42723"),
    ObjectKind("schema", "OBJECT_SCHEMA", NAMESPACE, Schema, b"n", privileges="n", duplicate="42P06"),
    ObjectKind(
        "database", "OBJECT_DATABASE", DATABASE, Database, b"d", privileges="d", duplicate="42P04", in_extensions=False
    ),
    ObjectKind("role", "OBJECT_ROLE", AUTHID, Role, b"r", in_extensions=False),
    ObjectKind("extension", "OBJECT_EXTENSION", EXTENSION, Extension, b"x", in_extensions=False),
    ObjectKind("collation", "OBJECT_COLLATION", COLLATION, Collation, b"l"),
    ObjectKind("text search configuration", "OBJECT_TSCONFIGURATION", 3602, SearchConfiguration, b"w"),
    ObjectKind("text search dictionary", "OBJECT_TSDICTIONARY", SEARCH_DICTIONARY, SearchDictionary, b"y"),
    ObjectKind(
        "statistics object",
        "OBJECT_STATISTIC_EXT",
        3381,
        ExtendedStatistics,
        b"k",
        keywords="STATISTICS",
        in_extensions=False,
    ),
    ObjectKind("operator family", "OBJECT_OPFAMILY", OPFAMILY, OperatorFamily, b"m"),
    ObjectKind("operator class", "OBJECT_OPCLASS", OPCLASS, OperatorClass, b"a"),
    ObjectKind("publication", "OBJECT_PUBLICATION", 6104, Publication, b"p", in_extensions=False),
    ObjectKind(
        "subscription", "OBJECT_SUBSCRIPTION", 6100, Subscription, b"u", in_extensions=False, for_superusers=True
    ),
    ObjectKind(
        "event trigger",
        "OBJECT_EVENT_TRIGGER",
        3466,
        EventTrigger,
        b"i",
        since=ClusterVersion.V0_7,
        for_superusers=True,
        uses=("function",),
        columns="oid=id evtname=name evtevent=event evtowner=owner evtfoid=function evtenabled=enabled evttags=tags",
    ),
    # Parts of other objects.
    ObjectKind("column", "OBJECT_COLUMN", CLASS, Column, field="columns"),
    ObjectKind("index", "OBJECT_INDEX", CLASS, Index, field="indexes", in_extensions=False),
    ObjectKind("constraint", "OBJECT_TABCONSTRAINT", CONSTRAINT, ForeignKey, field="foreign_keys"),
    ObjectKind("constraint", "OBJECT_DOMCONSTRAINT", CONSTRAINT, Check, field="checks"),
    ObjectKind("trigger", "OBJECT_TRIGGER", TRIGGER, Trigger, field="triggers"),
    ObjectKind("policy", "OBJECT_POLICY", POLICY, Policy, field="policies"),
    ObjectKind("rule", "OBJECT_RULE", REWRITE, Rule, field="rules"),
    ObjectKind("operator", "OBJECT_OPERATOR", OPERATOR, Operator, field="operators"),
    ObjectKind("cast", "OBJECT_CAST", CAST, Cast, field="casts"),
    ObjectKind("operator of access method", "", FAMILY_OPERATOR, FamilyMember, field="members"),
    ObjectKind("publication relation", "", PUBLISHED_TABLE, PublishedTable, field="tables"),
    ObjectKind("publication namespace", "", PUBLISHED_SCHEMA, PublishedSchema, field="schemas"),
    ObjectKind("default acl", "", DEFAULT_ACL, DefaultPrivileges, field="default_acls"),
    # Variants of the kinds above.
    _MATERIALIZED_VIEW,
    _PROCEDURE,
    _SUPPORT_FUNCTION,
    ObjectKind("aggregate", "OBJECT_AGGREGATE", PROC, Routine),
    ObjectKind("routine", "OBJECT_ROUTINE", PROC, Routine),
    # Kinds without a descriptor. Of these, users can create only defaults and large objects.
    ObjectKind("default value", "", ATTRDEF),
    ObjectKind("large object", "OBJECT_LARGEOBJECT", LARGE_OBJECT),
    ObjectKind("access method", "OBJECT_ACCESS_METHOD", ACCESS_METHOD),
    ObjectKind("conversion", "OBJECT_CONVERSION", 2607),
    ObjectKind("foreign-data wrapper", "OBJECT_FDW", 2328, keywords="FOREIGN DATA WRAPPER"),
    ObjectKind("foreign table", "OBJECT_FOREIGN_TABLE", CLASS),
    ObjectKind("language", "OBJECT_LANGUAGE", LANGUAGE),
    ObjectKind("parameter ACL", "OBJECT_PARAMETER_ACL", 6243, keywords="PARAMETER"),
    ObjectKind("server", "OBJECT_FOREIGN_SERVER", 1417),
    ObjectKind("tablespace", "OBJECT_TABLESPACE", TABLESPACE, in_extensions=False),
    ObjectKind("text search parser", "OBJECT_TSPARSER", SEARCH_PARSER),
    ObjectKind("text search template", "OBJECT_TSTEMPLATE", SEARCH_TEMPLATE),
    ObjectKind("transform", "OBJECT_TRANSFORM", 3576),
    ObjectKind("user mapping", "", 1418),
)
"""Every kind of object. Where several kinds share a type, a constant or a catalog, the first one represents it."""

BY_STRUCT: Final = {kind.struct: kind for kind in reversed(KINDS) if kind.struct is not None}
BY_SYNTAX: Final = {kind.syntax: kind for kind in reversed(KINDS) if kind.syntax}
BY_CATALOG: Final = {kind.catalog: kind for kind in reversed(KINDS)}
KIND_OF: Final = {struct: kind.group or kind.word for struct, kind in BY_STRUCT.items() if kind.tag}
"""The key group of each type of descriptor."""


def declared_kind(found: object) -> ObjectKind:
    """The kind of a descriptor, or of a part of one."""
    if isinstance(found, Table) and found.query is not None:
        return _MATERIALIZED_VIEW
    if isinstance(found, Routine) and found.kind == "p":
        return _PROCEDURE
    if isinstance(found, FamilyMember) and found.kind == "function":
        return _SUPPORT_FUNCTION
    return BY_STRUCT[Index if isinstance(found, IndexRelation) else type(found)]


def kind_name(found: object) -> str:
    """The word for an object's kind in messages."""
    return declared_kind(found).word


def unsupported_for(relation: Relation | CompositeType) -> str:
    """PostgreSQL's detail for an operation that this kind of relation does not support."""
    if isinstance(relation, IndexRelation):
        plural = "indexes" if relation.table.partitioning is None else "partitioned indexes"
    elif isinstance(relation, CompositeType):
        plural = "composite types"
    else:
        plural = "system tables" if isinstance(relation, VirtualTable) else f"{kind_name(relation)}s"
    return f"This operation is not supported for {plural}."


class Change(NamedTuple):
    """An object's new descriptor, or None if it was dropped. `kind` is a value of KIND_OF."""

    kind: str
    database_id: int
    """0 for databases and roles, which all databases share."""
    id: int
    descriptor: Descriptor | None
