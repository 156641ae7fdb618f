"""Computes the tables that a statement uses, and the lock on each that blocks DDL until its transaction ends.

Views are locked like tables. Tables reachable through foreign keys are locked too, because a write may be checked
against them or cascade to them. A table whose ICU keys are being checked has an additional lock to wait on
(`library_checks`).

Source: PostgreSQL 15, table 13.2 of the manual; src/backend/utils/adt/ri_triggers.c (locks of the checks).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree
from shardforge.sql.bind.inheritance import is_whole, members
from shardforge.sql.bind.partition_maps import Kept, partitions_in_order
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table, View
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.replication.publishing import lineage
from shardforge.sql.catalog.sharing.libraries import check_lock, is_unchecked
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.plan.lost_keys import may_lose_keys
from shardforge.sql.stored.staleness import refuse_stale_rows

_ONLY_CHECK: Final = ("a", "r")
"""NO ACTION and RESTRICT."""


class TableUse(NamedTuple):
    """One table and the mode to lock it in."""

    table: int
    mode: TableLockMode
    name: str


def tables_used(
    parts: Sequence[object], catalog: CatalogSnapshot, needs: Sequence[Need], changed: Mapping[int, Kept]
) -> tuple[TableUse, ...]:
    """Return every table that the statement may access, each with its strongest lock mode, in oid order.

    `parts` are all nodes of the bound statement. `changed` lists the partitions that it writes, unless it may write all
    of them.

    Raises: 55000 for a temporary table that stores stale function results.
    """
    uses: list[tuple[Table | View, TableLockMode]] = []
    opened: list[Table | View] = []
    for part in each(parts):
        if isinstance(part, tree.Scan):
            opened.append(part.table)
            uses.append((part.table, TableLockMode.ACCESS_SHARE))
        elif isinstance(part, tree.LockRows):
            uses += [(table, TableLockMode.ROW_SHARE) for _, table in part.keys]
        elif isinstance(part, (tree.Insert, tree.Update, tree.Delete)):
            opened.append(part.table)
            kept = changed.get(part.table.id)
            uses += _locks_for_write(part.table, catalog, kept, loses_keys=may_lose_keys(part, catalog, kept))
    for need in needs:  # views and partitioned tables have been expanded, and appear only in the privileges
        named = catalog.relation_by_id(need.oid) if need.kind == "r" else None
        if isinstance(named, View) or (isinstance(named, Table) and named.partitioning is not None):
            opened.append(named)
            uses.append((named, TableLockMode.ACCESS_SHARE))
    temporary = {one.id: one for one in opened if one.temporary_session and isinstance(one, Table)}
    for table in temporary.values():
        for member in with_partitions(catalog, table):  # check all: stale partition bounds can cause wrong pruning
            refuse_stale_rows(catalog, member)
    return strongest(uses)


def used_by_partition(partition: Table, catalog: CatalogSnapshot, *, updates: bool) -> tuple[TableUse, ...]:
    """Return the locks that an INSERT needs for one more partition. `updates` means ON CONFLICT DO UPDATE."""
    return strongest(_locks_for_write(partition, catalog, {}, loses_keys=updates))


def strongest(uses: Sequence[tuple[Table | View, TableLockMode]]) -> tuple[TableUse, ...]:
    """Merge the uses of each table into its strongest mode, in oid order."""
    found: dict[int, TableUse] = {}
    for table, mode in uses:
        known = found.get(table.id)
        if known is None or known.mode < mode:
            found[table.id] = TableUse(table.id, mode, table.name)
        if known is None and isinstance(table, Table) and is_unchecked(table):
            found[check_lock(table.id)] = TableUse(check_lock(table.id), TableLockMode.ACCESS_SHARE, table.name)
    return tuple(found[oid] for oid in sorted(found))


def reads_rows(bound: tree.BoundStatement, parts: Sequence[object]) -> bool:
    """Whether it reads at its snapshot: it scans a table, or is a query that calls a stable user function."""
    is_query = isinstance(bound, tree.Query)
    return any(
        isinstance(part, tree.Scan)
        or (is_query and isinstance(part, tree.Call) and part.volatile == "s" and part.proc >= FIRST_USER_OID)
        for part in each(parts)
    )


def _locks_for_write(
    table: Table, catalog: CatalogSnapshot, kept: Kept | None, *, loses_keys: bool
) -> list[tuple[Table | View, TableLockMode]]:
    """Return the tables that a write may modify, plus, in ROW SHARE mode, those that only foreign key checks read.

    If the write also applies to the table's descendants, `table` is a `whole_table`. `kept` holds the partitions that
    remain after pruning. The statement itself writes only to those, but a foreign key action such as CASCADE can write
    to any partition. `loses_keys` means that the statement can remove referenced keys, and so can trigger such actions.
    """
    pending = [member for member, _ in members(catalog, table)] if is_whole(table) else [table]
    written: dict[int, Table] = {}
    while pending:
        changed = pending.pop()
        written[changed.id] = changed
        pending += partitions_in_order(catalog, changed, kept) if changed.partitioning else ()
    checked: list[Table | None] = []
    for source, is_written in _referencing_tables(list(written.values()), catalog) if loses_keys else []:
        if is_written:
            written.setdefault(source.id, source)
        else:
            checked.append(source)
    checked += [catalog.table_by_id(key.target) for one in written.values() for key in one.foreign_keys]
    uses: list[tuple[Table | View, TableLockMode]] = [(one, TableLockMode.ROW_EXCLUSIVE) for one in written.values()]
    uses += [(other, TableLockMode.ROW_SHARE) for other in checked if other is not None]
    return uses


def _referencing_tables(changed: Sequence[Table], catalog: CatalogSnapshot) -> list[tuple[Table, bool]]:
    """Return the tables that may transitively reference removed keys, each with whether an action writes to it.

    A foreign key to a partitioned table also references the rows of its partitions.
    """
    found: list[tuple[Table, bool]] = []
    pending = list(changed)
    followed: set[int] = set()
    while pending:
        for target in lineage(catalog, pending.pop()):
            if target.id in followed:
                break
            followed.add(target.id)
            for source in filter(None, map(catalog.table_by_id, target.referenced_by)):
                keys = [key for key in source.foreign_keys if key.target == target.id]
                is_written = any(key.on_delete not in _ONLY_CHECK or key.on_update not in _ONLY_CHECK for key in keys)
                parts = list(with_partitions(catalog, source))
                found += [(part, is_written) for part in parts]
                if is_written:
                    pending += parts
    return found
