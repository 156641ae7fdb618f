"""Defines the descriptors of publications and subscriptions. Both belong to a database, but not to a schema."""

from __future__ import annotations

from typing import Final

import msgspec

ACTIONS: Final = ("insert", "update", "delete", "truncate")


class PublishedTable(msgspec.Struct, frozen=True):
    """A table that is listed in a publication."""

    oid: int
    table: int
    columns: tuple[int, ...] = ()
    """The column list. Empty means all columns."""
    condition: str | None = None
    """The row filter, as stored text over the table's columns."""
    condition_columns: tuple[int, ...] = ()


class PublishedSchema(msgspec.Struct, frozen=True):
    """A schema that is listed in a publication."""

    oid: int
    schema: int


class Publication(msgspec.Struct, frozen=True):
    """A set of tables whose changes a slot can send."""

    id: int
    name: str
    schema_id: int = 0
    all_tables: bool = False
    actions: tuple[str, ...] = ACTIONS
    via_root: bool = False
    """Whether the changes of partitions are sent as those of their topmost published ancestor."""
    tables: tuple[PublishedTable, ...] = ()
    schemas: tuple[PublishedSchema, ...] = ()
    owner: int = 10
    version: int = 1
    comment: str | None = None


class Subscription(msgspec.Struct, frozen=True):
    """A subscription, which applies the changes that another server publishes."""

    id: int
    name: str
    connection: str
    """The connection string. It may contain a password, so `shown_connection` is displayed instead."""
    shown_connection: str
    publications: tuple[str, ...]
    slot: str | None
    schema_id: int = 0
    enabled: bool = True
    disable_on_error: bool = False
    binary: bool = False
    streaming: bool = False
    synchronous_commit: str = "off"
    """`binary`, `streaming` and `synchronous_commit` have no effect, and are stored only for dumps."""
    skip: int = 0
    """The commit position of a transaction to skip."""
    owner: int = 10
    version: int = 1
    comment: str | None = None
