"""Checks that an operator's split key does not separate a row's key from its stored versions.

A key's versions are stored under the key plus a suffix. Suppose that a shard boundary *extends* the key K, that is, it
consists of K followed by more bytes. K then belongs to the left shard, but its versions can sort into the right one,
and the row would be lost. This also applies to keys that are inserted later. Automatically chosen boundaries are safe,
because they are prefixes of real keys (`cluster.splitpoint`) and no key is a prefix of another. A boundary from an
operator must pass `check_boundary`.
"""

from __future__ import annotations

from contextlib import aclosing
from functools import partial

from shardforge.encoding.key_lengths import Layout, key_length
from shardforge.encoding.keys import prefix_end
from shardforge.errors import QueryError
from shardforge.shard.state.descriptor import Span
from shardforge.sql.catalog.keyspace import key_columns, storage_number
from shardforge.sql.catalog.store import CatalogStore
from shardforge.storage import mvcc
from shardforge.storage.engine import Outline
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact


async def check_boundary(catalog: CatalogStore, at: bytes) -> None:
    """Raise QueryError 22023 unless the columns of its index, or a stored key, prove that a boundary is safe."""
    min_length = key_length(at, partial(_layout, catalog)).least
    if len(at) <= min_length or await transact(catalog.coordinator, partial(_is_within_stored_key, at)):
        return
    hint = f"Split at {at[:min_length].hex()}, or at the key of a row."
    if (key := _extended_key(catalog, at)) is not None:
        hint = f"Split at {key.hex()} to begin with that key, or at {prefix_end(key).hex()} to begin after it."
    raise QueryError("a shard boundary must not continue a key", "22023", hint=hint)


async def _is_within_stored_key(at: bytes, reader: Transaction) -> bool:
    """Whether a stored key starts with, and is longer than, the boundary minus its last byte.

    The boundary is then safe: no key is a prefix of another key, so no key can be a proper prefix of the boundary.
    """
    head = at[:-1]
    async with aclosing(reader.scan(head, prefix_end(head), limit=1)) as chunks:
        return any([key.startswith(head) and key != head async for chunk in chunks for key, _ in chunk])


def cut_keys(catalog: CatalogStore | None, engine: Outline, span: Span) -> dict[bytes, bytes]:
    """Find the boundaries of a shard that consist of a whole key plus more bytes. Returns the key for each of them.

    Releases up to 0.6.0 accepted such boundaries.
    """
    found: dict[bytes, bytes] = {}
    for at in span.bounds:
        version = engine.first(*mvcc.versions_of(at, b"\xff"))
        key = None if version is None else mvcc.key_of(version[0])
        if key is None or key == at or not at.startswith(key):
            key = None if catalog is None else _extended_key(catalog, at)
        if key is not None:
            found[at] = key
    return found


def _extended_key(catalog: CatalogStore, at: bytes) -> bytes | None:
    """The key that a boundary extends, if the columns of its index reveal one."""
    min_length, is_exact = key_length(at, partial(_layout, catalog))
    return at[:min_length] if is_exact and min_length < len(at) else None


def _layout(catalog: CatalogStore, table: int, index: int) -> Layout | None:
    tables = (one for database in catalog.databases() for one in catalog.current(database.name).tables())
    found = next((one for one in tables if storage_number(one) == table), None)
    known = None if found is None else next((one for one in found.indexes if one.number == index), None)
    if found is None or known is None:
        return None
    columns, rows = key_columns(found, known), found.indexes[0]
    if known is rows:
        return Layout(columns, is_complete=True)
    if known.unique:  # only some of its entries end with the primary key
        return Layout(columns, is_complete=False)
    return Layout(columns + key_columns(found, rows), is_complete=True)
