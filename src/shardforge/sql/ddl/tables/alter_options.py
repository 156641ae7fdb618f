"""Implements the ALTER TABLE commands that set options, such as SET (...), SET LOGGED and REPLICA IDENTITY.

Most options are only stored, but changing the sharding rewrites the table. Invalid options raise the same errors as in
CREATE TABLE, before any row is read.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import DatabaseError, QueryError, unsupported
from shardforge.sql.catalog.collations import is_nondeterministic
from shardforge.sql.catalog.descriptors import Column, Sequence, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.operator_classes import check_table_method
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.final_lock import try_locks, waits_ms
from shardforge.sql.ddl.backfill.rewrite import rewrite
from shardforge.sql.ddl.backfill.row_conversion import copied_columns
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import refuse_virtual
from shardforge.sql.ddl.names import schema_of
from shardforge.sql.ddl.replication.dependents import naming
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.column_storage import checked_compression, checked_mode, with_storage
from shardforge.sql.ddl.tables.row_keys import with_row_key
from shardforge.sql.ddl.tables.storage_options import changed_options, kept, named_options, sharding_of
from shardforge.sql.ddl.tablespaces import check_tablespace
from shardforge.sql.stored.layouts import LAYOUT_OPTIONS, REPLICATED, inherited_layout, is_shard_key_type, own_layout
from shardforge.sql.types.registry import format_type
from shardforge.sql.virtual.indexes import is_valid
from shardforge.versions import ClusterVersion, too_early


def _check_shard_column(column: Column) -> None:
    """Reject a shard key column if rows stored under its values could not be found again. Raises: 42704, 0A000."""
    oid = column.type_oid
    build.require_order(oid)
    if not is_shard_key_type(oid):
        raise unsupported(f"a shard_key of type {format_type(oid)}", hint="Use an integer, uuid or text column.")
    if is_nondeterministic(column.collation):  # sharding uses the bytes, which differ for equal strings
        raise unsupported("a shard_key with a nondeterministic collation", hint="Use the type citext.")


def sharding_for(ddl: Ddl, table: Table, options: dict[str, str]) -> Sharding:
    """Derive a table's sharding from its options. Raises: 42703, 42701, 22023, 42704, 0A000."""
    by_name = {column.name: column.id for column in build.visible_columns(table)}
    sharding = sharding_of(options, by_name, ddl.store.default_sharding)
    refuse_virtual(table, set(sharding.shard_key), "shard keys")
    for column in table.columns:
        if column.id in sharding.shard_key:
            _check_shard_column(column)
    return sharding


def with_sharding(ddl: Ddl, table: Table, sharding: Sharding) -> Table:
    """The descriptor of a table after its rows and index entries have moved to another layout."""
    return with_row_key(ddl, replace(table, sharding=sharding))


def with_replication(ddl: Ddl, table: Table, options: dict[str, str]) -> Table:
    """The descriptor of a table that is replicated if and only if the options say so. Raises: 0A000, 55000."""
    replicated = options.get("sharding") == REPLICATED
    if replicated:
        if table.temporary_session:
            raise unsupported("a replicated temporary table")
        if table.partitioning is not None or table.bound is not None:
            raise replicated_partition_error()
        if ddl.store.coordinator.cluster_version < ClusterVersion.V0_7:
            raise too_early(f"sharding = '{REPLICATED}'", ClusterVersion.V0_7)
    return replace(table, replicated=replicated)


def replicated_partition_error() -> DatabaseError:
    """The error for a table that would be both replicated and part of a partition tree."""
    return unsupported("a replicated partition or partitioned table", hint="Replicate a table without partitions.")


def names_layout(command: Node) -> bool:
    """Whether a command is SET or RESET (...) with shard_key or sharding."""
    is_about_options = command["subtype"] in ("AT_SetRelOptions", "AT_ResetRelOptions")
    return is_about_options and not LAYOUT_OPTIONS.isdisjoint(named_options(command))


