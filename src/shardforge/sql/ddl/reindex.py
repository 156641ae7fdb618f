"""REINDEX: the entries of an index are written anew under another number, and the old ones are removed.

Every write keeps a table's indexes up. So this is for an index that CREATE INDEX CONCURRENTLY left not valid, or one
that is suspected to be wrong. The rows themselves are the primary key's index; they have nothing to be made from.
With CONCURRENTLY a second index is built beside the old one, which then takes its entries over.
Source: PostgreSQL 15, src/backend/commands/indexcmds.c (ExecReindex).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError, TransactionError
from shardforge.ids import TableId
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Index, IndexColumn, Table
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.snapshot import IndexRelation
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill import build_index, entries_of
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find, is_on, missing, schema_of
from shardforge.sql.functions.collators import LOOSE, index_keys

_WORDS: Final = {
    "REINDEX_OBJECT_INDEX": "REINDEX INDEX",
    "REINDEX_OBJECT_TABLE": "REINDEX TABLE",
    "REINDEX_OBJECT_SCHEMA": "REINDEX SCHEMA",
    "REINDEX_OBJECT_SYSTEM": "REINDEX SYSTEM",
    "REINDEX_OBJECT_DATABASE": "REINDEX DATABASE",
}
_ONE_RELATION: Final = ("REINDEX_OBJECT_INDEX", "REINDEX_OBJECT_TABLE")
_OPTIONS: Final = ("concurrently", "verbose", "tablespace")


class Rebuild(NamedTuple):
    """One index to be written anew."""

    table_id: TableId
    index_id: TableId


class Plan(NamedTuple):
    """What a REINDEX has to do."""

    rebuilds: list[Rebuild]
    apart: str
    """Why each index needs a transaction of its own: the statement that says so; empty: it does not."""
    concurrently: bool
    verbose: bool


def plan(ddl: Ddl, node: Node) -> Plan:
    """Which indexes a statement means. Raises: 42P01, 42809, 42501, 0A000."""
    options = _options(node)
    concurrently = "concurrently" in options
    kind = node["kind"]
    if kind in _ONE_RELATION:
        found = find(ddl, node["relation"])
        if found is None:
            raise missing(ddl, node["relation"])
        if kind == "REINDEX_OBJECT_INDEX":
            if not isinstance(found, IndexRelation):
                raise QueryError(f'"{found.name}" is not an index', "42809")
            rebuilds = list(_with_parts(ddl, found.table, found.index))
            partitioned = found.table.partitioning is not None
        else:
            if not isinstance(found, (Table, VirtualTable)):
                raise QueryError(f'"{found.name}" is not a table or materialized view', "42809")
            tables = [found, *partitions_of(ddl.catalog, found)] if isinstance(found, Table) else []
            rebuilds = list(_of_tables(tables))
            partitioned = len(tables) > 1
        apart = "REINDEX CONCURRENTLY" if concurrently else _WORDS[kind] if partitioned else ""
    else:
        apart = "REINDEX CONCURRENTLY" if concurrently else _WORDS[kind]
        rebuilds = [] if kind == "REINDEX_OBJECT_SYSTEM" else list(_of_tables(_owned_tables(ddl, node)))
    return Plan(rebuilds, apart, concurrently, "verbose" in options)


def _options(node: Node) -> set[str]:
    found = set()
    for item in node.get("params", []):
        option = item["DefElem"]
        name, value = option["defname"], option.get("arg", {})
        if name not in _OPTIONS:
            raise QueryError(f'unrecognized REINDEX option "{name}"', "42601")
        text = value.get("String", {}).get("sval", "true")
        if name == "tablespace" and text != "pg_default":
            raise QueryError(f'tablespace "{text}" does not exist', "42704")
        if is_on(option):
            found.add(name)
    return found


def _owned_tables(ddl: Ddl, node: Node) -> Iterator[Table]:
    """Those of a schema or of the database that the user may treat so."""
    database, access = ddl.catalog.database, ddl.ctx.access
    if node["kind"] == "REINDEX_OBJECT_SCHEMA":
        schema = ddl.catalog.schema_for_lookup(node["name"], ddl.search_path)
        if access is not None:
            access.require_owner(schema)
    else:
        schema = None
        if node.get("name", database.name) != database.name:
            raise QueryError("can only reindex the currently open database", "0A000")
        if access is not None:
            access.require_owner(database)
    for table in [relation for relation in ddl.catalog.relations() if isinstance(relation, Table)]:
        inside = schema is None or table.schema_id == schema.id
        if inside and (access is None or access.owns(table) or access.owns(database)):
            yield table


def _of_tables(tables: Iterable[Table]) -> Iterator[Rebuild]:
    for table in tables:
        if table.partitioning is None:
            yield from (Rebuild(table.id, index.id) for index in table.indexes[1:])


def _with_parts(ddl: Ddl, table: Table, index: Index) -> Iterator[Rebuild]:
    """An index, or those of the partitions that are its parts."""
    if table.partitioning is None:
        if not index.primary:
            yield Rebuild(table.id, index.id)
        return
    for part in partitions_of(ddl.catalog, table):
        for below in part.indexes:
            if below.parent == index.id:
                yield from _with_parts(ddl, part, below)


async def reindex(ddl: Ddl, node: Node) -> str:
    """A REINDEX that fits the transaction it stands in; others are `session.concurrently`'s. Raises: 25001."""
    found = plan(ddl, node)
    if found.apart:
        raise TransactionError(f"{found.apart} cannot run inside a transaction block", "25001")
    for one in found.rebuilds:
        await rebuild(ddl, one, verbose=found.verbose)
    return "REINDEX"


