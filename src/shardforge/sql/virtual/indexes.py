"""pg_index and pg_am."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.catalog.collations import collation_oid
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.form import packed_list
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.operator_classes import ACCESS_METHODS, EXTENSION_METHODS, class_of
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.definitions import collation_below
from shardforge.sql.stored.expressions import as_declared
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, cached_rows_of, rows_of
from shardforge.sql.virtual.relations import visible_indexes
from shardforge.sql.virtual.types import function_named

METHODS: Final = (
    (2, "heap", 3, "t"),
    (403, "btree", 330, "i"),
    (405, "hash", 331, "i"),
    (783, "gist", 332, "i"),
    (2742, "gin", 333, "i"),
    (4000, "spgist", 334, "i"),
    (3580, "brin", 335, "i"),
)
_HANDLERS: Final = {"ivfflat": "ivfflathandler", "hnsw": "hnswhandler", "bloom": "blhandler"}
"""The handler functions of the access methods that extensions provide."""


def vector(values: list[int]) -> Array:
    """An int2vector or oidvector, whose lower bound is 0."""
    return Array(tuple(values), (len(values),), (0,))


@cached_rows_of("pg_index", by_relation=True)
def pg_index(ctx: VirtualContext) -> Iterator[Record]:
    """Every index, with its columns and options."""
    for table in ctx.snapshot.tables():
        for index in visible_indexes(table):
            yield {**_index(table, index), "indisvalid": is_valid(ctx.snapshot, table, index)}


def is_valid(snapshot: CatalogSnapshot, table: Table, index: Index) -> bool:
    """Whether the index is complete. On a partitioned table, every partition must have a valid attached index."""
    parts = [part for part in map(snapshot.table_by_id, table.partitions) if part is not None]
    return index.state == "public" and all(
        any(child.parent == index.id and is_valid(snapshot, part, child) for child in part.indexes) for part in parts
    )


def _class(index: Index, part: IndexColumn) -> int:
    found = class_of(index.method, part)
    return 0 if found is None else found.oid


def _collation(table: Table, part: IndexColumn) -> int:
    return collation_oid(part.collation or collation_below(table, part), part.type_oid)


def _index(table: Table, index: Index) -> Record:
    declared = [as_declared(table, part) for part in index.columns]
    expressions = [part.expression for part in declared if part.expression is not None]
    return {
        "indexrelid": index.id,
        "indrelid": table.id,
        "indnatts": len(index.columns) + len(index.include),
        "indnkeyatts": len(index.columns),
        "indisunique": index.admits_once,
        "indnullsnotdistinct": index.nulls_not_distinct,
        "indisprimary": index.is_primary_key,
        "indisexclusion": bool(index.exclusion),
        "indimmediate": not index.deferrable,
        "indisclustered": index.clustered,
        "indcheckxmin": False,
        "indisready": True,
        "indislive": True,
        "indisreplident": index.replica_identity,
        "indkey": vector([p.column_id for p in declared] + list(index.include)),
        "indcollation": vector([_collation(table, p) for p in index.columns]),
        "indclass": vector([_class(index, p) for p in index.columns]),
        "indoption": vector([int(p.descending) | (2 if p.nulls_first else 0) for p in index.columns]),
        "indexprs": packed_list(expressions),
        "indpred": index.predicate,
    }


@rows_of("pg_am")
def pg_am(ctx: VirtualContext) -> Iterator[Record]:
    """PostgreSQL's access methods. CREATE INDEX determines which of them are supported."""
    names = [name for name, source in EXTENSION_METHODS.items() if ctx.snapshot.extensions.named(source) is not None]
    extension_methods = [(ACCESS_METHODS[name], name, function_named(_HANDLERS[name]), "i") for name in names]
    for oid, name, handler, kind in (*METHODS, *extension_methods):
        yield {"oid": oid, "amname": name, "amhandler": handler, "amtype": kind}
