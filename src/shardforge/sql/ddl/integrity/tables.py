"""Runs all checks of one table for `cluster verify --constraints`, at one REPEATABLE READ snapshot."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.integrity.findings import Finding, Subject
from shardforge.sql.ddl.integrity.foreign_keys import check_foreign_key, own_keys
from shardforge.sql.ddl.integrity.indexes import check_index
from shardforge.sql.ddl.integrity.keys import check_exclusion, check_primary, check_unique
from shardforge.sql.ddl.integrity.rows import check_rows
from shardforge.sql.stored.staleness import is_stale


def tables_involved(catalog: CatalogSnapshot, oid: int) -> list[Table]:
    """A table followed by the other tables that its check reads. Empty if the table has been dropped."""
    found: dict[int, Table] = {}
    table = ancestor = catalog.table_by_id(oid)
    while ancestor is not None:
        found[ancestor.id] = ancestor
        ancestor = None if ancestor.bound is None else catalog.table_by_id(ancestor.bound.parent)
    for key in () if table is None else own_keys(catalog, table):
        for side in filter(None, (table, catalog.table_by_id(key.target))):
            found.update({part.id: part for part in with_partitions(catalog, side)})
    return list(found.values())


async def check_table(ddl: Ddl, table: Table) -> list[Finding]:
    """Check a table's constraints and indexes. Their functions run as its owner, as they do in REINDEX."""
    findings: list[Finding] = []
    for key in own_keys(ddl.catalog, table):
        with Subject(ddl, findings, table, "foreign key", key.name).checking():
            await check_foreign_key(ddl, findings, table, key)
    if table.partitioning is not None:  # rows and all other constraints are checked in its partitions
        return findings
    with Subject(ddl, findings, table, "table", table.name).checking():
        await check_rows(ddl, findings, table)
    for index in table.indexes:
        for kind, check in _checks_of(index):
            subject = Subject(ddl, findings, table, kind, index.name or table.name)
            if index.state != "public":
                subject.note("skipped", "it is being built or dropped, or its build failed")
            elif not index.is_usable:
                subject.note("unchecked", "this node lacks the ICU library that produced its keys (0A000)")
            elif is_stale(ddl.catalog, table, index):
                subject.note(
                    "unchecked", "it is stale, because a function's results have changed, and awaits its rebuild"
                )
            else:
                with subject.checking(), ddl.ctx.as_owner(table):
                    await check(subject, index)
    return findings


def _checks_of(index: Index) -> Iterator[tuple[str, Callable[[Subject, Index], Awaitable[None]]]]:
    if index.primary:
        yield "primary key" if index.is_primary_key else "table", check_primary
    elif index.exclusion:
        yield "exclusion", check_exclusion
    elif index.admits_once:
        yield "primary key" if index.is_primary_key else "unique key", check_unique
    if not index.primary and not index.in_memory:
        yield "index", check_index
