"""Builds catalog snapshots from the complete set of stored descriptors."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from shardforge.sql.catalog.descriptors import Database, Role, Routine, Schema, UserType
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.kinds import Change, Descriptor, StoredRelation
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS, CatalogSnapshot

SYSTEM_SCHEMA_DESCRIPTORS: Final = tuple(
    Schema(id=oid, name=name, database_id=0) for name, oid in SYSTEM_SCHEMAS.items()
)


def snapshots_of(
    descriptors: Iterable[tuple[str, int, Descriptor]],
    virtual: VirtualTables,
) -> dict[int, CatalogSnapshot]:
    """Build the snapshot of each database from all (kind, database id, descriptor) triples."""
    databases: dict[int, Database] = {}
    roles: dict[int, Role] = {}
    schemas: dict[int, dict[int, Schema]] = {}
    relations: dict[int, dict[int, StoredRelation]] = {}
    types: dict[int, list[UserType]] = {}
    extensions: dict[int, list[Extension]] = {}
    routines: dict[int, list[Routine]] = {}
    objects: dict[int, list[NamedObject]] = {}
    for _, database_id, descriptor in descriptors:
        if isinstance(descriptor, Database):
            databases[descriptor.id] = descriptor
        elif isinstance(descriptor, Role):
            roles[descriptor.id] = descriptor
        elif isinstance(descriptor, Schema):
            schemas.setdefault(database_id, {})[descriptor.id] = descriptor
        elif isinstance(descriptor, UserType):
            types.setdefault(database_id, []).append(descriptor)
        elif isinstance(descriptor, Extension):
            extensions.setdefault(database_id, []).append(descriptor)
        elif isinstance(descriptor, Routine):
            routines.setdefault(database_id, []).append(descriptor)
        elif isinstance(descriptor, NamedObject):
            objects.setdefault(database_id, []).append(descriptor)
        else:
            relations.setdefault(database_id, {})[descriptor.id] = descriptor
    system = {schema.id: schema for schema in SYSTEM_SCHEMA_DESCRIPTORS}
    return {
        database.id: CatalogSnapshot(
            database,
            relations=relations.get(database.id, {}),
            schemas=system | schemas.get(database.id, {}),
            databases=databases,
            roles=roles,
            types=types.get(database.id, ()),
            virtual=virtual,
            extensions=extensions.get(database.id, ()),
            routines=routines.get(database.id, ()),
            objects=objects.get(database.id, ()),
        )
        for database in databases.values()
    }


def relations_changed(before: Mapping[int, CatalogSnapshot], after: Mapping[int, CatalogSnapshot]) -> list[Change]:
    """The relation changes between two sets of snapshots of all databases."""
    old, new = (
        {(database, found.id): found for database, snapshot in snapshots.items() for found in snapshot.relations()}
        for snapshots in (before, after)
    )
    return [Change("relation", *key, new.get(key)) for key in old | new if old.get(key) != new.get(key)]
