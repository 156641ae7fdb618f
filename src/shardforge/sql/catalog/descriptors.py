"""Defines descriptors: the immutable definitions of catalog objects, each stored as a row of the meta shard.

DDL never modifies a descriptor; it writes a new one with a higher `version`. A table's descriptor includes its columns,
indexes and constraints, so one row has all that a statement on the table needs. Expressions (defaults, checks, index
expressions, view queries) are stored as SQL text with resolved names, and are bound again on use. Fields are only ever
added, each with a default and a `Declared` annotation that gives the cluster version needed to store the field.

Bindings, which accompany stored SQL text, record the objects that the names in the text refer to.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from shardforge.ids import TableId
from shardforge.sql.catalog.bindings import StoredBindings
from shardforge.sql.catalog.grants import AccessList, DefaultPrivileges, Grant, Membership
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import Inheritance, NotNull
from shardforge.sql.catalog.partitioning import PartitionBound, Partitioning
from shardforge.sql.catalog.routine_parts import Aggregate, Cast, Operator, Parameter, Uses
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.sharing.semantics import UNICODE_LETTERS, Recorded, StoredLetters
from shardforge.sql.catalog.table_parts import ColumnStorage, ForeignKey, Sharding
from shardforge.sql.pgdata.releases import DEFAULT_VERSION, VERSION_SETTING
from shardforge.versions import OLDEST, ClusterVersion, Declared

ROWID_COLUMN = 2000
"""Column id of the hidden row number of a table without a primary key. It exceeds every attnum (at most 1600)."""

ROWID_NAME = "(rowid)"

CTID_COLUMN = -1
DATED_CTID_COLUMN = -8
"""A pseudo-column id for the ctid together with the timestamp of the row's version (`bind/ctid_order.py`)."""
CTID_COLUMNS = (CTID_COLUMN, DATED_CTID_COLUMN)

FIRST_USER_OID = 16384
"""Lower oids belong to PostgreSQL's built-in objects (pg_type, pg_proc, ...). Ours are allocated from this one up."""

PUBLIC_SCHEMA = 2200
SUPERUSER = 10
TEMPLATE1, TEMPLATE0, POSTGRES_DATABASE = 1, 4, 5
DEFAULT_CTYPE = "C.UTF-8"
"""The LC_CTYPE of new databases. It classifies letters by Unicode."""

_INFORMATIVE: Final = Declared(ClusterVersion.V0_7, copied=True, is_ignorable=True)
"""Declares a field that affects no result other than that of a catalog query."""

ImpliedComments = Annotated[dict[str, str], _INFORMATIVE]
"""The comments on the objects that a descriptor implies, such as its array type (`objects.addresses.implied`)."""


class Column(msgspec.Struct, frozen=True):
    """One column. `id` is PostgreSQL's attnum: 1 or more, never reused after a drop."""

    id: int
    name: str
    type_oid: int
    typmod: int = -1
    not_null: bool = False
    default: str | None = None
    identity: str = ""
    """'a' GENERATED ALWAYS, 'd' BY DEFAULT AS IDENTITY, '' none."""
    generated: str | None = None
    """Expression of a GENERATED ALWAYS AS (...) column."""
    dropped: bool = False
    hidden: bool = False
    """True for the rowid of a table without a primary key, which SELECT * omits."""
    missing: str | None = None
    """The value, as text, that the column has in rows written before it was added (ADD COLUMN ... DEFAULT)."""
    collation: str = ""
    domain: int = 0
    """The column's domain, or array of a domain. `type_oid` and `typmod` then describe the base type."""
    virtual: bool = False
    """Whether `generated` is computed on read. Stored rows then hold NULL in this column."""
    not_null_constraint: NotNull | None = None
    semantics: Recorded = None

    @property
    def never_stores_null(self) -> bool:
        """Whether no stored row has NULL in this column. A NOT VALID constraint applies only to new rows."""
        constraint = self.not_null_constraint
        return self.not_null and not self.virtual and (constraint is None or constraint.validated)

    @property
    def is_not_null_inherited(self) -> bool:
        """Whether the column is NOT NULL in the table's children too."""
        return self.not_null and not (self.not_null_constraint and self.not_null_constraint.no_inherit)


class Check(msgspec.Struct, frozen=True):
    """A CHECK constraint."""

    oid: int
    name: str
    expression: str
    validated: bool = True
    no_inherit: bool = False
    enforced: bool = True


