"""ALTER TABLE ... SET and RESET (...): options are kept; where rows live is changed by rewriting them.

Raises what CREATE TABLE raises for the same options, before any row is read.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import Sharding, Table
from shardforge.sql.ddl import table_builder as build
from shardforge.sql.ddl.alter_constraints import check_shard_key
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.conversion import copied_columns
from shardforge.sql.ddl.rewrite import rewrite
from shardforge.sql.ddl.storage_options import kept, read_options, sharding_of
from shardforge.sql.types.registry import format_type
from shardforge.storedtypes import element_of, is_composite, range_of, subtype_of

_PLACING: Final = frozenset({"shard_key", "sharding"})
_NUMERIC: Final = 1700


def sharding_for(ddl: Ddl, table: Table, options: dict[str, str]) -> Sharding:
    """Where a table's rows live by these options. Raises: 42703, 42701, 22023, 42P16, 42704, 0A000."""
    by_name = {column.name: column.id for column in build.visible_columns(table)}
    sharding = sharding_of(options, by_name, ddl.store.default_sharding)
    for column in table.columns:
        if column.id in sharding.shard_key:
            build.require_order(column.type_oid)
            oid = column.type_oid
            has_parts = element_of(oid) or subtype_of(oid) or range_of(oid) or is_composite(oid)
            if oid == _NUMERIC or has_parts:  # a key does not tell their end
                raise unsupported(f"a shard_key of type {format_type(oid)}")
    check_shard_key(table, sharding)
    return sharding


async def set_options(ddl: Ddl, table: Table, command: Node) -> Table:
    """SET (...). Of shard_key and sharding the one that is set takes the place of the other."""
    given = read_options(command["def"]["List"]["items"])
    options = dict(option.split("=", 1) for option in table.options)
    if _PLACING & given.keys():
        options = {name: value for name, value in options.items() if name not in _PLACING}
    options.update(given)
    return await _put(ddl, table, options, placed=bool(_PLACING & given.keys()))


async def reset_options(ddl: Ddl, table: Table, command: Node) -> Table:
    """RESET (...); without shard_key and sharding rows live as the configuration says."""
    names = {item["DefElem"]["defname"] for item in command["def"]["List"]["items"]}
    options = dict(option.split("=", 1) for option in table.options)
    left = {name: value for name, value in options.items() if name not in names}
    return await _put(ddl, table, left, placed=bool(_PLACING & options.keys() & names))


async def cluster_on(ddl: Ddl, table: Table, command: Node) -> Table:
    """CLUSTER ON, and SET WITHOUT CLUSTER, which names no index. Raises: 42704, 42809."""
    name = command.get("name")
    if name is not None and all(index.name != name for index in table.indexes):
        raise QueryError(f'index "{name}" for table "{table.name}" does not exist', "42704")
    if table.partitioning is not None:
        raise QueryError("cannot mark index clustered in partitioned table", "0A000")
    indexes = tuple(replace(index, clustered=index.name == name) for index in table.indexes)
    return await _noted(ddl, replace(table, indexes=indexes))


async def set_logged(ddl: Ddl, table: Table, command: Node) -> Table:
    """SET LOGGED and SET UNLOGGED. The rows of every table are logged."""
    return await _noted(ddl, replace(table, unlogged=command["subtype"] == "AT_SetUnLogged"))


async def set_replica_identity(ddl: Ddl, table: Table, command: Node) -> Table:
    """REPLICA IDENTITY. Change feeds do not depend on it. Raises: 42704, 42809."""
    node = command["def"]["ReplicaIdentityStmt"]
    name = node.get("name")
    if name is not None:
        named = next((index for index in table.indexes if index.name == name), None)
        if named is None:
            raise QueryError(f'index "{name}" for table "{table.name}" does not exist', "42704")
        if not named.unique:
            raise QueryError(f'cannot use non-unique index "{name}" as replica identity', "42809")
    indexes = tuple(replace(index, replica_identity=index.name == name) for index in table.indexes)
    return await _noted(ddl, replace(table, indexes=indexes, replica_identity=node["identity_type"]))


async def _noted(ddl: Ddl, table: Table) -> Table:
    changed = replace(table, version=table.version + 1)
    await ddl.put(changed)
    return changed


async def _put(ddl: Ddl, table: Table, options: dict[str, str], *, placed: bool) -> Table:
    new = replace(table, options=kept(options))
    if placed:
        sharding = sharding_for(ddl, table, options)
        if sharding != table.sharding:
            new = replace(new, sharding=sharding)
            return await rewrite(ddl, table, new, copied_columns(table, new))
    await ddl.lock_exclusively(table)
    new = replace(new, version=table.version + 1)
    await ddl.put(new)
    return new
