"""The parts of a table's descriptor that describe its foreign keys and its storage."""

from __future__ import annotations

from typing import Final

import msgspec

from shardforge.ids import TableId


class ForeignKey(msgspec.Struct, frozen=True):
    """A foreign key of this table to `target`.

    Actions: 'a' no action, 'r' restrict, 'c' cascade, 'n' set null, 'd' set default.
    """

    oid: int
    name: str
    columns: tuple[int, ...]
    target: TableId
    target_columns: tuple[int, ...]
    on_delete: str = "a"
    on_update: str = "a"
    match_full: bool = False
    deferrable: bool = False
    initially_deferred: bool = False
    validated: bool = True
    delete_columns: tuple[int, ...] = ()
    """The columns that ON DELETE SET NULL or SET DEFAULT sets. Empty means all."""
    parent: int = 0
    """The foreign key of the partitioned table from which this one was cloned."""
    enforced: bool = True


class Sharding(msgspec.Struct, frozen=True):
    """The layout of a table's keys: 'hash' of the primary key, 'range' order, or 'colocated' by `shard_key`."""

    kind: str
    shard_key: tuple[int, ...] = ()


class ColumnStorage(msgspec.Struct, frozen=True):
    """A column's STORAGE and COMPRESSION, as written in SQL. They have no effect, and are kept for dumps."""

    mode: str = ""
    compression: str = ""


STORAGE_MODES: Final = {"plain": "p", "external": "e", "extended": "x", "main": "m"}
"""pg_attribute.attstorage for each mode."""
COMPRESSION_METHODS: Final = {"pglz": "p", "lz4": "l"}
"""pg_attribute.attcompression for each method."""