class Trigger(msgspec.Struct, frozen=True):
    """A trigger of a table or view."""

    oid: int
    name: str
    routine: int
    """The function that it calls."""
    timing: str
    """'b' BEFORE, 'a' AFTER, 'i' INSTEAD OF."""
    events: str
    """The events as letters: 'i' INSERT, 'u' UPDATE, 'd' DELETE, 't' TRUNCATE."""
    row: bool = False
    """FOR EACH ROW."""
    columns: tuple[int, ...] = ()
    """The columns of UPDATE OF."""
    condition: str | None = None
    """SQL text over the rows `old` and `new`."""
    arguments: tuple[str, ...] = ()
    enabled: str = "O"
    """pg_trigger.tgenabled: 'O' enabled, 'D' disabled, 'R' replica only, 'A' always."""
    old_table: str = ""
    new_table: str = ""
    """Names of the transition tables."""
    constraint: bool = False
    deferrable: bool = False
    initially_deferred: bool = False
    constraint_table: int = 0
    """The table named by FROM in a constraint trigger."""
    comment: str | None = None
    parent: int = 0
    """The trigger of the partitioned table from which this one was cloned."""
    constraint_comment: Annotated[str | None, _INFORMATIVE] = None


class Policy(msgspec.Struct, frozen=True):
    """A row security policy: which rows of a table the given roles may read and write."""

    oid: int
    name: str
    command: str = "*"
    """pg_policy.polcmd: 'r' SELECT, 'a' INSERT, 'w' UPDATE, 'd' DELETE, '*' all of them."""
    permissive: bool = True
    """A permissive policy adds rows to those that other policies allow. A restrictive one removes rows."""
    roles: tuple[int, ...] = ()
    """The roles that the policy applies to. Empty means all roles."""
    using: View | None = None
    """USING, stored as the WHERE clause of a query on the table, so its references are tracked like a view's."""
    check: View | None = None
    """WITH CHECK."""
    comment: str | None = None


class Table(msgspec.Struct, frozen=True):
    """A table with its columns, indexes and constraints. `indexes[0]` is the primary index."""

    id: TableId
    name: str
    schema_id: int
    columns: tuple[Column, ...]
    indexes: tuple[Index, ...]
    sharding: Sharding
    layouts: tuple[tuple[tuple[int, int], ...], ...]
    """Every stored row layout, oldest first: (column id, type oid) pairs; see storage.rowcodec."""
    checks: tuple[Check, ...] = ()
    foreign_keys: tuple[ForeignKey, ...] = ()
    owner: int = 10
    version: int = 1
    comment: str | None = None
    column_comments: dict[int, str] = {}
    referenced_by: tuple[TableId, ...] = ()
    """Tables with a foreign key to this one."""
    type_oid: int = 0
    array_type_oid: int = 0
    temporary_session: int = 0
    epoch: int = 0
    """A counter that increases each time TRUNCATE or a rewrite gives the table a new `storage_id`."""
    storage_id: int = 0
    """The number that identifies the table's rows in keys. It differs from `id` after TRUNCATE or a rewrite."""
    options: tuple[str, ...] = ()
    """Storage parameters, stored as given. The values of shard_key and sharding may be stale (`stored.layouts`)."""
    constraint_comments: dict[str, str] = {}
    row_estimate: float = -1.0
    """The row count from an older release's ANALYZE, or -1. Used until the table has statistics."""
    foreign_keys_off: bool = False
    """Set by DISABLE TRIGGER ALL: row changes skip foreign key checks and referential actions."""
    query: View | None = None
    """The query of a materialized view. Its column names are those of the table."""
    populated: bool = True
    """False for a materialized view until it is refreshed."""
    on_commit: str = ""
    """The ON COMMIT action of a temporary table: 'drop', 'delete' (its rows), or '' for neither."""
    unlogged: bool = False
    """An unlogged table is as durable as any other, but is excluded from publications."""
    replica_identity: str = "d"
    """pg_class.relreplident."""
    triggers: tuple[Trigger, ...] = ()
    acl: AccessList = None
    column_acls: dict[int, tuple[Grant, ...]] = {}
    """The access list of each column, by attnum."""
    partitioning: Partitioning | None = None
    partitions: tuple[TableId, ...] = ()
    bound: PartitionBound | None = None
    """The bound of a partition."""
    row_security: bool = False
    """Whether row security is enabled."""
    forces_row_security: bool = False
    """Whether the policies also apply to the table's owner."""
    policies: tuple[Policy, ...] = ()
    inheritance: Inheritance | None = None
    rules: tuple[Rule, ...] = ()
    of_type: int = 0
    """The composite type that gives a typed table its columns."""
    truncated_epoch: int = 0
    """The epoch that the last TRUNCATE started."""
    written_epoch: int = 0
    """The last `epoch` that replaced the rows of the published table. Replication journal entries override this."""
    readable_from: Annotated[dict[int, int], Declared(OLDEST, copied=False)] = {}
    """The oldest timestamp at which the rows and each index are readable, by number in keys (`sharing.readability`)."""
    text_order: str | None = None
    """The default sort order in its stored expressions, taken from its database.

    None means byte order with the collations of release 0.3.0: libc names use ICU's order, and no collation affects
    `upper` or `lower`.
    """
    letters: StoredLetters = UNICODE_LETTERS
    """The database's letter classification, for stored expressions that are bound without a catalog."""
    implied_comments: ImpliedComments = {}
    replicated: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether every process caches the rows (`sharing.replicated`). `sharding` is then 'range'."""
    column_storage: Annotated[dict[int, ColumnStorage], _INFORMATIVE] = {}
    """By attnum. It is not part of `Column`, because a change of `columns` ends change feeds and reads of the past."""

    @property
    def is_view(self) -> bool:
        """Whether this table represents a view (`View.as_table`)."""
        return not self.indexes

    def constraint_names(self) -> set[str]:
        """The stored names of the table's constraints."""
        names = {index.name for index in self.indexes if index.constraint}
        names.update(check.name for check in self.checks)
        names.update(key.name for key in self.foreign_keys)
        names.update(column.not_null_constraint.name for column in self.columns if column.not_null_constraint)
        return names

    def storage_of(self, column_id: int) -> ColumnStorage:
        """A column's STORAGE and COMPRESSION."""
        return self.column_storage.get(column_id, ColumnStorage())

    def stored(self) -> tuple[object, ...]:
        """The fields that decide how rows are stored and read."""
        return (self.storage_id, self.columns, self.indexes, self.sharding, self.layouts)


