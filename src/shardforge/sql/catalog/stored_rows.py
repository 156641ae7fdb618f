"""Reads and writes of the catalog's rows in the meta shard."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from shardforge.encoding.keys import prefix_end
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import RangeType, Routine, Sequence, Table, UserType, View
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor
from shardforge.sql.catalog.named_objects import NamedObject, OfMethod
from shardforge.sql.catalog.routines import signature
from shardforge.txn.coordinator import Coordinator, Isolation, LockStrength, Transaction, WaitPolicy


async def stored_rows(coordinator: Coordinator, *prefixes: bytes) -> list[list[tuple[bytes, bytes]]]:
    """The keys and values under each prefix, all as of one timestamp."""
    transaction = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        return [
            [row async for rows in transaction.scan(prefix, prefix_end(prefix)) for row in rows] for prefix in prefixes
        ]
    finally:
        await transaction.rollback()


def names_of(database_id: int, descriptor: Descriptor) -> list[bytes]:
    """The keys of the rows that reserve an object's names, which keep them unique. A table includes its indexes."""
    if isinstance(descriptor, Table):
        names = [descriptor.name, *(index.name for index in descriptor.indexes if index.name)]
        return [codec.name_key("relation", database_id, descriptor.schema_id, name) for name in names]
    if isinstance(descriptor, (View, Sequence)):
        return [codec.name_key("relation", database_id, descriptor.schema_id, descriptor.name)]
    if isinstance(descriptor, RangeType):
        names = [descriptor.name, descriptor.multirange]
        return [codec.name_key("type", database_id, descriptor.schema_id, name) for name in names]
    if isinstance(descriptor, UserType):
        return [codec.name_key("type", database_id, descriptor.schema_id, descriptor.name)]
    if isinstance(descriptor, Routine):
        return [codec.name_key("routine", database_id, descriptor.schema_id, signature(descriptor))]
    schema = descriptor.schema_id if isinstance(descriptor, NamedObject) else 0
    name = f"{descriptor.name} USING {descriptor.method}" if isinstance(descriptor, OfMethod) else descriptor.name
    return [codec.name_key(KIND_OF[type(descriptor)], database_id, schema, name)]


async def put_locked(transaction: Transaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Lock the keys and write them (None deletes)."""
    if not writes:
        return
    keys = sorted(writes)
    await transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.BLOCK)
    for key in keys:
        value = writes[key]
        if value is None:
            transaction.delete(key)
        else:
            transaction.put(key, value)


async def write_changes(transaction: Transaction, changes: Iterable[Change]) -> None:
    """Write the descriptor and name rows of new objects. For changes to existing objects, see `ddl.context`."""
    writes: dict[bytes, bytes | None] = {}
    for change in changes:
        assert change.descriptor is not None, "a new object has a descriptor"
        key = codec.descriptor_key(change.kind, change.database_id, change.id)
        writes[key] = codec.encode_row(change.database_id, change.descriptor, transaction.coordinator.cluster_version)
        for name in names_of(change.database_id, change.descriptor):
            writes[name] = codec.encode(change.id)
    await put_locked(transaction, writes)
