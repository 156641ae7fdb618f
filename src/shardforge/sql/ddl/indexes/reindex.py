"""Implements REINDEX, which writes an index's entries under a new index number and removes the old ones.

Writes always maintain a table's indexes, so REINDEX is needed only for an index that CREATE INDEX CONCURRENTLY left
invalid, one suspected of corruption, or one whose keys were produced by a different ICU library. The primary index
holds the rows themselves, so it is rewritten only if its key encoding would change. Partition bounds are stored as
encoded keys too, and are re-encoded under the same condition.

With CONCURRENTLY, a second index (the twin) is built alongside the old one. The two then swap their index numbers, and
with them their entries. Finally the twin, which now holds the old entries, is dropped.

Source: PostgreSQL 15, src/backend/commands/indexcmds.c (ExecReindex).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError, TransactionError
from shardforge.ids import TableId
from shardforge.sql.bind.partitions import partitions_of, with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.roles import MAINTAIN_ALL
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import build_index, entries_of
from shardforge.sql.ddl.backfill.rewrite import rewrite_columns
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.indexes.bounds import has_older_bounds, renew_bounds
from shardforge.sql.ddl.indexes.concurrently import IndexId, locked
from shardforge.sql.ddl.names import find_existing, is_on, schema_of
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.table_builder import replace_index, with_index
from shardforge.sql.ddl.tables.text_orders import renewed
from shardforge.sql.ddl.tablespaces import check_tablespace
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.stored.chosen_names import object_names
from shardforge.sql.stored.staleness import has_stale_key

_ONE_RELATION: Final = ("REINDEX_OBJECT_INDEX", "REINDEX_OBJECT_TABLE")
_OPTIONS: Final = {"concurrently", "tablespace"} | ignored_options("CLUSTER, REINDEX")


class Plan(NamedTuple):
    """The indexes that one REINDEX statement rebuilds, and its options."""

    rebuilds: list[IndexId]
    apart: str
    """If each index needs its own transaction, the command name to use in error messages. Otherwise empty."""
    concurrently: bool
    verbose: bool


def plan(ddl: Ddl, node: Node) -> Plan:
    """Determine which indexes a REINDEX statement rebuilds. Raises: 42P01, 42809, 42501, 0A000."""
    options = _options(node)
    concurrently = "concurrently" in options
    kind = node["kind"]
    command = f"REINDEX {kind.removeprefix('REINDEX_OBJECT_')}"
    if concurrently and kind == "REINDEX_OBJECT_SYSTEM":
        raise _system_catalog_error()
    if kind in _ONE_RELATION:
        found = find_existing(ddl, node["relation"])
        if kind == "REINDEX_OBJECT_INDEX":
            if not isinstance(found, IndexRelation):
                raise QueryError(f'"{found.name}" is not an index', "42809")
            rebuilds = list(_leaf_indexes(ddl, found.table, found.index, concurrently=concurrently))
            partitioned = found.table.partitioning is not None
        else:
            if not isinstance(found, (Table, VirtualTable)):
                raise QueryError(f'"{found.name}" is not a table or materialized view', "42809")
            if concurrently and isinstance(found, VirtualTable):
                raise _system_catalog_error()
            tables = list(with_partitions(ddl.catalog, found)) if isinstance(found, Table) else []
            rebuilds = list(_indexes_to_rebuild(ddl, tables, concurrently=concurrently))
            partitioned = len(tables) > 1
        multi_txn_command = "REINDEX CONCURRENTLY" if concurrently else command if partitioned else ""
    else:
        multi_txn_command = "REINDEX CONCURRENTLY" if concurrently else command
        tables = [] if kind == "REINDEX_OBJECT_SYSTEM" else list(_owned_tables(ddl, node))
        rebuilds = list(_indexes_to_rebuild(ddl, tables, concurrently=concurrently))
    return Plan(rebuilds, multi_txn_command, concurrently, "verbose" in options)


def _system_catalog_error() -> QueryError:
    return QueryError("cannot reindex system catalogs concurrently", "0A000")


def _options(node: Node) -> set[str]:
    found = set()
    for item in node.get("params", []):
        option = item["DefElem"]
        name, value = option["defname"], option.get("arg", {})
        if name not in _OPTIONS:
            raise QueryError(f'unrecognized REINDEX option "{name}"', "42601")
        text = value.get("String", {}).get("sval", "true")
        if name == "tablespace":
            check_tablespace(text)
        elif is_on(option):
            found.add(name)
    return found


def _owned_tables(ddl: Ddl, node: Node) -> Iterator[Table]:
    """The tables of a schema or of the database that the user may reindex."""
    database, access = ddl.catalog.database, ddl.ctx.access
    if node["kind"] == "REINDEX_OBJECT_SCHEMA":
        schema = ddl.catalog.schema_for_lookup(node["name"], ddl.search_path)
        if access is not None and MAINTAIN_ALL not in access.roles:
            access.require_owner(schema)
    else:
        schema = None
        if node.get("name", database.name) != database.name:
            raise QueryError("can only reindex the currently open database", "0A000")
        if access is not None and MAINTAIN_ALL not in access.roles:
            access.require_owner(database)
    for table in ddl.catalog.tables() if schema is None else ddl.catalog.relations_of_schema(schema.id):
        if isinstance(table, Table) and (access is None or access.maintains(table) or access.owns(database)):
            yield table


def _indexes_to_rebuild(ddl: Ddl, tables: Iterable[Table], *, concurrently: bool) -> Iterator[IndexId]:
    for table in tables:
        # Partition bounds have no index of their own, so the primary index represents them in the plan.
        if not concurrently and (has_older_bounds(table) or has_stale_key(ddl.catalog, table)):
            yield IndexId(table.id, table.indexes[0].id)
        for index in table.indexes if table.partitioning is None else ():
            # Skip invalid indexes: a failed attempt leaves an invalid twin per index, so their number would keep
            # doubling.
            if concurrently and index.state != "public":
                name = f"{schema_of(ddl, table).name}.{index.name}"
                ddl.ctx.notice("WARNING", "0A000", f'cannot reindex invalid index "{name}" concurrently, skipping')
            elif _needs_rebuild(ddl, table, index, concurrently=concurrently):
                yield IndexId(table.id, index.id)


def _leaf_indexes(ddl: Ddl, table: Table, index: Index, *, concurrently: bool) -> Iterator[IndexId]:
    """Yield an index or, for a partitioned table, the corresponding indexes of its partitions."""
    if table.partitioning is None:
        if _needs_rebuild(ddl, table, index, concurrently=concurrently):
            yield IndexId(table.id, index.id)
        return
    for part in partitions_of(ddl.catalog, table):
        for child_index in part.indexes:
            if child_index.parent == index.id:
                yield from _leaf_indexes(ddl, part, child_index, concurrently=concurrently)


async def reindex(ddl: Ddl, node: Node) -> str:
    """Execute a REINDEX in the current transaction.

    Raises: 25001 for the forms that need several transactions, which `session.commands.concurrently` runs.
    """
    found = plan(ddl, node)
    if found.apart:
        raise TransactionError(f"{found.apart} cannot run inside a transaction block", "25001")
    for one in found.rebuilds:
        await rebuild(ddl, one, verbose=found.verbose)
    return "REINDEX"


def _needs_rebuild(ddl: Ddl, table: Table, index: Index, *, concurrently: bool) -> bool:
    """Whether to rebuild an index. A primary index is rebuilt only for a new order or encoding, never concurrently."""
    if not index.primary:
        return True
    new = renewed(ddl, table, index)
    return not concurrently and (new.recorded_orders, new.has_older_keys) != (
        index.recorded_orders,
        index.has_older_keys,
    )


async def rebuild(ddl: Ddl, index_id: IndexId, *, verbose: bool = False) -> None:
    """Rebuild an index under an ACCESS EXCLUSIVE lock. Raises: 23505."""
    found = await locked(ddl, index_id, TableLockMode.ACCESS_EXCLUSIVE)
    if found is None:
        return
    table, old = found
    await refuse_in_use(ddl, table, "REINDEX TABLE")
    with ddl.permitted():  # the owner of the database or schema may also reindex
        if table.partitioning is not None:
            await renew_bounds(ddl, table)
            return
        if old.primary:
            indexes = tuple(renewed(ddl, table, index) for index in table.indexes)
            await rewrite_columns(ddl, table, replace(table, indexes=indexes), {})
        else:
            new = replace(renewed(ddl, table, old), number=TableId(await ddl.new_oid()), state="public")
            entries = entries_of(table, old)
            await ddl.mark_dropped(entries.table, entries.indexes)
            await build_index(ddl, replace_index(table, new), new)
    _tell(ddl, old, verbose=verbose)


async def declare_twin(ddl: Ddl, index_id: IndexId, *, in_background: bool = False) -> IndexId | None:
    """Add the twin of an index in the delete_only state. Returns None if the index was dropped."""
    found = await locked(ddl, index_id)
    if found is None:
        return None
    table, old = found
    oid = TableId(await ddl.new_oid())
    twin = replace(
        renewed(ddl, table, old),
        id=oid,
        number=oid,
        name=_twin_name(ddl, table, old, "ccnew"),
        state="delete_only",
        constraint=False,
        declared_primary=False,
        parent=0,
        comment=None,
        replica_identity=False,
        clustered=False,
        is_twin=in_background,
    )
    with ddl.permitted():
        await ddl.put(replace(with_index(table, twin), version=table.version + 1))
    return IndexId(table.id, oid)


async def exchange(ddl: Ddl, index_id: IndexId, twin_id: IndexId, *, verbose: bool = False) -> None:
    """Swap the entries of an index and its twin.

    The twin gets the old entries and stays write_only, because running queries may still read them.
    """
    found, built = await locked(ddl, index_id), await locked(ddl, twin_id)
    if found is None or built is None or built[1].state != "public":
        return
    (table, old), (_, twin) = found, built
    new = replace(_with_entries_of(old, twin), state="public")
    state = "write_only" if old.state == "public" else old.state
    name = _twin_name(ddl, table, old, "ccold")
    retired = replace(_with_entries_of(twin, old), state=state, name=name)
    with ddl.permitted():
        await ddl.put(replace(replace_index(replace_index(table, new), retired), version=table.version + 1))
    _tell(ddl, old, verbose=verbose)


def _with_entries_of(index: Index, other: Index) -> Index:
    return replace(
        index,
        number=other.number,
        columns=other.columns,
        computed_by=other.computed_by,
        scattered=other.scattered,
        semantics=other.semantics,
    )


def _twin_name(ddl: Ddl, table: Table, index: Index, suffix: str) -> str:
    return ddl.free_name(schema_of(ddl, table), object_names(index.name, None, suffix))


def _tell(ddl: Ddl, index: Index, *, verbose: bool) -> None:
    if verbose:
        ddl.ctx.notice("INFO", "00000", f'index "{index.name}" was reindexed')
