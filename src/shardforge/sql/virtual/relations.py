"""pg_class, pg_attribute, pg_attrdef, pg_sequence and pg_rewrite: relations, their columns and their rules."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from itertools import chain
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import is_unbound
from shardforge.sql.bind.inheritance import has_children
from shardforge.sql.bind.query.from_clause import bind_view
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.collations import collatable, collation_oid
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, CompositeType, Sequence, Table, UserType, View
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import OWN
from shardforge.sql.catalog.operator_classes import ACCESS_METHODS
from shardforge.sql.catalog.parts import column_oid
from shardforge.sql.catalog.privileges import list_text
from shardforge.sql.catalog.relations import GLOBAL_TABLESPACE, SEQUENCE_COLUMNS, VirtualContext
from shardforge.sql.catalog.snapshot import PG_TOAST, SYSTEM_SCHEMAS, CatalogSnapshot
from shardforge.sql.catalog.table_parts import COMPRESSION_METHODS, STORAGE_MODES
from shardforge.sql.stored.chosen_names import column_labels
from shardforge.sql.stored.holders import rewrite_oid
from shardforge.sql.stored.layouts import shown_options
from shardforge.sql.stored.rules import ruled
from shardforge.sql.stored.shown import Reader
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import find_type, input_function, is_row_type, output_function
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, all_tables, cached_rows_of, cached_rows_of_each, rows_of
from shardforge.sql.virtual.row_cache import Divided, Printed

_C: Final = 950
"""The oid of the C collation, which text columns of system catalogs use."""
HEAP, BTREE, HASH = 2, 403, 405


@cache
def _type_facts() -> dict[int, tuple[int, bool, str, str, int]]:
    rows = pgdata.types() + pgdata.extension_types()
    return {row.oid: (row.typlen, row.typbyval, row.typalign, row.typstorage, row.typcollation) for row in rows}


def live(relation: Table | View) -> list[Column]:
    """The columns that pg_attribute shows, which include dropped columns but not hidden ones."""
    return [column for column in relation.columns if not column.hidden]


def visible_indexes(table: Table) -> list[Index]:
    """The named indexes, which excludes the index on the hidden row number."""
    return [index for index in table.indexes if index.name]


def _class(**fields: Any) -> Record:
    record: Record = {
        "reloftype": 0,
        "reltype": 0,
        "relam": 0,
        "reltablespace": 0,
        "relpages": 0,
        "reltuples": -1.0,
        "relallvisible": 0,
        "relallfrozen": 0,
        "reltoastrelid": 0,
        "relhasindex": False,
        "relisshared": False,
        "relpersistence": "p",
        "relnatts": 0,
        "relchecks": 0,
        "relhasrules": False,
        "relhastriggers": False,
        "relhassubclass": False,
        "relrowsecurity": False,
        "relforcerowsecurity": False,
        "relispopulated": True,
        "relreplident": "n",
        "relispartition": False,
        "relrewrite": 0,
        "relfrozenxid": 0,
        "relminmxid": 0,
    }
    record.update(fields)
    record.setdefault("relfilenode", record["oid"])
    return record


@cache
def _system_classes(version: int) -> tuple[Record, ...]:
    return tuple(
        _class(
            oid=t.id,
            relname=t.name,
            relnamespace=SYSTEM_SCHEMAS[t.schema],
            reltype=t.type_oid,
            relowner=10,
            relam=HEAP if t.kind == "r" else 0,
            relkind=t.kind,
            relnatts=len(t.columns),
            relfilenode=0,
            relisshared=t.is_shared,
            reltablespace=GLOBAL_TABLESPACE if t.is_shared else 0,
            relhasrules=t.kind == "v",
        )
        for t in all_tables(version).values()
    )


def persistence(relation: Any) -> str:
    """pg_class.relpersistence."""
    return "t" if relation.temporary_session else "p" if isinstance(relation, View) or not relation.unlogged else "u"


@cached_rows_of("pg_class")
def pg_class(ctx: VirtualContext) -> Iterator[Record]:
    """The rows of the system catalogs themselves."""
    yield from _system_classes(ctx.snapshot.database.postgresql_version)


@cached_rows_of_each("pg_class", Divided.BY_TYPE)
def composite_classes(ctx: VirtualContext, composite: UserType) -> Iterator[Record]:
    """The row of a composite type."""
    if isinstance(composite, CompositeType):
        yield _class(
            oid=composite.id,
            relname=composite.name,
            relnamespace=composite.schema_id,
            relowner=composite.owner,
            reltype=composite.id,
            relkind="c",
            relnatts=len(composite.columns),
            relfilenode=0,
            reltuples=0.0,
        )


@cached_rows_of("pg_class", by_relation=True)
def relation_classes(ctx: VirtualContext) -> Iterator[Record]:
    """Tables, indexes, sequences and views."""
    for relation in ctx.snapshot.relations():
        common = {
            "oid": relation.id,
            "relname": relation.name,
            "relnamespace": relation.schema_id,
            "relowner": relation.owner,
            "relacl": list_text(ctx.snapshot, relation.acl),
            "relpersistence": persistence(relation),
        }
        if isinstance(relation, Table):
            indexes, options = visible_indexes(relation), shown_options(relation)
            yield _class(
                **common,
                reltype=relation.type_oid,
                reloftype=relation.of_type,
                relam=0 if relation.partitioning else HEAP,
                relkind=_table_kind(relation),
                relispartition=relation.bound is not None,
                relpartbound=None if relation.bound is None else relation.bound.text,
                relhassubclass=bool(relation.partitions) or has_children(relation),
                relispopulated=relation.populated,
                relhasrules=relation.query is not None or bool(relation.rules),
                relpages=ctx.snapshot.statistics.blocks_of(relation),
                reltuples=ctx.snapshot.statistics.rows_of(relation),
                relhasindex=bool(indexes),
                relnatts=len(live(relation)),
                relchecks=len(relation.checks),
                relhastriggers=bool(relation.foreign_keys or relation.referenced_by or relation.triggers),
                relrowsecurity=relation.row_security,
                relforcerowsecurity=relation.forces_row_security,
                relreplident=relation.replica_identity,
                reloptions=Array(options) if options else None,
                relfilenode=0 if relation.partitioning else relation.storage_id,
            )
            for index in indexes:
                yield _index_class(ctx.snapshot, relation, index)
        elif isinstance(relation, View):
            yield _class(
                **common,
                reltype=relation.type_oid,
                relkind="v",
                relnatts=len(relation.columns),
                relhasrules=True,
                relhastriggers=bool(relation.triggers),
                relfilenode=0,
                reloptions=_view_options(relation),
            )
        else:
            yield _class(
                **common,
                relkind="S",
                relnatts=3,
                reltuples=1.0,
                relpages=1,
                relfilenode=relation.storage_id,
            )


def _view_options(view: View) -> Array | None:
    options = (*view.options, f"check_option={view.check_option}") if view.check_option else view.options
    return Array(options) if options else None


def _index_class(snapshot: CatalogSnapshot, table: Table, index: Index) -> Record:
    statistics = snapshot.statistics_of(table)
    entries = None if statistics is None else statistics.indexes.get(index.id)
    rows = max(snapshot.statistics.rows_of(table), 0.0)
    parts = map(snapshot.table_by_id, table.partitions)
    return _class(
        oid=index.id,
        relname=index.name,
        relnamespace=table.schema_id,
        relowner=table.owner,
        relam=ACCESS_METHODS[index.method],
        relkind="I" if table.partitioning else "i",
        relfilenode=0 if table.partitioning else index.number if index.number >= FIRST_USER_OID else index.id,
        relispartition=bool(index.parent),
        relhassubclass=any(child.parent == index.id for part in parts if part for child in part.indexes),
        relpersistence=persistence(table),
        relnatts=len(index.columns) + len(index.include),
        reltuples=rows if entries is None else float(round(rows * entries.share)),
        reloptions=Array(index.options) if index.options else None,
    )


def _attribute(relation_oid: int, number: int, name: str, type_oid: int, **fields: Any) -> Record:
    known = find_type(type_oid)
    alignment = "d" if type_oid and (known is None or is_row_type(known.element or type_oid)) else "i"
    default_facts = (4, True, "i", "p", 0) if known and known.kind == "e" else (-1, False, alignment, "x", 0)
    length, by_value, align, storage, collation = _type_facts().get(type_oid, default_facts)
    return {
        "attrelid": relation_oid,
        "attname": name,
        "atttypid": type_oid,
        "attstattarget": -1,
        "attlen": length,
        "attnum": number,
        "attndims": 0,
        "attcacheoff": -1,
        "atttypmod": -1,
        "attbyval": by_value,
        "attalign": align,
        "attstorage": storage,
        "attcompression": "",
        "attnotnull": False,
        "atthasdef": False,
        "atthasmissing": False,
        "attidentity": "",
        "attgenerated": "",
        "attisdropped": False,
        "attislocal": True,
        "attinhcount": 0,
        "attcollation": collation,
        **fields,
    }


@cache
def _system_attributes(version: int) -> tuple[Record, ...]:
    return tuple(
        _attribute(t.id, c.id, c.name, c.type_oid, attnotnull=c.not_null, attcollation=_C * collatable(c.type_oid))
        for t in all_tables(version).values()
        for c in t.columns
    )


def _table_kind(table: Table) -> str:
    if table.schema_id == PG_TOAST:
        return "t"
    return "p" if table.partitioning else "r" if table.query is None else "m"


def _missing_value(type_oid: int, stored: str) -> Array | Printed:
    """Return attmissingval: the value of a column in rows that were written before the column was added.

    A value of a user-defined type is printed when the row is read instead of being cached, because it may contain enum
    labels, which can be renamed.
    """
    return Array((stored,)) if type_oid < FIRST_USER_OID else Printed(_with_labels, type_oid, stored)


def _with_labels(reader: Reader, type_oid: int, stored: str) -> Array:
    return Array((output_function(type_oid, reader.settings)(input_function(type_oid, STORED_TEXT)(stored)),))


def _storage(table: Table, column_id: int) -> dict[str, str]:
    """The fields of pg_attribute that a column's STORAGE and COMPRESSION override, also in the table's indexes."""
    storage = table.column_storage.get(column_id)
    if storage is None:
        return {}
    fields = {"attcompression": COMPRESSION_METHODS.get(storage.compression, "")}
    return fields | {"attstorage": STORAGE_MODES[storage.mode]} if storage.mode else fields


def _column(snapshot: CatalogSnapshot, relation: Table | View | CompositeType, column: Column) -> Record:
    if column.dropped:
        return _attribute(relation.id, column.id, column.name, 0, attisdropped=True, attlen=0, attalign="i")
    fields: dict[str, Any] = {"atttypid": column.domain} if column.domain else {}
    if isinstance(relation, Table):
        fields |= _storage(relation, column.id)
    if isinstance(relation, Table) and relation.bound is not None:
        fields |= {"attislocal": False, "attinhcount": 1}
    elif isinstance(relation, Table) and relation.inheritance is not None:
        descent = relation.inheritance.columns.get(column.id, OWN)
        fields |= {"attislocal": descent.local, "attinhcount": descent.parents}
    domain = snapshot.domain_by_id(column.domain) if column.domain else None
    collation = column.collation or (domain.collation if domain is not None else "")
    if collation:
        fields["attcollation"] = collation_oid(collation, column.type_oid)
    known = find_type(column.type_oid)
    is_array = known is not None and known.category == "A" and known.length == -1
    # A pg_dump before version 18 would mistake a virtual column's expression for a default, so such a column is shown
    # as stored. A NOT NULL that is NOT VALID is hidden from it, or the existing NULLs could not be restored.
    is_18, constraint = snapshot.database.postgresql_version >= 18, column.not_null_constraint
    return _attribute(
        relation.id,
        column.id,
        column.name,
        column.type_oid,
        atttypmod=-1 if column.domain else column.typmod,
        attnotnull=column.not_null and (is_18 or constraint is None or constraint.validated),
        atthasdef=column.default is not None or column.generated is not None,
        attidentity=column.identity,
        attgenerated="" if column.generated is None else "v" if column.virtual and is_18 else "s",
        atthasmissing=column.missing is not None,
        attmissingval=None if column.missing is None else _missing_value(column.type_oid, column.missing),
        attndims=1 if is_array and (not column.domain or column.domain % 2) else 0,
        **fields,
    )


_SYSTEM_COLUMNS: Final = (
    ("tableoid", 26, -6),
    ("cmax", 29, -5),
    ("xmax", 28, -4),
    ("cmin", 29, -3),
    ("xmin", 28, -2),
    ("ctid", 27, -1),
)


@cached_rows_of("pg_attribute")
def pg_attribute(ctx: VirtualContext) -> Iterator[Record]:
    """The columns of the system catalogs themselves."""
    yield from _system_attributes(ctx.snapshot.database.postgresql_version)


@cached_rows_of_each("pg_attribute", Divided.BY_TYPE)
def composite_attributes(ctx: VirtualContext, composite: UserType) -> Iterator[Record]:
    """The attributes of a composite type."""
    if isinstance(composite, CompositeType):
        yield from (_column(ctx.snapshot, composite, column) for column in composite.columns)


@cached_rows_of("pg_attribute", by_relation=True)
def relation_attributes(ctx: VirtualContext) -> Iterator[Record]:
    """The columns of every relation, and the system columns (negative attnum) of tables."""
    for relation in ctx.snapshot.relations():
        if isinstance(relation, Sequence):
            for number, (name, type_oid) in enumerate(SEQUENCE_COLUMNS, start=1):
                yield _attribute(relation.id, number, name, type_oid, attnotnull=True)
            continue
        for column in live(relation):
            record = _column(ctx.snapshot, relation, column)
            if column.id in relation.column_acls:
                record["attacl"] = list_text(ctx.snapshot, relation.column_acls[column.id])
            yield record
        if isinstance(relation, Table):
            for name, type_oid, number in _SYSTEM_COLUMNS:
                yield _attribute(relation.id, number, name, type_oid, attnotnull=True)
            for index in visible_indexes(relation):
                yield from _index_attributes(ctx.snapshot, relation, index)


def _index_attributes(snapshot: CatalogSnapshot, table: Table, index: Index) -> Iterator[Record]:
    by_id = {column.id: column for column in table.columns}
    labels = column_labels(snapshot, table, index.columns)
    for number, (part, label) in enumerate(zip(index.columns, labels, strict=True), start=1):
        typmod = by_id[part.column_id].typmod if part.column_id else -1
        yield _attribute(index.id, number, label, part.type_oid, atttypmod=typmod, **_storage(table, part.column_id))
    for number, column_id in enumerate(index.include, start=len(index.columns) + 1):
        column = by_id[column_id]
        storage = _storage(table, column_id)
        yield _attribute(index.id, number, column.name, column.type_oid, atttypmod=column.typmod, **storage)


@cached_rows_of("pg_attrdef", by_relation=True)
def pg_attrdef(ctx: VirtualContext) -> Iterator[Record]:
    """Defaults and generation expressions; adbin is the stored text, which pg_get_expr reads."""
    relations: Iterable[Table | View] = chain(ctx.snapshot.tables(), ctx.snapshot.views())
    for table in relations:
        for column in table.columns:
            text = column.generated if column.generated is not None else column.default
            if text is not None and not column.dropped:
                yield {
                    "oid": column_oid(table.id, column.id),
                    "adrelid": table.id,
                    "adnum": column.id,
                    "adbin": text,
                }


@cached_rows_of("pg_sequence", by_relation=True)
def pg_sequence(ctx: VirtualContext) -> Iterator[Record]:
    """Definitions of sequences."""
    for s in ctx.snapshot.sequences():
        yield {
            "seqrelid": s.id,
            "seqtypid": s.type_oid,
            "seqstart": s.start,
            "seqincrement": s.increment,
            "seqmax": s.maximum,
            "seqmin": s.minimum,
            "seqcache": s.cache,
            "seqcycle": s.cycle,
        }


_TARGET_LISTS: Final[dict[tuple[int, int], tuple[View, str]]] = {}
"""Caches each view's target list by (database oid, view oid).

