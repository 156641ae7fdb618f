"""The living objects that restored ones name. A restore holds them while it commits, as DDL does.

This is also the last guard of a plan: whatever has made it, a restored object is never linked to a living one.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.backup.surroundings import is_built_in
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.descriptors import PUBLIC_SCHEMA
from shardforge.sql.catalog.snapshot import KIND_OF, CatalogSnapshot, Change, Descriptor, IndexRelation
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.ddl.object_locks import lock_key
from shardforge.sql.stored.references import ROLES, Kind, Reference, references


async def hold_borrowed(catalog: CatalogStore, owner: LockOwner, changes: Sequence[Change]) -> None:
    """Let nobody drop the living objects that the restored ones name, until `owner` releases its locks.

    Raises: QueryError 42704 or 3D000 when one was dropped since the plan was made, 0A000 for a link to one.
    """
    for (database, oid), user in (await run_preemptible(_borrowed, changes)).items():
        found = _living(catalog, database, oid)
        if found is not None:
            key = lock_key(KIND_OF[type(found)], found.id, database)
            await catalog.locks.acquire(owner, key, TableLockMode.ACCESS_SHARE, name=found.name)
        if _living(catalog, database, oid) is None:
            raise QueryError(f'an object that "{user}" needs was dropped meanwhile', "42704", hint="Restore it again.")


def _borrowed(changes: Sequence[Change]) -> dict[tuple[int, int], str]:
    """The name of a restored object for each (database, oid) of a living one. Roles are in the database 0."""
    named = [(change, change.descriptor.name, references(change.descriptor)) for change in changes if change.descriptor]
    made = {oid for _, _, found in named for kind, oid in found if kind is Kind.OWN}
    borrowed = {}
    for change, name, found in named:
        is_whole = not change.database_id or change.database_id in made
        for kind, oid in found if is_whole else [*found, Reference(Kind.PLACE, change.database_id)]:
            if oid in made or kind is Kind.FORMER or (is_built_in(oid) and oid != PUBLIC_SCHEMA):
                continue
            if kind is Kind.LINK:
                raise unsupported(f'restoring "{name}" without an object that it is a part of')
            if kind in ROLES:
                borrowed[0, oid] = name
            elif not is_whole:  # a whole database has all that its objects name
                borrowed[change.database_id, oid] = name
    return borrowed


def _living(catalog: CatalogStore, database_id: int, oid: int) -> Descriptor | None:
    """The descriptor that has an oid. Raises: QueryError 3D000."""
    for database in catalog.databases():
        if database_id in (0, database.id):
            return database if oid == database_id else _holder(catalog.current(database.name), oid)
    raise QueryError("the database to restore into was dropped meanwhile", "3D000")


def _holder(inside: CatalogSnapshot, oid: int) -> Descriptor | None:
    found = (
        inside.role_by_id(oid)
        or inside.schema_by_id(oid)
        or inside.type_by_id(oid)
        or inside.row_type(oid)
        or inside.routines.stored(oid)
        or inside.objects.get(oid)
        or inside.extensions.owner_of(oid)
        or inside.relations_by_id.get(oid)
    )
    index = None if found else inside.relation_by_id(oid)
    return index.table if isinstance(index, IndexRelation) else found
