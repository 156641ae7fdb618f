"""The descriptors of indexes. They are stored as a part of their table's: see `descriptors`."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from shardforge.encoding.storedtypes import RECORD_OIDS, element_of, range_of, subtype_of, with_dotted_i
from shardforge.ids import TableId
from shardforge.sql.catalog.sharing.semantics import KeyRevision, Recorded
from shardforge.sql.types.collation.orders import is_available, is_current, with_digest
from shardforge.sql.types.oids import CITEXT
from shardforge.versions import ClusterVersion, Declared

KEYS_CHANGED: Final = 7
"""The revision from which keys of citext and trigrams take U+0130 for an i, and trigrams have vowel signs in words."""
TRIGRAM_CLASSES: Final = ("gin_trgm_ops", "gist_trgm_ops")


def may_hold_citext(type_oid: int) -> bool:
    """Whether values of a type may contain citext. A row type may get such a field at any time."""
    oid = element_of(type_oid) or type_oid
    oid = range_of(oid) or oid
    return (subtype_of(oid) or oid) == CITEXT or oid in RECORD_OIDS


def key_oid(type_oid: int, key_revision: int) -> int:
    """The type as which values are encoded in keys of that revision."""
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
    """The order of a nondeterministic collation, whose keys stand for the texts, with its version; else ""."""
    order: str = ""
    """The order of a deterministic collation (`types.collation.orders`), with its version; "" for byte order."""
    digest: str = ""
    """The digest of the library ICU that has made the keys of either. Releases up to 0.4.0 store none."""
    grouped: bool = False
    """Whether its entries are kept by networks, or by the widths of ranges (`regions`). One column at most is."""
    sorted_terms: bool = False
    """Whether the terms of btree_gin begin as the values do. Otherwise a long value has only its digest."""
    key_revision: KeyRevision = 0

    @property
    def has_older_keys(self) -> bool:
        """Whether a later revision encodes its values otherwise."""
        is_affected = self.operator_class in TRIGRAM_CLASSES or may_hold_citext(self.type_oid)
        return is_affected and self.key_revision < KEYS_CHANGED

    @property
    def has_one_key_per_value(self) -> bool:
        """Whether values that `=` takes for equal surely have the same key, under any collation of a query."""
        return not (self.sort_keys or self.has_older_keys)

    @property
    def recorded_sort_keys(self) -> str:
        """The name under which the keys of `sort_keys` are made."""
        return self.sort_keys and with_digest(self.sort_keys, self.digest)

    @property
    def recorded_order(self) -> str:
        """The name under which the keys of `order` are made."""
        return self.order and with_digest(self.order, self.digest)


TERM_TYPES: Final = frozenset({1007, 3614, 14300, 14600})
"""integer[], tsvector, hstore and ltree: their default GiST classes are about the parts of values."""


NEAREST: Final = ("ivfflat", "hnsw")
"""The methods of extension vector. Their indexes store no entries: `sql.vectors` keeps them in memory."""


class Index(msgspec.Struct, frozen=True):
    """An index; the primary one holds the rows themselves.

    `number` is its part in keys: 1 for the primary one, else its oid, or another one that REINDEX allocates. No other
    index of the table ever has it. What a failed CREATE INDEX wrote is removed later, and must not be where the next
    one writes. (Indexes made by release 0.1.0 count from 2.)
    """

    id: TableId
    name: str
    number: int
    columns: tuple[IndexColumn, ...]
    unique: bool = False
    primary: bool = False
    predicate: str | None = None
    state: str = "public"
    """'public'; or, while it is built or dropped beside writers and not read, 'write_only' or 'delete_only' (see
    `ddl.indexes.concurrently`). Only in memory 'newer': public, but not read, as its entries are newer than the
    snapshot; and 'stale': public, but it takes no new entries (`stored.staleness`)."""
    constraint: bool = False
    """Made by PRIMARY KEY or UNIQUE rather than CREATE INDEX."""
    constraint_oid: int = 0
    include: tuple[int, ...] = ()
    method: str = "btree"
    options: tuple[str, ...] = ()
    """Storage parameters, kept as given (`fillfactor=70`); only those of vector indexes change anything here."""
    comment: str | None = None
    deferrable: bool = False
    initially_deferred: bool = False
    declared_primary: bool = False
    """A PRIMARY KEY that does not hold the rows, so that `primary` is false. It has a nondeterministic collation, or it
    is deferrable. Then `unique` is false too, as two rows may have the same key for a while."""
    nulls_not_distinct: bool = False
    """Whether a unique index holds NULL once."""
    exclusion: tuple[int, ...] = ()
    """The oid of each column's operator in an EXCLUDE constraint. No two rows may satisfy them all."""
    parent: int = 0
    """The index of the partitioned table that it is a part of."""
    replica_identity: bool = False
    clustered: bool = False
    """Named by CLUSTER: dumps say so. Rows stay where their primary key puts them."""
    computed_by: tuple[str, ...] | None = None
    """The recorded orders of ICU that its expressions and its predicate have used; None: there are none, or a release
    up to 0.4.0 has stored it (`sharing.libraries`)."""
    scattered: bool = False
    """Whether its entries lie by their own hash although it has the shard key, because it compares that by a
    nondeterministic collation."""
    semantics: Recorded = None
    is_twin: Annotated[bool, Declared(ClusterVersion.V0_7, copied=True)] = False
    """Whether a background rebuild has made it. A new controller drops what its predecessor has left."""

    @property
    def has_older_keys(self) -> bool:
        """Whether a later revision encodes one of its columns otherwise."""
        return any(part.has_older_keys for part in self.columns)

    @property
    def texts(self) -> list[str]:
        """Its expressions and its predicate."""
        return [text for text in (*[part.expression for part in self.columns], self.predicate) if text]

    @property
    def recorded_orders(self) -> tuple[str, ...]:
        """The orders in which its columns have keys."""
        return tuple(
            [one.recorded_order or one.recorded_sort_keys for one in self.columns if one.order or one.sort_keys]
        )

    @property
    def is_computable(self) -> bool:
        """Whether its expressions and its predicate give at this node what they gave when the entries were made."""
        return not self.computed_by or all(map(is_current, self.computed_by))

    @property
    def is_usable(self) -> bool:
        """Whether this node has the libraries to find and to make its entries."""
        return self.is_computable and all(map(is_available, self.recorded_orders))

    @property
    def inverted(self) -> bool:
        """Whether its entries are terms of values: a row has many of them. GiST is kept so where GIN has such a class,
        and else in the order of its columns."""
        if self.method != "gist":
            return self.method in ("gin", *NEAREST)
        return any(p.type_oid in TERM_TYPES or p.operator_class == "gist_trgm_ops" for p in self.columns)

    @property
    def needs_backfill(self) -> bool:
        """Whether building it walks the table: to write entries, or to meet the errors of its expressions."""
        return self.method not in NEAREST or self.predicate is not None or self.columns[0].expression is not None

    @property
    def plain(self) -> bool:
        """Whether the entries of a row are made of its columns alone, and each row has its own."""
        computed = any(p.expression is not None or p.sort_keys for p in self.columns)
        return not (computed or self.guarded or self.predicate is not None or self.state == "delete_only")

    @property
    def is_primary_key(self) -> bool:
        """Whether the index is the table's PRIMARY KEY."""
        return self.declared_primary or (self.primary and bool(self.name))

    @property
    def admits_once(self) -> bool:
        """Whether two rows never have the same key in the end."""
        return self.unique or (self.deferrable and not self.exclusion)

    @property
    def guarded(self) -> bool:
        """Whether its constraint is checked when all rows of a statement have been written."""
        return self.deferrable or bool(self.exclusion)


_VECTOR_DEFAULTS: Final = {"m": 16, "ef_construction": 64, "lists": 100}
"""pgvector's."""


def vector_option(index: Index, name: str) -> int:
    """An option of a vector index, or its default."""
    given = dict(one.split("=", 1) for one in index.options)
    return round(float(given.get(name, _VECTOR_DEFAULTS[name])))