An entry is valid only for the same `View` object. A catalog version would not do, because it can recur after a
rollback.
"""


def _target_list(ctx: VirtualContext, oid: int, view: View) -> str:
    """The origins of a view's columns, as a node tree. PostgREST reads it to find the foreign keys behind views."""
    snapshot = ctx.snapshot
    known = _TARGET_LISTS.get((snapshot.database.id, oid))
    if known is not None and known[0] is view:
        return known[1]
    # Bind the query only to resolve names, so that row security policies and unpopulated materialized views below it
    # raise no error.
    environment = BindEnvironment(snapshot, view.search_path, ctx.settings)
    try:
        outputs = bind_view(Scope(Shared(environment.for_definition())), view).outputs
    except QueryError as error:
        if not is_unbound(error):
            raise
        outputs = ()  # a view that cannot be bound must not abort the dump of other objects
    entries = [
        f"{{TARGETENTRY :resno {number} :resname {output.name} :ressortgroupref 0 :resorigtbl {output.table}"
        f" :resorigcol {output.attnum} :resjunk false}}"
        for number, output in enumerate(outputs, start=1)
    ]
    targets = f"({{QUERY :commandType 1 :targetList ({' '.join(entries)}) :override 0}})"
    _TARGET_LISTS[snapshot.database.id, oid] = view, targets
    return targets


@rows_of("pg_rewrite")
def pg_rewrite(ctx: VirtualContext) -> Iterator[Record]:
    """The _RETURN rule of each view, and the user-defined rules."""
    for relation, view in ctx.snapshot.queries():
        yield {
            "oid": rewrite_oid(relation.id),
            "rulename": "_RETURN",
            "ev_class": relation.id,
            "ev_type": "1",
            "ev_enabled": "O",
            "is_instead": True,
            "ev_qual": "<>",
            "ev_action": _target_list(ctx, relation.id, view),
        }
    for owner, rule in ruled(ctx.snapshot):
        yield {
            "oid": rule.oid,
            "rulename": rule.name,
            "ev_class": owner.id,
            "ev_type": {"u": "2", "i": "3", "d": "4"}[rule.event],
            "ev_enabled": rule.enabled,
            "is_instead": rule.instead,
            "ev_qual": rule.condition or "<>",
            "ev_action": "; ".join(rule.actions),
        }