async def set_options(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute SET or RESET (...). The options shard_key and sharding exclude each other: setting one removes the other.

    If RESET leaves neither, a partition follows its parent, and any other table gets the configured default sharding.
    The table's own partitions follow at the end of the statement (`partition_layouts`), when they have its new columns.
    """
    options = changed_options(table.options, command)
    named = named_options(command) & LAYOUT_OPTIONS
    resets = command["subtype"] == "AT_ResetRelOptions"
    if resets:
        named &= own_layout(table).keys()
    if named:
        options = {name: value for name, value in options.items() if name not in LAYOUT_OPTIONS - named}
    new = replace(table, options=kept(options))
    layout = inherited_layout(ddl.catalog, table) if resets else options
    if named:
        new = with_replication(ddl, new, layout)
    if named and (sharding := sharding_for(ddl, table, layout)) != table.sharding:
        new = with_sharding(ddl, new, sharding)
        if table.partitioning is None:
            return await rewrite(ddl, table, new, copied_columns(table, new))
    if new.replicated != table.replicated and ddl.admits_writers(table):
        # The statement has expected an online rewrite. All users of the table must agree on whether it is replicated.
        for wait_ms in waits_ms():
            if await try_locks(ddl, [(table, TableLockMode.ACCESS_EXCLUSIVE)], wait_ms):
                break
    return await ddl.revise(new)


async def tune_column(ddl: Ddl, table: Table, command: Node) -> Table:
    """Validate a column's SET STATISTICS, or SET or RESET (...), which have no effect. Raises: 42703."""
    if "name" not in command:
        raise QueryError("cannot refer to non-index column by number", "0A000")
    build.existing_column(table, command["name"])
    return table


async def set_column_storage(ddl: Ddl, table: Table, command: Node) -> Table:
    """Record a column's SET STORAGE or SET COMPRESSION. Raises: 42703, 22023, 0A000."""
    column, name = build.existing_column(table, command["name"]), command["def"]["String"]["sval"]
    storage = table.storage_of(column.id)
    if command["subtype"] == "AT_SetStorage":
        storage = replace(storage, mode=checked_mode(ddl, name, column.type_oid, column.domain))
    else:
        storage = replace(storage, compression=checked_compression(ddl, name, column.type_oid, column.domain))
    new = with_storage(ddl, table, column.id, storage)
    return table if new == table else await ddl.revise(new)


async def set_tablespace(ddl: Ddl, table: Table, command: Node) -> Table:
    """Validate SET TABLESPACE, which accepts only the default tablespace. Raises: 42704, 22023."""
    check_tablespace(command["name"])
    return table


async def set_access_method(ddl: Ddl, table: Table, command: Node) -> Table:
    """Validate SET ACCESS METHOD. Every table already has the only method. Raises: 42809, 42704, 55000."""
    if table.partitioning is not None:
        raise QueryError("cannot change access method of a partitioned table", "42809")
    check_table_method(command.get("name", "heap"))
    return table


def check_index_statistics(table: Table, index: Index, command: Node) -> None:
    """Raise 42703 or 0A000 unless ALTER INDEX ... SET STATISTICS refers to an expression column."""
    if "name" in command:
        return
    number = int(command["num"])
    attnums = [*(part.column_id for part in index.columns), *index.include]
    if number > len(attnums):
        raise QueryError(f'column number {number} of relation "{index.name}" does not exist', "42703")
    for column in table.columns:
        if column.id == attnums[number - 1]:
            word = "included" if number > len(index.columns) else "non-expression"
            message = f'cannot alter statistics on {word} column "{column.name}" of index "{index.name}"'
            raise QueryError(message, "0A000")


def index_named(ddl: Ddl, table: Table, name: str) -> Index:
    """Look up one of the table's indexes by name. Raises: 42704; 42809 if another relation has the name."""
    for index in build.public_indexes(table):
        if index.name == name:
            return index
    if ddl.catalog.relation_in(schema_of(ddl, table), name) is not None:
        raise QueryError(f'"{name}" is not an index for table "{table.name}"', "42809")
    raise QueryError(f'index "{name}" for table "{table.name}" does not exist', "42704")


def check_clusterable(ddl: Ddl, table: Table, name: str) -> None:
    """Raise 42704, 42809 or 0A000 unless the table can be clustered on the named index."""
    index = index_named(ddl, table, name)
    if index.method not in ("btree", "gist"):
        message = f'cannot cluster on index "{name}" because access method does not support clustering'
        raise QueryError(message, "0A000")
    if index.predicate is not None:
        raise QueryError(f'cannot cluster on partial index "{name}"', "0A000")
    if not is_valid(ddl.catalog, table, index):
        raise QueryError(f'cannot cluster on invalid index "{name}"', "0A000")


async def cluster_on(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute CLUSTER ON, or SET WITHOUT CLUSTER if no index is named. Raises: 42704, 42809, 0A000."""
    name = command.get("name")
    if name is not None:
        check_clusterable(ddl, table, name)
    if table.partitioning is not None:
        raise QueryError("cannot mark index clustered in partitioned table", "0A000")
    indexes = tuple(replace(index, clustered=index.name == name) for index in table.indexes)
    return await ddl.revise(replace(table, indexes=indexes))


async def set_logged(ddl: Ddl, table: Table, command: Node) -> Table:
    """Record SET LOGGED or SET UNLOGGED. Writes to all tables are logged regardless. Raises: 42P16."""
    unlogged = command["subtype"] == "AT_SetUnLogged"
    if table.temporary_session:
        raise QueryError(f'cannot change logged status of table "{table.name}" because it is temporary', "42P16")
    if unlogged == table.unlogged:
        return table
    if unlogged and any(naming(ddl, table)):
        message = f'cannot change table "{table.name}" to unlogged because it is part of a publication'
        raise QueryError(message, "55000", detail="Unlogged relations cannot be replicated.")
    # Dumps must restore into PostgreSQL, where a logged table cannot reference an unlogged one.
    related = table.referenced_by if unlogged else [key.target for key in table.foreign_keys]
    for other in map(ddl.catalog.table_by_id, related):
        if other is not None and other.id != table.id and other.unlogged != unlogged:
            new, old = ("unlogged", "logged") if unlogged else ("logged", "unlogged")
            message = f'could not change table "{table.name}" to {new} because it references {old} table'
            raise QueryError(f'{message} "{other.name}"', "42P16")
    for sequence in ddl.catalog.sequences_of(table):
        await set_sequence_logged(ddl, sequence, unlogged=unlogged)
    return await ddl.revise(replace(table, unlogged=unlogged))


async def set_sequence_logged(ddl: Ddl, found: Sequence, *, unlogged: bool) -> None:
    """Record SET LOGGED or SET UNLOGGED for a sequence, which is equally durable either way. Raises: 42P16."""
    if found.temporary_session:
        raise QueryError(f'cannot change logged status of table "{found.name}" because it is temporary', "42P16")
    sequence = await ddl.lock_exclusively(found)
    await ddl.revise(sequence, unlogged=unlogged)


async def set_replica_identity(ddl: Ddl, table: Table, command: Node) -> Table:
    """REPLICA IDENTITY. Raises: 42704, 42809, 0A000."""
    node = command["def"]["ReplicaIdentityStmt"]
    name = node.get("name")
    if name is not None:
        _check_replica_identity(table, index_named(ddl, table, name))
    indexes = tuple(replace(index, replica_identity=index.name == name) for index in table.indexes)
    return await ddl.revise(replace(table, indexes=indexes, replica_identity=node["identity_type"]))


def _check_replica_identity(table: Table, index: Index) -> None:
    """Raise 42809 or 0A000 unless the index identifies every row uniquely at all times."""
    if not index.admits_once:
        raise QueryError(f'cannot use non-unique index "{index.name}" as replica identity', "42809")
    attnums = [part.column_id for part in index.columns]
    flaws = {"non-immediate": index.deferrable, "expression": 0 in attnums, "partial": index.predicate is not None}
    for word, found in flaws.items():
        if found:
            raise QueryError(f'cannot use {word} index "{index.name}" as replica identity', "0A000")
    for column in table.columns:
        if column.id in attnums and not column.never_stores_null:
            message = f'index "{index.name}" cannot be used as replica identity because column "{column.name}"'
            raise QueryError(f"{message} is nullable", "42809")
