"""Defines the record of what one DDL statement does, from which its event triggers are informed.

A record holds only descriptors and catalog snapshots that the statement had anyway. Objects are named later, and only
if a trigger asks. A statement is retried only before its first change, so a retry leaves nothing in the record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec.structs import replace

from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.replication.descriptors import PublishedSchema, PublishedTable
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.objects.addresses import Address, contents
from shardforge.sql.parse import Node


class Step(NamedTuple):
    """A change to one descriptor, with the catalog from before it."""

    catalog: CatalogSnapshot
    old: Descriptor | None
    new: Descriptor | None

    def added(self) -> dict[Address, Any]:
        """The objects that the change creates."""
        return _only_in(self.new, self.old)

    def removed(self) -> dict[Address, Any]:
        """The objects that the change removes."""
        return _only_in(self.old, self.new)


def _only_in(holder: Descriptor | None, other: Descriptor | None) -> dict[Address, Any]:
    known = contents(other)
    # ALTER PUBLICATION ... SET gives new oids even to the entries that it keeps.
    kept = {replace(part, oid=0) for part in known.values() if isinstance(part, PublishedTable | PublishedSchema)}
    return {
        address: part
        for address, part in contents(holder).items()
        if address not in known
        and not (isinstance(part, PublishedTable | PublishedSchema) and replace(part, oid=0) in kept)
    }


class Drop(NamedTuple):
    """The objects that one search of the dependency graph dropped, each after its dependents."""

    catalog: CatalogSnapshot
    addresses: list[Address]
    named: set[Address]
    normal: set[Address]


@dataclass(slots=True)
class Command:
    """A statement, or an element of CREATE SCHEMA, with its changes."""

    statement: Node
    steps: list[Step] = field(default_factory=list)


class Record:
    """What one statement has done so far."""

    def __init__(self, statement: Node, *, starts_transaction: bool) -> None:
        self.starts_transaction = starts_transaction
        """Whether no transaction was open before the statement's first trigger ran."""
        self.commands = [Command(statement)]
        self.drops: list[Drop] = []
        self.before_rewrite: Callable[[int, int], Awaitable[None]] | None = None
        """Fires table_rewrite for a table and a reason. None if no trigger waits for that."""
        self.rewritten: set[int] = set()
        """The tables for which table_rewrite has fired. A retry does not fire it again."""

    def begin(self, element: Node) -> None:
        """Attribute the following changes to an element of CREATE SCHEMA."""
        self.commands.append(Command(element))
