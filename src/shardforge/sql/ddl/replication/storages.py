"""Records how DDL replaces the storage of published tables, so that logical decoding can follow it.

A storage is the set of keys that holds a table's rows; TRUNCATE, a rewrite or a bulk load replaces it. The logical
decoder reads the storages that were published before a transaction, and sees only the catalogs before and after it. If
a transaction inserts rows, truncates the table and inserts more, the decoder needs more than that. The intermediate
storages and definitions are therefore described by entries in the replication journal (`catalog.replication.journal`),
which commit with the transaction.

`note_storages` runs after each DDL statement and writes the entries for that statement. `finish_journal` runs just
before the commit. It adds the catalog changes that those entries refer to, and rejects a transaction that cannot be
decoded correctly.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shardforge.errors import serialization_failure
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Schema, Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.replication.journal import Cause, Definition, Renamed, Replaced
from shardforge.sql.catalog.replication.publishing import Coverage, publications, sent_columns, with_partitions
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.replication.publication_history import (
    Departure,
    History,
    Publications,
    Retirement,
    check_history,
    history_until,
)
from shardforge.sql.execute.dml.journal import note_change, write_entries
from shardforge.versions import ClusterVersion, too_early

_SINCE = ClusterVersion.V0_7


def note_storages(ddl: Ddl, initial_catalog: CatalogSnapshot, *, loaded: bool = False) -> None:
    """Record the storages that a statement replaced, dropped, published or unpublished. `loaded` marks a bulk load."""
    history = history_until(ddl.transaction, initial_catalog)
    _note_names(ddl, initial_catalog, history)
    replaced, regrouped = dict(_replaced(ddl, loaded=loaded)), _membership_candidates(ddl, initial_catalog)
    if not (replaced or regrouped):
        return
    transaction, committed = ddl.transaction, ddl.store.current(ddl.catalog.database.name)
    first, before, now = map(Publications, (committed, initial_catalog, ddl.catalog))
    transaction.withdrawn |= {oid for oid in each(sorted(regrouped)) if before.of(oid) - now.of(oid)}
    for oid, cause in replaced.items() if first.coverages or before.coverages or history.events else ():
        if route := before.route(oid):
            history.add(ddl.catalog, oid, Retirement(route, cause))
    kept = [oid for oid in regrouped if oid not in replaced and committed.table_by_id(oid)]
    joined = {oid for oid in each(kept) if now.of(oid) - before.of(oid)}
    departed = [oid for oid in each(kept) if before.of(oid) - now.of(oid) and oid not in transaction.changed_published]
    rewritten = {oid for oid, cause in replaced.items() if cause is Cause.REWRITE}
    transaction.journaled |= {storage_number(ddl.existing_table(oid)) for oid in rewritten | joined}
    for oid in replaced if loaded else ():
        note_change(transaction, oid)
    to_journal = {oid: cause for oid, cause in replaced.items() if first.of(oid) or before.of(oid) or now.of(oid)}
    if ddl.store.coordinator.cluster_version < _SINCE:
        to_journal, departed = {}, []
    transaction.rewritten_unnoted |= rewritten - to_journal.keys()
    _write(ddl, to_journal, initial_catalog)
    is_dropped = any(one.id in ddl.former for one in publications(initial_catalog))
    cause = Cause.UNPUBLISH if is_dropped else Cause.MOVE
    _write(ddl, dict.fromkeys(departed, cause), ddl.catalog)
    for oid in each(departed):
        history.add(ddl.catalog, oid, Departure(before.of(oid) - now.of(oid), cause))


def _note_names(ddl: Ddl, initial_catalog: CatalogSnapshot, history: History) -> None:
    """Record the former table and column names of tables whose rows the transaction has changed."""
    changed, catalog = ddl.transaction.changed_published, ddl.catalog
    if not changed or ddl.store.coordinator.cluster_version < _SINCE:
        return
    committed = ddl.store.current(catalog.database.name)
    schemas = [oid for oid, old in ddl.former.items() if isinstance(old, Schema)]
    oids = {*ddl.former, *(one.id for schema in schemas for one in initial_catalog.relations_of_schema(schema))}
    for oid in each(sorted(oids)):
        old, new = initial_catalog.table_by_id(oid), catalog.table_by_id(oid)
        if old is None or new is None or changed.isdisjoint(with_partitions(initial_catalog, [oid])):
            continue
        name, columns = initial_catalog.qualified_name(old), _renamed_columns(committed.table_by_id(oid), old, new)
        if columns or name != catalog.qualified_name(new):
            write_entries(ddl.transaction, catalog.database.id, [Renamed(oid, *name, columns)])
        history.add_definition(catalog, new, columns)


def _renamed_columns(committed: Table | None, old: Table, new: Table) -> dict[int, str]:
    """The former names of renamed columns. Those that this transaction added are omitted: no subscriber has them."""
    known = set() if committed is None else {column.id for column in sent_columns(committed)}
    names = {column.id: column.name for column in sent_columns(new)}
    return {
        one.id: one.name for one in sent_columns(old) if one.id in known and names.get(one.id, one.name) != one.name
    }


def _write(ddl: Ddl, tables: dict[int, Cause], catalog: CatalogSnapshot) -> None:
    if tables:
        transaction, count = ddl.transaction, sum(map(_is_numbered, catalog.changes))
        transaction.definitions_needed = max(transaction.definitions_needed, count)
        write_entries(transaction, catalog.database.id, [Replaced(tables, count, ddl.restarts_identity)])


def _replaced(ddl: Ddl, *, loaded: bool) -> Iterator[tuple[int, Cause]]:
    for oid, old in ddl.former.items():
        if not isinstance(old, Table) or old.temporary_session:
            continue
        new = ddl.catalog.table_by_id(oid)
        if new is None:
            yield oid, Cause.DROP
        elif new.truncated_epoch > old.epoch:
            yield oid, Cause.TRUNCATE
        elif storage_number(new) != storage_number(old):
            yield oid, Cause.LOAD if loaded else Cause.REWRITE


def _membership_candidates(ddl: Ddl, initial_catalog: CatalogSnapshot) -> set[int]:
    """Return the tables that the statement may have added to a publication or removed from one."""
    catalog, found = ddl.catalog, set[int]()
    existing = [*publications(initial_catalog), *publications(catalog)]
    for oid, old in ddl.former.items() if existing else ():
        if changed := [one for one in existing if one.id == oid]:
            found.update(*(Coverage(one).candidates(catalog) for one in changed))
        elif isinstance(old, Table) and (new := catalog.table_by_id(oid)) and _grouping(new) != _grouping(old):
            found |= with_partitions(catalog, [oid])
    return found


def _grouping(table: Table) -> tuple[object, ...]:
    return table.bound, table.schema_id, table.unlogged


def _is_numbered(change: Change) -> bool:
    """Whether a catalog change counts in the numbering of `Definition` entries.

    Changes to extensions do not. A transaction keeps only an extension's last change, so counting them would renumber
    the changes in between.
    """
    return change.kind != "extension"


async def finish_journal(ddl: Ddl) -> None:
    """Complete the journal entries of a transaction with DDL, just before it commits.

    Raises: 55000 or 40001 if it rewrote a published table without a journal entry, so that changes could be lost; 0A000
    if the decoder would misreport its changes (`publication_history`).
    """
    transaction, catalog = ddl.transaction, ddl.catalog
    if transaction.definitions_needed:
        write_entries(transaction, catalog.database.id, list(_definitions(ddl)))
    committed = ddl.store.current(catalog.database.name)
    if not publications(catalog):  # the transaction may have dropped the last publication
        check_history(transaction, committed, catalog)
        return
    before, now = Publications(committed), Publications(catalog)
    for oid in dict.fromkeys(change.id for change in catalog.changes):
        old, table = committed.table_by_id(oid), catalog.table_by_id(oid)
        if old is None or table is None or old.storage_id == table.storage_id:
            continue
        if oid in transaction.rewritten_unnoted and before.of(oid):
            if ddl.store.coordinator.cluster_version >= _SINCE:
                raise serialization_failure(f'Table "{table.name}" was published during its rewrite.', cause="DDL")
            if oid in transaction.changed_published:
                raise too_early(f'a transaction that rewrites published table "{table.name}" and changes rows', _SINCE)
        if now.of(oid) and storage_number(table) not in transaction.journaled:
            with ddl.permitted():
                await ddl.put(replace(table, written_epoch=table.epoch))
    check_history(transaction, committed, catalog)


def _definitions(ddl: Ddl) -> Iterator[Definition]:
    version, count = ddl.store.coordinator.cluster_version, 0
    for change in each(ddl.catalog.changes):
        count += _is_numbered(change)
        if count > ddl.transaction.definitions_needed:
            return
        kind, database, oid, descriptor = change
        if kind not in ("role", "subscription"):  # may hold passwords, and decoding needs neither
            row = None if descriptor is None else codec.encode_row(database, descriptor, version)
            yield Definition(count, kind, database, oid, row)