class View(msgspec.Struct, frozen=True):
    """A view: its query as SQL text, and the `bindings` of the names in that text."""

    id: TableId
    name: str
    schema_id: int
    query: str
    columns: tuple[Column, ...]
    owner: int = 10
    version: int = 1
    depends_on: tuple[TableId, ...] = ()
    search_path: tuple[str, ...] = ()
    comment: str | None = None
    depends_on_columns: tuple[tuple[int, int], ...] = ()
    """(relation id, column id) of every column that the query uses."""
    column_comments: dict[int, str] = {}
    type_oid: int = 0
    array_type_oid: int = 0
    temporary_session: int = 0
    options: tuple[str, ...] = ()
    check_option: str = ""
    """WITH CHECK OPTION: 'local' or 'cascaded'."""
    depends_on_types: tuple[int, ...] = ()
    """The enums that the query or its columns use."""
    depends_on_routines: tuple[int, ...] = ()
    acl: AccessList = None
    column_acls: dict[int, tuple[Grant, ...]] = {}
    """The access list of each column, by attnum."""
    triggers: tuple[Trigger, ...] = ()
    rules: tuple[Rule, ...] = ()
    extension: str = ""
    """The extension that it belongs to."""
    former_names: tuple[str, ...] = ()
    """Aliases under which release 0.5.0 kept pre-rename names: `t` for a relation, `t()` for its columns."""
    bindings: StoredBindings = None
    implied_comments: ImpliedComments = {}

    def has_option(self, name: str) -> bool:
        """Whether a boolean option is on, in any valid spelling."""
        given = dict(option.split("=", 1) for option in self.options).get(name, "off").lower()
        return given == "on" or any(word.startswith(given) for word in ("true", "yes", "1"))

    def fires_instead(self, event: str) -> bool:
        """Whether an INSTEAD OF trigger handles the event: 'i' INSERT, 'u' UPDATE or 'd' DELETE."""
        return any(trigger.timing == "i" and event in trigger.events for trigger in self.triggers)

    def as_table(self) -> Table:
        """A table that represents the view as the target of a write. It has no index and stores nothing."""
        columns = tuple(column for column in self.columns if not column.dropped)
        return Table(
            id=self.id,
            name=self.name,
            schema_id=self.schema_id,
            columns=columns,
            indexes=(),
            sharding=Sharding("range"),
            layouts=(tuple((column.id, column.type_oid) for column in columns),),
            owner=self.owner,
            type_oid=self.type_oid,
            temporary_session=self.temporary_session,
            triggers=self.triggers,
        )


