"""Locks the existing objects that restored objects refer to, as DDL would, while a restore commits.

For example, a restored table may use a type that the target database already has. The code calls such an object
*borrowed* or *lent*. The restore's final transaction (`local`) locks each one, and fails if it was dropped or changed
after the restore was planned.

This module is also the final check on a restore plan: however the plan was made, a restored object never gets a *link*
to an existing object. A link (`Kind.LINK`) ties objects that are altered or dropped together, such as a table and its
partitions.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from shardforge.backup.dependencies import is_built_in, meaning_of
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.descriptors import PUBLIC_SCHEMA, Domain, RowType, fields_of
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor, IndexRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.ddl.object_locks import lock_key
from shardforge.sql.stored.references import ROLES, Kind, Reference, references


class LentType(NamedTuple):
    """An existing domain or row type that restored rows use. `meaning` is its definition at planning time."""

    database: int
    oid: int
    meaning: str


def lent_types(snapshot: CatalogSnapshot, lent: Iterable[int]) -> tuple[LentType, ...]:
    """Return the types among `lent` that DDL can alter, including the types that they are composed of."""
    found: dict[int, LentType] = {}
    pending = list(lent)
    while pending:
        oid = pending.pop()
        if oid not in found and (descriptor := _changeable_type(snapshot, oid)) is not None:
            found[oid] = LentType(snapshot.database.id, oid, repr(meaning_of(descriptor)))
            pending += [below for used in _types_in(descriptor) for below in type_below(used)]
    return tuple(found.values())


def _types_in(found: Domain | RowType) -> list[int]:
    if isinstance(found, Domain):
        return [found.type_oid, found.parent]
    return [oid for column in fields_of(found) for oid in (column.type_oid, column.domain)]


def _changeable_type(snapshot: CatalogSnapshot, oid: int) -> Domain | RowType | None:
    found = snapshot.type_by_id(oid)
    return found if isinstance(found, Domain) else snapshot.row_type(oid)


async def lock_lent_types(catalog: CatalogStore, owner: LockOwner, types: Iterable[LentType]) -> None:
    """Lock the types, and raise 42704 if one has changed since the plan was made (rule R12).

    DDL cannot see the restored rows until the restore commits, so it neither checks nor converts them.
    """
    for database, oid, meaning in types:
        await _lock_object(catalog, owner, database, oid)
        snapshot = catalog.snapshot_of(database)
        found = None if snapshot is None else _changeable_type(snapshot, oid)
        if found is None or repr(meaning_of(found)) != meaning:
            message = "a type that the restored rows need was changed or dropped meanwhile"
            raise QueryError(message, "42704", hint="Retry the restore.")


async def lock_borrowed(catalog: CatalogStore, owner: LockOwner, changes: Sequence[Change]) -> None:
    """Lock the existing objects that restored ones refer to, so that none is dropped until `owner` unlocks.

    Raises QueryError 42704 or 3D000 if one was dropped since the plan was made, and 0A000 for a link to one.
    """
    for (database, oid), user in (await run_preemptible(_borrowed, changes)).items():
        await _lock_object(catalog, owner, database, oid)
        if _living(catalog, database, oid) is None:
            raise QueryError(f'an object that "{user}" needs was dropped meanwhile', "42704", hint="Retry the restore.")


async def _lock_object(catalog: CatalogStore, owner: LockOwner, database: int, oid: int) -> None:
    found = _living(catalog, database, oid)
    if found is not None:
        key = lock_key(KIND_OF[type(found)], found.id, database)
        await catalog.locks.acquire(owner, key, TableLockMode.ACCESS_SHARE, name=found.name)


def _borrowed(changes: Sequence[Change]) -> dict[tuple[int, int], str]:
    """Map the (database, oid) of each borrowed object to the name of a restored object that uses it.

    Roles have database 0.
    """
    named = [(change, change.descriptor.name, references(change.descriptor)) for change in changes if change.descriptor]
    made = {oid for _, _, refs in named for kind, oid in refs if kind is Kind.OWN}
    borrowed = {}
    for change, name, refs in named:
        is_whole_database = not change.database_id or change.database_id in made
        for kind, oid in refs if is_whole_database else [*refs, Reference(Kind.PLACE, change.database_id)]:
            if oid in made or kind in (Kind.FORMER, Kind.MENTIONED) or (is_built_in(oid) and oid != PUBLIC_SCHEMA):
                continue
            if kind is Kind.LINK:
                raise unsupported(f'restoring "{name}" without an object that it is a part of')
            if kind in ROLES:
                borrowed[0, oid] = name
            elif not is_whole_database:  # a restore of a whole database includes everything that its objects refer to
                borrowed[change.database_id, oid] = name
    return borrowed


def _living(catalog: CatalogStore, database_id: int, oid: int) -> Descriptor | None:
    """Return the existing descriptor with an oid, if any. Raises QueryError 3D000."""
    for database in catalog.databases():
        if database_id in (0, database.id):
            return database if oid == database_id else _holder(catalog.current(database.name), oid)
    raise QueryError("the database to restore into was dropped meanwhile", "3D000")


def _holder(snapshot: CatalogSnapshot, oid: int) -> Descriptor | None:
    found = (
        snapshot.role_by_id(oid)
        or snapshot.schema_by_id(oid)
        or snapshot.type_by_id(oid)
        or snapshot.row_type(oid)
        or snapshot.routines.stored(oid)
        or snapshot.objects.get(oid)
        or snapshot.extensions.owner_of(oid)
        or snapshot.relations_by_id.get(oid)
    )
    index = None if found else snapshot.relation_by_id(oid)
    return index.table if isinstance(index, IndexRelation) else found
