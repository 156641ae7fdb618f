"""Handles statements whose snapshot is older than the catalog, which is always the latest.

CREATE INDEX does not block readers. A reader whose snapshot predates the commit of the index's entries cannot see them,
so its statements are planned without that index. The same applies to a transaction's own build of a large index, which
commits in batches (`ddl.backfill.writer`) that its snapshot may not see.

If a table was rewritten or truncated after the snapshot, its new keys are not visible and its old keys are being
removed. PostgreSQL shows such a table as empty. Here the statement fails with 40001.

Source: PostgreSQL 15, pg_index.indcheckxmin; the manual, chapter 13.6 (Caveats).
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from shardforge.errors import serialization_failure
from shardforge.ids import Timestamp
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.replication.publishing import lineage
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.sql.session.state import SessionState
from shardforge.txn.coordinator import Isolation


def adapted(session: SessionState, prepared: Prepared, snapshot: Timestamp) -> Prepared:
    """Replan the statement without indexes newer than the snapshot. Raises: 40001 if a table's storage is newer."""
    _check_detached(session, prepared.locks, snapshot)
    older_catalog = without_newer_indexes(session, prepared.locks, snapshot)
    if older_catalog is None:
        return prepared
    again = session.runner.prepare_parsed(prepared.parsed(), prepared.declared_types, older_catalog, prepared.variables)
    return session.runner.for_values(again, prepared.chosen_for, older_catalog)


def _check_detached(session: SessionState, uses: Sequence[TableUse], snapshot: Timestamp) -> None:
    """Raise 40001 if DETACH CONCURRENTLY has removed a partition that the transaction has used."""
    if session.transaction().isolation is Isolation.READ_COMMITTED:
        return
    catalog, held = session.catalog, session.lock_owner.held
    for oid, (parent, timestamp) in list(session.instance.catalog.detached.items()):
        former = catalog.table_by_id(oid) if timestamp > snapshot else None
        if former is None or not any(part.id in held for part in with_partitions(catalog, former)):
            continue
        ancestors = {table.id for table in lineage(catalog, catalog.table_by_id(parent))}
        if any(use.table in ancestors for use in uses):
            detail = f'Partition "{former.name}" was detached after the transaction\'s snapshot.'
            raise serialization_failure(detail, cause="DDL")


def without_newer_indexes(
    session: SessionState, uses: Sequence[TableUse], snapshot: Timestamp
) -> CatalogSnapshot | None:
    """Return the catalog for reading these tables at the snapshot, or None for the current one. Raises: 40001."""
    catalog, unseen = session.catalog, session.instance.catalog.unseen

    def is_newer(table: Table, number: int, oid: int) -> bool:
        return max(table.readable_from.get(number, 0), unseen.get(oid, 0)) > snapshot

    def seen(table: Table, index: Index) -> Index:
        newer = index.state == "public" and not index.primary and is_newer(table, index.number, index.id)
        return replace(index, state="newer") if newer else index

    changes = []
    for use in uses:
        table = catalog.table_by_id(use.table)
        if table is None:
            continue
        if is_newer(table, storage_number(table), storage_number(table)):
            raise serialization_failure(
                f'Rows of table "{table.name}" were moved or removed after the transaction\'s snapshot.',
                cause="DDL",
            )
        indexes = tuple([seen(table, index) for index in table.indexes])
        if indexes != table.indexes:
            changed = replace(table, indexes=indexes)
            changes.append(Change("relation", catalog.database.id, table.id, changed))
    return catalog.with_changes(changes) if changes else None