class Sequence(msgspec.Struct, frozen=True):
    """A sequence's definition. Its position is stored in a separate row."""

    id: TableId
    name: str
    schema_id: int
    type_oid: int = 20
    start: int = 1
    increment: int = 1
    minimum: int = 1
    maximum: int = 2**63 - 1
    cycle: bool = False
    cache: int = 1
    owned_by: tuple[int, int] | None = None
    """(table id, column id) of the serial or identity column."""
    owner: int = 10
    version: int = 1
    storage_id: int = 0
    """Identifies the row that stores its position. A transaction that alters the sequence starts a new row."""
    comment: str | None = None
    temporary_session: int = 0
    identity: bool = False
    """Created by GENERATED ... AS IDENTITY, and therefore an internal part of its column."""
    acl: AccessList = None
    unlogged: bool = False
    """UNLOGGED has no effect and is kept for dumps."""


class EnumLabel(msgspec.Struct, frozen=True):
    """An enum label. `order` is its stored value, which never changes and determines the sort order."""

    id: int
    """pg_enum.oid."""
    name: str
    order: float


class Enum(msgspec.Struct, frozen=True):
    """An enum type. Its oid is in `storedtypes.ENUM_OIDS`, and its array type has the next oid."""

    id: int
    name: str
    schema_id: int
    labels: tuple[EnumLabel, ...]
    """The labels in their sort order."""
    owner: int = 10
    version: int = 1
    comment: str | None = None
    acl: AccessList = None
    implied_comments: ImpliedComments = {}


DOMAIN_OIDS: Final = range(1 << 29, 1 << 30)
"""Domains have the even oids of this range. A domain's array type has the next oid."""


class Domain(msgspec.Struct, frozen=True):
    """A domain. Its values are stored, compared and sent as the underlying base type, `type_oid`.

    `parent` is the domain that it is based on, whose constraints also apply. Checks refer to a column named `value`.
    """

    id: int
    name: str
    schema_id: int
    type_oid: int
    typmod: int = -1
    parent: int = 0
    not_null: bool = False
    default: str | None = None
    checks: tuple[Check, ...] = ()
    owner: int = 10
    version: int = 1
    comment: str | None = None
    constraint_comments: dict[int, str] = {}
    acl: AccessList = None
    collation: str = ""
    """The collation, when it differs from the base type's."""
    extension: str = ""
    """The extension that it belongs to."""
    implied_comments: ImpliedComments = {}


class RangeType(msgspec.Struct, frozen=True):
    """A range type. Its oid encodes the subtype (`storedtypes.RANGE_OIDS`).

    Its array type, its multirange type and the multirange's array type have the next three oids.
    """

    id: int
    name: str
    schema_id: int
    subtype: int
    multirange: str
    """The name of the multirange type."""
    operator_class: int = 0
    """pg_range.rngsubopc."""
    difference: int = 0
    """pg_range.rngsubdiff."""
    owner: int = 10
    version: int = 1
    comment: str | None = None
    acl: AccessList = None
    implied_comments: ImpliedComments = {}


class CompositeType(msgspec.Struct, frozen=True):
    """A composite type. Its oid is in `storedtypes.COMPOSITE_OIDS`, and its array type has the next oid."""

    id: int
    name: str
    schema_id: int
    columns: tuple[Column, ...]
    owner: int = 10
    version: int = 1
    comment: str | None = None
    acl: AccessList = None
    column_comments: Annotated[dict[int, str], _INFORMATIVE] = {}
    implied_comments: ImpliedComments = {}

    @property
    def type_oid(self) -> int:
        """The type's oid, which equals `id`. Other row types have an oid distinct from their relation's."""
        return self.id

    @property
    def array_type_oid(self) -> int:
        """The oid of its array type."""
        return self.id + 1


UserType = Enum | Domain | RangeType | CompositeType
RowType = Table | View | CompositeType


def fields_of(row: RowType) -> tuple[Column, ...]:
    """The fields of a row type: its columns that are neither dropped nor hidden."""
    return tuple(column for column in row.columns if not column.dropped and not column.hidden)


