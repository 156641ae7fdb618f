"""Defines index descriptors, which are stored inside their table's descriptor (see `descriptors`).

Besides the definition, a descriptor records how the entries were produced, so that later lookups and writes encode keys
the same way. An *order* names the collation rules by which strings became sort keys, and its *digest* identifies the
ICU library that applied them. A *recorded* order combines the two. A *key revision* is the release whose key encoding
was used.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec

from shardforge.encoding.storedtypes import RECORD_OIDS, element_of, range_of, subtype_of, with_dotted_i
from shardforge.ids import TableId
from shardforge.sql.catalog.sharing.semantics import KeyRevision, Recorded
from shardforge.sql.types.collation.orders import is_available, is_current, with_digest
from shardforge.sql.types.oids import CITEXT
from shardforge.versions import ClusterVersion, Declared

KEYS_CHANGED: Final = 7
"""The first revision in which citext and trigram keys fold U+0130 to i, and trigram words include vowel signs."""
TRIGRAM_CLASSES: Final = ("gin_trgm_ops", "gist_trgm_ops")
VECTOR_METHODS: Final = ("ivfflat", "hnsw")


def may_hold_citext(type_oid: int) -> bool:
    """Whether values of a type may contain citext. True for row types, which can gain such a field at any time."""
    oid = element_of(type_oid) or type_oid
    oid = range_of(oid) or oid
    return (subtype_of(oid) or oid) == CITEXT or oid in RECORD_OIDS


def key_oid(type_oid: int, key_revision: int) -> int:
    """The type used to encode values in keys of the given revision."""
    return type_oid if key_revision >= KEYS_CHANGED else with_dotted_i(type_oid)


class IndexColumn(msgspec.Struct, frozen=True):
    """A key column of an index: a table column, or an expression when `column_id` is 0."""

    column_id: int
    expression: str | None = None
    type_oid: int = 0
    descending: bool = False
    nulls_first: bool = False
    operator_class: str = ""
    """The operator class, when it is not the type's default."""
    collation: str = ""
    """The collation, when it differs from the column's."""
    sort_keys: str = ""
    """The versioned sort order of a nondeterministic collation, whose sort keys replace the strings. Otherwise ""."""
    order: str = ""
    """The versioned sort order of a deterministic collation (`types.collation.orders`), or "" for byte order."""
    digest: str = ""
    """The digest of the ICU library that produced the keys for either order. Releases up to 0.4.0 stored none."""
    grouped: bool = False
    """Whether entries are grouped by network or by range width (see `opclasses`). At most one column is grouped."""
    sorted_terms: bool = False
    """Whether btree_gin terms start with the value's prefix. Otherwise the term of a long value is only its digest."""
    key_revision: KeyRevision = 0
    single_key: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether each value has one key in an index that release 0.6.0 cannot maintain.

    This applies to a column beside an inverted one in a GiST index, to a column that an exclusion constraint compares
    with `=` although its class has terms, and to a column whose type has no keys for a btree.
    """
    repeated: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether a digest of the column's value follows the term in every entry of an inverted index.

    Only leading columns are repeated, so equalities on them narrow the search for each term.
    """
    class_options: Annotated[tuple[str, ...], Declared(ClusterVersion.V0_7, copied=True, is_ignorable=True)] = ()
    """The parameters of the operator class, stored as given (`siglen=32`). They are used only for dumps."""

    @property
    def has_older_keys(self) -> bool:
        """Whether a later revision encodes this column's values differently."""
        if self.key_revision >= KEYS_CHANGED:
            return False
        return self.operator_class in TRIGRAM_CLASSES or may_hold_citext(self.type_oid)

    @property
    def has_one_key_per_value(self) -> bool:
        """Whether values that are equal under `=` always have the same key, whatever the query's collation."""
        return not (self.sort_keys or self.has_older_keys)

    @property
    def recorded_sort_keys(self) -> str:
        """The name of the `sort_keys` order, including the library digest."""
        return self.sort_keys and with_digest(self.sort_keys, self.digest)

    @property
    def recorded_order(self) -> str:
        """The name of `order`, including the library digest."""
        return self.order and with_digest(self.order, self.digest)