def _renewed(index: Index) -> tuple[IndexColumn, ...]:
    """The columns of an index, with sort keys by the rules that this system has now."""
    return tuple(
        replace(part, sort_keys=index_keys(part.sort_keys[part.sort_keys.index(LOOSE) :])) if part.sort_keys else part
        for part in index.columns
    )


async def rebuild(ddl: Ddl, one: Rebuild, *, verbose: bool = False) -> None:
    """Write the index anew, while nobody reads or writes the table. Raises: 23505."""
    table, old = await _locked(ddl, one, TableLockMode.ACCESS_EXCLUSIVE)
    if old is None:
        return
    new = replace(old, number=TableId(await ddl.new_oid()), state="public", columns=_renewed(old))
    await _forget(ddl, table, old)
    await build_index(ddl, _with(table, new), new)
    _tell(ddl, old, verbose=verbose)


async def declare_twin(ddl: Ddl, one: Rebuild) -> TableId | None:
    """Add an index like the old one, which writers keep up from this transaction's end on; None if that is gone."""
    table, old = await _locked(ddl, one, TableLockMode.SHARE_ROW_EXCLUSIVE)
    if old is None:
        return None
    oid = TableId(await ddl.new_oid())
    names = (f"{old.name}_ccnew{number or ''}" for number in count())
    twin = replace(
        old,
        id=oid,
        number=oid,
        columns=_renewed(old),
        name=ddl.free_name(schema_of(ddl, table), names),
        state="write_only",
        constraint=False,
        parent=0,
        comment=None,
    )
    await ddl.put(replace(table, indexes=(*table.indexes, twin), version=table.version + 1))
    return oid


async def take_over(ddl: Ddl, one: Rebuild, twin_id: TableId, *, verbose: bool = False) -> None:
    """Give the old index the entries of its twin, which goes."""
    table, old = await _locked(ddl, one, TableLockMode.ACCESS_EXCLUSIVE)
    twin = next((index for index in table.indexes if index.id == twin_id), None)
    if old is None or twin is None:
        return
    new = replace(old, number=twin.number, state="public", columns=twin.columns)
    await _forget(ddl, table, old)
    left = replace(table, indexes=tuple(index for index in table.indexes if index.id != twin_id))
    ddl.store.note_unseen([old.id])
    await ddl.put(replace(_with(left, new), version=table.version + 1))
    _tell(ddl, old, verbose=verbose)


async def _locked(ddl: Ddl, one: Rebuild, mode: TableLockMode) -> tuple[Table, Index | None]:
    """The table and its index as they are once it is locked."""
    known = ddl.catalog.table_by_id(one.table_id)
    if known is None:
        raise QueryError("the table was dropped while it was reindexed", "42P01")
    table = await ddl.lock(known, mode)
    return table, next((index for index in table.indexes if index.id == one.index_id), None)


def _with(table: Table, index: Index) -> Table:
    return replace(table, indexes=tuple(index if one.id == index.id else one for one in table.indexes))


async def _forget(ddl: Ddl, table: Table, index: Index) -> None:
    entries = entries_of(table, index)
    await ddl.mark_dropped(entries.table, entries.indexes)


def _tell(ddl: Ddl, index: Index, *, verbose: bool) -> None:
    if verbose:
        ddl.ctx.notice("INFO", "00000", f'index "{index.name}" was reindexed')
