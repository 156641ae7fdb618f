"""pg_constraint: the constraints of tables and domains."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from shardforge.sql.catalog.descriptors import Check, Domain, Table, UserType
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import OWN, Descent
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.objects.graph import unique_indexes
from shardforge.sql.pgdata import btree_operators
from shardforge.sql.stored.expressions import as_declared, columns_in
from shardforge.sql.stored.listed_not_nulls import listed_not_nulls
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each
from shardforge.sql.virtual.relations import visible_indexes
from shardforge.sql.virtual.row_cache import Divided

EQUAL: Final = 3


def _constraint(schema: int, **fields: Any) -> Record:
    return {
        "connamespace": schema,
        "condeferrable": False,
        "condeferred": False,
        "conenforced": True,
        "conperiod": False,
        "convalidated": True,
        "conrelid": 0,
        "contypid": 0,
        "conindid": 0,
        "conparentid": 0,
        "confrelid": 0,
        "confupdtype": " ",
        "confdeltype": " ",
        "confmatchtype": " ",
        "conislocal": True,
        "coninhcount": 0,
        "connoinherit": False,
        **fields,
    }


@cached_rows_of("pg_constraint", by_relation=True)
def pg_constraint(ctx: VirtualContext) -> Iterator[Record]:
    """The keys, checks, foreign keys and NOT NULLs of tables, and constraint triggers."""
    for table in ctx.snapshot.tables():
        for index in visible_indexes(table):
            if index.constraint:
                yield _key(ctx.snapshot, table, index)
        for check in table.checks:
            yield _check(table, check, _parent_has_check(ctx.snapshot, table, check))
        for key in table.foreign_keys:
            yield _foreign_key(ctx.snapshot, table, key)
        yield from _not_nulls(ctx.snapshot, table)
    for relation in ctx.snapshot.triggered():
        for trigger in relation.triggers:
            if trigger.constraint:
                yield _constraint(
                    relation.schema_id,
                    conrelid=relation.id,
                    oid=trigger.oid,
                    conname=trigger.name,
                    contype="t",
                    condeferrable=trigger.deferrable,
                    condeferred=trigger.initially_deferred,
                    connoinherit=True,
                )


@cached_rows_of_each("pg_constraint", Divided.BY_TYPE)
def domain_constraints(ctx: VirtualContext, domain: UserType) -> Iterator[Record]:
    """The checks of a domain."""
    if isinstance(domain, Domain):
        for check in domain.checks:
            yield _constraint(
                domain.schema_id,
                oid=check.oid,
                conname=check.name,
                contype="c",
                convalidated=check.validated,
                contypid=domain.id,
                conbin=check.expression,
            )


@cached_rows_of("pg_constraint")
def information_domain_constraints(ctx: VirtualContext) -> Iterator[Record]:
    """The checks of the domains of information_schema."""
    return (record for domain in INFORMATION_DOMAINS for record in domain_constraints(ctx, domain))


def _key(snapshot: CatalogSnapshot, table: Table, index: Index) -> Record:
    columns = tuple(as_declared(table, part).column_id for part in index.columns)
    return _constraint(
        table.schema_id,
        conrelid=table.id,
        oid=index.constraint_oid,
        conname=index.name,
        contype="x" if index.exclusion else "p" if index.is_primary_key else "u",
        condeferrable=index.deferrable,
        condeferred=index.initially_deferred,
        conindid=index.id,
        conkey=Array(columns),
        connoinherit=not index.parent,
        **_inherited(snapshot, index.parent),
        conexclop=Array(index.exclusion) if index.exclusion else None,
    )


def _inherited(snapshot: CatalogSnapshot, parent: int) -> Record:
    """The columns that mark a partition's key as inherited from an index of its parent."""
    parent_index = snapshot.relation_by_id(parent) if parent else None
    if not isinstance(parent_index, IndexRelation) or not parent_index.index.constraint_oid:
        return {}
    return {"conislocal": False, "coninhcount": 1, "conparentid": parent_index.index.constraint_oid}


def _parent_has_check(snapshot: CatalogSnapshot, table: Table, check: Check) -> bool:
    parent = None if table.bound is None else snapshot.table_by_id(table.bound.parent)
    return parent is not None and any(other.name == check.name for other in parent.checks)


def _check(table: Table, check: Check, inherited: bool) -> Record:
    used = columns_in(table, check.expression)
    descent = Descent(1, local=False) if inherited else OWN
    if table.inheritance is not None:
        descent = table.inheritance.checks.get(check.oid, OWN)
    return _constraint(
        table.schema_id,
        conrelid=table.id,
        oid=check.oid,
        conname=check.name,
        contype="c",
        conislocal=descent.local,
        coninhcount=descent.parents,
        connoinherit=check.no_inherit,
        conenforced=check.enforced,
        convalidated=check.validated,
        conkey=Array(tuple(sorted(used))) if used else None,
        conbin=check.expression,
    )


def _not_nulls(snapshot: CatalogSnapshot, table: Table) -> Iterator[Record]:
    for oid, found in listed_not_nulls(snapshot, table).items():
        yield _constraint(
            table.schema_id,
            conrelid=table.id,
            oid=oid,
            conname=found.name,
            contype="n",
            conislocal=found.local,
            coninhcount=found.parents,
            connoinherit=found.no_inherit,
            convalidated=found.validated,
            conkey=Array((found.column.id,)),
        )


def referenced_index(target: Table, columns: tuple[int, ...]) -> Index | None:
    """The unique index that a foreign key to these columns relies on."""
    return next(iter(unique_indexes(target, columns)), None)


def _foreign_key(snapshot: CatalogSnapshot, table: Table, key: ForeignKey) -> Record:
    target = snapshot.table_by_id(key.target)
    index = None if target is None else referenced_index(target, key.target_columns)
    column_types = {c.id: c.type_oid for c in table.columns}
    target_types = {} if target is None else {c.id: c.type_oid for c in target.columns}
    equal = btree_operators()
    pk_fk_ops, pk_pk_ops, fk_fk_ops = [], [], []
    for column_id, target_id in zip(key.columns, key.target_columns, strict=True):
        a, b = (25 if t == 1043 else t for t in (target_types.get(target_id, 0), column_types[column_id]))
        pk_pk_ops.append(equal.get((a, a, EQUAL), 0))
        pk_fk_ops.append(equal.get((a, b, EQUAL), pk_pk_ops[-1]))
        fk_fk_ops.append(equal.get((b, b, EQUAL), 0))
    return _constraint(
        table.schema_id,
        conrelid=table.id,
        oid=key.oid,
        conname=key.name,
        contype="f",
        condeferrable=key.deferrable,
        condeferred=key.initially_deferred,
        conenforced=key.enforced,
        convalidated=key.validated,
        conindid=0 if index is None else index.id,
        confrelid=key.target,
        confupdtype=key.on_update,
        confdeltype=key.on_delete,
        confmatchtype="f" if key.match_full else "s",
        connoinherit=table.partitioning is None and not key.parent,
        **({"conislocal": False, "coninhcount": 1, "conparentid": key.parent} if key.parent else {}),
        conkey=Array(key.columns),
        confkey=Array(key.target_columns),
        confdelsetcols=Array(key.delete_columns) if key.delete_columns else None,
        conpfeqop=Array(tuple(pk_fk_ops)),
        conppeqop=Array(tuple(pk_pk_ops)),
        conffeqop=Array(tuple(fk_fk_ops)),
    )