class Index(msgspec.Struct, frozen=True):
    """An index. The primary index stores the rows themselves, under their *row key*.

    It is either the PRIMARY KEY or an unnamed index that SQL cannot see (docs/internals/row-keys.md).

    `number` identifies the index in keys. It is 1 for the primary index, and otherwise the index's oid or a new oid
    that REINDEX allocates. A table never reuses a number, because the entries of a failed CREATE INDEX are removed
    later and must not overlap those of the next index. (Release 0.1.0 numbered indexes from 2.)
    """

    id: TableId
    name: str
    number: int
    columns: tuple[IndexColumn, ...]
    unique: bool = False
    primary: bool = False
    predicate: str | None = None
    state: str = "public"
    """One of 'public', 'write_only', 'delete_only', 'newer' and 'stale'.

    Normally it is 'public'. During a concurrent build or drop it is 'write_only' or 'delete_only', and the index is not
    read (see `ddl.indexes.concurrently`). The last two are states of a public index that exist only in memory. A
    'newer' index is not read, because its entries are newer than the snapshot. A 'stale' index accepts no new entries
    (`stored.staleness`).
    """
    constraint: bool = False
    """Whether PRIMARY KEY or UNIQUE created it, rather than CREATE INDEX."""
    constraint_oid: int = 0
    include: tuple[int, ...] = ()
    method: str = "btree"
    options: tuple[str, ...] = ()
    """Storage parameters, stored as given (`fillfactor=70`). Only those of vector indexes have an effect."""
    comment: str | None = None
    deferrable: bool = False
    initially_deferred: bool = False
    declared_primary: bool = False
    """A PRIMARY KEY that does not store the rows, so `primary` is false.

    It lacks a column of the shard key, has a nondeterministic collation or is deferrable. If it is deferrable, `unique`
    is also false, because two rows may temporarily have the same key.
    """
    nulls_not_distinct: bool = False
    """Whether a unique index treats NULLs as equal (NULLS NOT DISTINCT)."""
    exclusion: tuple[int, ...] = ()
    """The oid of each column's operator in an EXCLUDE constraint. No two rows may satisfy them all."""
    parent: int = 0
    """The index of the partitioned table that this index is attached to."""
    replica_identity: bool = False
    clustered: bool = False
    """Set by CLUSTER, and used only for dumps. Rows remain in primary key order."""
    computed_by: tuple[str, ...] | None = None
    """The ICU sort orders, with library digests, that its expressions and predicate used (`sharing.libraries`).

    None if they used no ICU order, or if a release up to 0.4.0 stored the index.
    """
    scattered: bool = False
    """Whether the entries are distributed by their own hash even though the index includes the shard key.

    This is needed when the index compares the shard key under a nondeterministic collation, or in an exclusion
    constraint by an operator other than `=`.
    """
    semantics: Recorded = None
    is_twin: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether this is the temporary second index of a background rebuild.

    A new controller (the process that runs cluster-wide jobs) drops any that its predecessor left.
    """
    extended: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether this is an unnamed primary index over the shard key followed by the PRIMARY KEY.

    The PRIMARY KEY alone identifies a row, so a row keeps its identity when a new shard key value moves it.
    """

    @property
    def has_older_keys(self) -> bool:
        """Whether a later revision encodes any of its columns differently."""
        return any(part.has_older_keys for part in self.columns)

    @property
    def texts(self) -> list[str]:
        """Its expressions and its predicate."""
        return [text for text in (*[part.expression for part in self.columns], self.predicate) if text]

    @property
    def recorded_orders(self) -> tuple[str, ...]:
        """The recorded sort orders of its key columns."""
        return tuple(
            [one.recorded_order or one.recorded_sort_keys for one in self.columns if one.order or one.sort_keys]
        )

    @property
    def is_computable(self) -> bool:
        """Whether this node's ICU library evaluates the index's expressions like the library that wrote its entries."""
        return not self.computed_by or all(map(is_current, self.computed_by))

    @property
    def is_usable(self) -> bool:
        """Whether this node has the libraries needed to look up and write its entries."""
        return self.is_computable and all(map(is_available, self.recorded_orders))

    @property
    def in_memory(self) -> bool:
        """Whether it is a vector index, which stores no entries. `sql.vectors` holds such an index in memory."""
        return self.method in VECTOR_METHODS

    @property
    def needs_backfill(self) -> bool:
        """Whether building it scans the table, either to write entries or to raise errors from its expressions."""
        return not self.in_memory or self.predicate is not None or self.columns[0].expression is not None

    @property
    def plain(self) -> bool:
        """Whether every row has its own entries, derived from its column values alone."""
        computed = any(p.expression is not None or p.sort_keys for p in self.columns)
        return not (computed or self.guarded or self.predicate is not None or self.state == "delete_only")

    @property
    def is_primary_key(self) -> bool:
        """Whether the index is the table's PRIMARY KEY."""
        return self.declared_primary or (self.primary and bool(self.name))

    @property
    def is_unique_key(self) -> bool:
        """Whether SQL sees it as a unique index over all rows, which is what a foreign key can reference."""
        return self.unique and self.predicate is None and bool(self.name)

    @property
    def admits_once(self) -> bool:
        """Whether keys are unique, at the latest once deferred checks have run."""
        return self.unique or (self.deferrable and not self.exclusion)

    @property
    def guarded(self) -> bool:
        """Whether its constraint is checked only after a statement has written all of its rows."""
        return self.deferrable or bool(self.exclusion)


def identifying_index(indexes: Sequence[Index]) -> Index:
    """The index that stands for a table's row key in SQL: the primary index, or the PRIMARY KEY that it extends."""
    primary = indexes[0]
    return next((index for index in indexes if index.declared_primary), primary) if primary.extended else primary


def shown_index(indexes: Sequence[Index], index: Index) -> Index:
    """The index that messages, plans and usage statistics name for `index`, which is one of `indexes`."""
    return identifying_index(indexes) if index.extended else index


_VECTOR_DEFAULTS: Final = {"m": 16, "ef_construction": 64, "lists": 100}
"""The defaults of pgvector."""


def vector_option(index: Index, name: str) -> int:
    """An option of a vector index, or its default."""
    given = dict(one.split("=", 1) for one in index.options)
    return round(float(given.get(name, _VECTOR_DEFAULTS[name])))
