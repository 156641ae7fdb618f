"""Copies the objects and rows of a template database for CREATE DATABASE ... TEMPLATE.

The template's tables are locked against writers during the copy, so that the copy is consistent. The copied objects get
new oids and their rows are rewritten to match, because table oids are unique across all databases.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.errors import unsupported
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database, Sequence, Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.stored_rows import write_changes
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap, lasting, renumber
from shardforge.sql.stored.reg_values import RegColumns


def objects_of(catalog: CatalogSnapshot) -> Iterator[Descriptor]:
    """Yield all user-created objects of a database."""
    yield from (schema for schema in catalog.schemas() if schema.database_id)
    yield from catalog.extensions
    yield from catalog.types()
    yield from catalog.objects
    yield from catalog.routines.descriptors()
    yield from catalog.relations()


async def copy_database(ddl: Ddl, template: Database, database: Database) -> None:
    """Copy the template's objects and rows into the new database."""
    catalog = await _lock_template(ddl, template)
    found = lasting(list(objects_of(catalog)))
    oids = {0: 0, template.id: database.id}
    for one in found:
        await renumber(ddl.store, one, oids)
    columns = RegColumns()
    columns.add(found, found)
    if obstacle := next(columns.obstacles(), ""):
        raise unsupported(f"copying the values of regclass or another reg type in {obstacle}")
    numbers, regs = OidMap(oids), columns.map_by(oids)
    changes = []
    for one in found:
        new = numbers.descriptor(one)
        changes.append(Change(KIND_OF[type(new)], database.id, new.id, new))
        if isinstance(one, Table) and isinstance(new, Table):
            await _copy_rows(ddl, one, new, Keys([(one, new)], numbers, regs=regs))
        elif isinstance(one, Sequence) and isinstance(new, Sequence):
            position = await ddl.store.sequences.position(one)
            ddl.transaction.put(codec.sequence_key(new.storage_id), codec.encode(position), blind=True)
    await write_changes(ddl.transaction, changes)
    ddl.ctx.catalog = ddl.catalog.with_changes(changes)


async def _lock_template(ddl: Ddl, template: Database) -> CatalogSnapshot:
    """Lock all tables of the template against writers and other DDL, and return its catalog."""
    locked: set[int] = set()
    while True:
        catalog = ddl.store.current(template.name)
        todo = [table for table in catalog.tables() if table.id not in locked and not table.temporary_session]
        if not todo:
            return catalog
        for table in sorted(todo, key=lambda table: table.id):
            await ddl.store.locks.acquire(
                ddl.ctx.lock_owner,
                table.id,
                TableLockMode.SHARE,
                timeout_ms=ddl.transaction.lock_timeout_ms,
                name=table.name,
            )
            locked.add(table.id)


async def _copy_rows(ddl: Ddl, old: Table, new: Table, keys: Keys) -> None:
    """Copy a table's rows and index entries in their stored form."""
    writer = BulkWriter(ddl, codec.Dropped(new))
    ddl.transaction.begin_statement()
    for start, end in keys.spans:
        async for chunk in ddl.transaction.scan(start, end):
            for key, value in keys(chunk):
                if writer.add(key, value, unique=False):
                    await writer.flush()
    await writer.finish()
    if any(column.hidden for column in old.columns):
        await ddl.store.row_numbers.continue_rowids(storage_number(new), storage_number(old))