class Routine(msgspec.Struct, frozen=True):
    """A function or procedure. Its body is stored as text and compiled when it is called."""

    id: int
    name: str
    schema_id: int
    language: str
    source: str
    parameters: tuple[Parameter, ...] = ()
    result_type: int = 2278
    """The oid of the result type. The default is void."""
    returns_set: bool = False
    kind: str = "f"
    """'f' function, 'p' procedure, 'a' aggregate."""
    volatility: str = "v"
    strict: bool = False
    security_definer: bool = False
    leakproof: bool = False
    parallel: str = "u"
    cost: float = 100.0
    rows: float = 0.0
    settings: tuple[tuple[str, str], ...] = ()
    """The settings of its SET clauses, which apply while the routine runs."""
    standard_body: bool = False
    """Whether the body is written as RETURN or BEGIN ATOMIC. `source` is then that clause."""
    operators: tuple[Operator, ...] = ()
    """The operators that call it."""
    aggregate: Aggregate | None = None
    owner: int = 10
    version: int = 1
    comment: str | None = None
    acl: AccessList = None
    result_domain: int = 0
    """The domain of the result, as in `Parameter.domain`."""
    uses: Uses | None = None
    """The objects that a `standard_body` depends on."""
    casts: tuple[Cast, ...] = ()
    library: str = ""
    """The file that a LANGUAGE c routine names. `source` is the name of a function in it."""
    bindings: StoredBindings = None


class Schema(msgspec.Struct, frozen=True):
    """A namespace of one database."""

    id: int
    name: str
    database_id: int
    owner: int = 10
    comment: str | None = None
    temporary_session: int = 0
    acl: AccessList = None
    temporary_start: int = 0
    """Identifies the process (by its incarnation, unique to each start) that runs the temporary schema's session."""
    default_shard_key: Annotated[tuple[str, ...], Declared(ClusterVersion.V0_7, copied=True)] = ()
    """The column names that become the shard key of a new table that has them all."""


class Database(msgspec.Struct, frozen=True):
    """A database: a set of schemas. A session is connected to one database.

    `ctype` and `locale` are only reported (release 0.1.0 stored none, so C is reported). `letters` determines behavior.
    """

    id: int
    name: str
    owner: int = 10
    comment: str | None = None
    ctype: str = "C"
    acl: AccessList = None
    default_acls: tuple[DefaultPrivileges, ...] = ()
    template: bool = False
    """Whether any role with CREATEDB may copy it."""
    closed: bool = False
    """Whether connections are disallowed."""
    settings: dict[int, dict[str, str]] = {}
    """The initial settings of sessions in this database, by role oid. The key 0 applies to all roles."""
    collate: str = "C"
    provider: str = "c"
    locale: str = ""
    """The locale of ICU or of the builtin provider. `collate` is LC_COLLATE; `provider` is the default collation's."""
    text_order: str = ""
    """The sort order derived from `collate`, `provider` and `locale` (`types.collation.orders`)."""
    connection_limit: int = -1
    revision: Annotated[int, Declared(ClusterVersion.V0_7, copied=True, is_ignorable=True)] = 0
    """The release whose function semantics apply (`sharing.semantics`). A job raises this after an upgrade."""
    version_changes: Annotated[int, Declared(ClusterVersion.V0_7, copied=True, is_ignorable=True)] = 0
    """The number of times that a change of `postgresql_version` has altered function results."""
    letters: StoredLetters = UNICODE_LETTERS

    @property
    def postgresql_version(self) -> int:
        """The major version that the database reports, and whose system catalogs it exposes."""
        return int(self.settings.get(0, {}).get(VERSION_SETTING, DEFAULT_VERSION))


class Role(msgspec.Struct, frozen=True):
    """A user or group. `verifier` is PostgreSQL's SCRAM-SHA-256 secret text."""

    id: int
    name: str
    superuser: bool = False
    login: bool = True
    create_database: bool = False
    create_role: bool = False
    inherit: bool = True
    verifier: str | None = None
    member_of: tuple[int, ...] = ()
    connection_limit: int = -1
    settings: dict[str, str] = {}
    comment: str | None = None
    replication: bool = False
    bypass_rls: bool = False
    valid_until: str | None = None
    admin_of: tuple[int, ...] = ()
    """The roles of `member_of` for which this role has the admin option."""
    checked: bool = False
    """False if stored by a release without privilege checks, in which every login role was unrestricted."""
    memberships: tuple[Membership, ...] = ()
    """The grants of those roles in `member_of` for which the INHERIT or SET option was specified."""
    needs_admin_option: bool = False
    """Whether its CREATEROLE has PostgreSQL 16 semantics, which require ADMIN on each managed role."""
