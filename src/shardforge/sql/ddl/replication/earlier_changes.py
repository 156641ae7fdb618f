"""Refuses what would make a decoder misreport the changes that a transaction has made to a published table.

Versions do not tell which statement wrote them. So a decoder sends all changes of a storage by the same rules, and
would lose earlier ones, or reveal those that were made while the publication excluded them.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from shardforge.errors import unsupported
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.replication.publishing import Published, publications, published
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl
from shardforge.txn.coordinator import Transaction

_HINT: Final = "Alter the publication first, or in a transaction of its own."


def check_same_rules(ddl: Ddl, old: Published, new: Published) -> None:
    """Raises: 0A000 if a statement has altered which of a changed table's rows are sent, or as which table's."""
    if old.shown.id in ddl.former:  # RENAME COLUMN rewrites a filter
        return
    before, now = old.publication, new.publication
    conditions = {one.listed.condition if one.listed else None for one in (old, new)}
    actions = (set(before.actions) ^ set(now.actions)) - {"truncate"}
    if len(conditions) > 1 or actions or (before.via_root != now.via_root and old.shown.id != new.shown.id):
        what = f'altering what "{now.name}" publishes of table "{old.shown.name}", which this transaction has changed,'
        raise unsupported(what, hint=_HINT)


def note_withdrawal(ddl: Ddl, committed: CatalogSnapshot, oid: int, old: Published) -> None:
    """Remember it if ALTER PUBLICATION has dropped a changed table. Raises: 0A000 if no decoder follows its storage."""
    publication = old.publication
    if publication.id not in ddl.former or not _is_withdrawn(ddl.catalog, oid, publication.id):
        return
    table, first = ddl.existing_table(oid), committed.table_by_id(oid)
    if first is not None and storage_number(first) != storage_number(table):
        what = f'unpublishing table "{table.name}", which this transaction has changed and also truncated or rewritten,'
        raise unsupported(what, hint=_HINT)
    ddl.transaction.withdrawn |= {(oid, publication.id)}


def check_not_withdrawn(transaction: Transaction, catalog: CatalogSnapshot, written: Collection[int]) -> None:
    """Raises: 0A000 if a statement is to change a table that the transaction has changed and then unpublished."""
    for oid, publication in transaction.withdrawn:
        table = catalog.table_by_id(oid)
        if table is not None and oid in written and _is_withdrawn(catalog, oid, publication):
            what = f'changing table "{table.name}", which this transaction has changed and then unpublished,'
            raise unsupported(what, hint=_HINT)


def _is_withdrawn(catalog: CatalogSnapshot, oid: int, publication: int) -> bool:
    table = catalog.table_by_id(oid)
    found = next((one for one in publications(catalog) if one.id == publication), None)
    return table is not None and found is not None and published(catalog, found, table) is None
