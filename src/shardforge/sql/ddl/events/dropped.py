"""Derives the rows of pg_event_trigger_dropped_objects from the record of a statement."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from shardforge.scheduler.yielding import each
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.named_objects import EventTrigger
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.ddl.events.record import Command, Record
from shardforge.sql.objects.addresses import Address, locate
from shardforge.sql.objects.identities import Identities
from shardforge.sql.types.values import Array

_DROPPING: Final = frozenset(
    {"DropStmt", "DropOwnedStmt", "DropSubscriptionStmt"}
    | {"AlterTableStmt", "AlterDomainStmt", "AlterPublicationStmt", "AlterOpFamilyStmt"}
)
"""The statements that can drop objects. Others, such as REINDEX CONCURRENTLY, only replace them."""
_IN_SCHEMA_OF_TABLE: Final = (kinds.ATTRDEF, kinds.TRIGGER, kinds.POLICY)


class Dropped(NamedTuple):
    """A dropped object, with a catalog that still contains it."""

    catalog: CatalogSnapshot
    address: Address
    original: bool
    normal: bool


def dropped_objects(record: Record) -> list[Dropped]:
    """The objects that a statement has dropped, in PostgreSQL's order."""
    command = record.commands[0]
    ((name, node),) = command.statement.items()
    # PostgreSQL does not report the clones of its parent's objects that a detached partition loses.
    detaches = any(item["AlterTableCmd"]["subtype"] == "AT_DetachPartition" for item in node.get("cmds", ()))
    if name not in _DROPPING or detaches:
        return []
    found = {
        address: Dropped(drop.catalog, address, address in drop.named, address in drop.normal)
        for drop in record.drops
        for address in each(drop.addresses)
    }
    for one in _removed_directly(command):
        found.setdefault(one.address, one)
    return [one for one in each(list(found.values())[::-1]) if _is_reported(one, name)]


def _removed_directly(command: Command) -> Iterator[Dropped]:
    """The objects that have left their descriptors. Those without dependents may go without a search of the graph."""
    for step in each(command.steps):
        for address, part in step.removed().items():
            # ALTER TABLE drops indexes only as dependents. Otherwise it has replaced one, to make it the primary key.
            if not (isinstance(part, Index) and "AlterTableStmt" in command.statement):
                yield Dropped(step.catalog, address, original=not getattr(part, "parent", 0), normal=False)


def _is_reported(dropped: Dropped, statement: str) -> bool:
    found = locate(dropped.catalog, dropped.address)
    part = None if found is None else found.part
    is_identity = statement == "AlterTableStmt" and dropped.original and isinstance(part, SequenceDescriptor)
    return not is_identity and not isinstance(part, EventTrigger)


def dropped_row(dropped: Dropped, search_path: Sequence[str]) -> tuple[object, ...]:
    """Describe an object as it was before the drop. `search_path` identifies the session's temporary schema."""
    catalog, address = dropped.catalog, dropped.address
    identity = Identities(catalog, search_path).existing(address)
    schema, name = identity.schema, None if address.column else identity.name
    if address.catalog in _IN_SCHEMA_OF_TABLE:
        schema = identity.names[0]
    is_temporary = schema is not None and (schema == "pg_temp" or schema.startswith(TEMPORARY_PREFIX))
    return (
        *address.shown(),
        *(dropped.original, dropped.normal, is_temporary),
        *(identity.kind, "pg_temp" if is_temporary else schema, name, identity.identity),
        *(Array(identity.names), Array(identity.arguments)),
    )
