"""Decides what happens to a cluster's existing objects when a whole backup is restored into it. PURE.

`restoring` restores the backup's objects under their original oids. The target cluster is empty, but it still has
roles, databases and schemas (*containers*), whose names or oids may collide with the backup's:

- A container whose name is also in the backup is replaced by the backup's.
- Otherwise, a container that every new cluster has is dropped, because the original cluster dropped or renamed it.
- Any other container is kept, and gets a new oid if the backup needs its oid.
- Any other object was created during the restore. The restore fails if that object would have to change.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from shardforge.backup.names import described, password_notices
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, PUBLIC_SCHEMA, SUPERUSER, Database, Role, Schema
from shardforge.sql.catalog.kinds import KIND_OF, Descriptor
from shardforge.sql.catalog.stored_rows import names_of
from shardforge.sql.stored.references import own_oids, references, rewritten
from shardforge.versions import NEWEST

type Placed = tuple[int, Descriptor]
"""An object with the oid of its database. That oid is 0 for roles and databases."""
Container = Role | Database | Schema
"""The kinds of objects that an empty cluster has."""


def is_empty(existing: Sequence[Placed]) -> bool:
    """Whether these are the objects of an empty cluster."""
    return all(isinstance(found, Container) for _, found in existing)


class Replacement:
    """The change from the existing catalog to the restored one. The constructor is preemptible."""

    def __init__(self, existing: Sequence[Placed], restored: Sequence[bytes], unused_oids: Iterator[int]) -> None:
        """`restored` are the rows of a plan. Raises QueryError 55000 if an existing object conflicts with them."""
        incoming = [codec.decode_row(row) for row in each(restored)]
        self.rows: dict[bytes, bytes | None] = {
            _key(*one): row for one, row in zip(each(incoming), restored, strict=True)
        }
        """The descriptors to write or delete."""
        self.displaced: list[Placed] = []
        """The existing objects that are dropped or get new oids."""
        self.notices: list[str] = []
        self._named = {name: found for database, found in each(incoming) for name in names_of(database, found)}
        self._restored_oids = {oid for _, found in each(incoming) for oid in own_oids(found) if oid >= FIRST_USER_OID}
        self._unused = unused_oids
        self._oids: dict[tuple[int, int], int] = {}
        """The new oid of each container, keyed by its database and old oid. 0 if it is dropped."""
        self._retained: dict[tuple[int, int], Container] = {}

        for database, found in sorted(existing, key=lambda one: one[0]):  # databases come before their schemas
            if isinstance(found, Container):
                self._oids[database, found.id] = self._decide(database, found)
        for database, found in each(existing):
            if not isinstance(found, Container):
                if self._conflicts(database, found):
                    message = f"{described(found)} was created after the restore began, and conflicts with it"
                    raise QueryError(message, "55000", hint="Drop it, and run the restore again.")
            elif self._changes(database, found.id) or self._changes(0, database):
                self.displaced.append((database, found))
                self.rows.setdefault(_key(database, found), None)
        for (database, _), found in self._retained.items():
            self._keep(database, found)

        unchanged = {oid for (database, oid), new in self._oids.items() if not database and oid == new} | {SUPERUSER}
        roles = {found.id for _, found in (*existing, *incoming) if isinstance(found, Role)}
        moved = {self._oids[0, found.id] for found in self._retained.values() if isinstance(found, Role)}
        self.other_roles = sorted((roles | moved) - unchanged)
        """The oids that denote a different role, or none, after the restore."""

    def database_oid(self, oid: int) -> int:
        """Return the oid that an existing database, or its replacement, has after the restore, or 0."""
        return self._oids.get((0, oid), 0)

    def _decide(self, database: int, found: Container) -> int:
        """Return the oid that a container, or its replacement, has after the restore, or 0."""
        new_database = self._new_oid(0, database)
        if database and not new_database:
            return 0
        [name] = names_of(new_database, found)
        if (namesake := self._named.get(name)) is not None:
            if isinstance(found, Role) and isinstance(namesake, Role):
                self.notices += password_notices(found, namesake)
            return namesake.id
        if self._is_superseded(database, found):
            if not database:
                self.notices.append(f'{KIND_OF[type(found)]} "{found.name}" is removed: the backup has none')
            return SUPERUSER if isinstance(found, Role) else 0
        must_move = found.id in self._restored_oids
        if isinstance(found, Schema) and found.temporary_session:  # its session creates a new one on demand
            return 0 if must_move or new_database != database else found.id
        self._retained[database, found.id] = found
        return next(self._unused) if must_move else found.id

    def _is_superseded(self, database: int, found: Container) -> bool:
        if isinstance(found, Role):
            return found.id == SUPERUSER
        if isinstance(found, Schema):
            return found.id == PUBLIC_SCHEMA and (0, database) not in self._retained
        # A backup of release 0.1.0 has no templates.
        return found.id <= FIRST_USER_OID and (not found.template or _key(0, found) in self.rows)

    def _new_oid(self, database: int, oid: int) -> int:
        return self._oids.get((database, oid), self._oids.get((0, oid), oid))

    def _changes(self, database: int, oid: int) -> bool:
        return self._new_oid(database, oid) != oid

    def _conflicts(self, database: int, found: Descriptor) -> bool:
        return (
            self._changes(0, database)
            or any(self._changes(database, oid) for _, oid in references(found))
            or not self._restored_oids.isdisjoint(own_oids(found))
            or any(name in self._named for name in names_of(database, found))
        )

    def _keep(self, database: int, found: Container) -> None:
        inside = found.id if isinstance(found, Database) else database  # its default privileges refer to its schemas
        new, _ = rewritten(found, lambda reference: self._new_oid(inside, reference.oid))
        new_database = self._new_oid(0, database)
        self.rows[_key(new_database, new)] = codec.encode_row(new_database, new, NEWEST)


def _key(database: int, found: Descriptor) -> bytes:
    return codec.descriptor_key(KIND_OF[type(found)], database, found.id)
