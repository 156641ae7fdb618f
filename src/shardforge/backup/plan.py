"""Plans a restore of everything, one database, or one table, as new objects beside those that are there.

A plan is made once, from the catalog's rows as they were at the moment that is restored, and written down: whoever goes
on with an interrupted restore uses the same numbers. Nothing of it is in the catalog before all data is there.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from shardforge.backup.names import Object, cut
from shardforge.backup.table_copy import table_copy
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, SUPERUSER, Database, Role, Schema, Sequence, Table
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.stored.numbers import Numbers, lasting, renumber
from shardforge.sql.stored.references import ROLES, Kind, Reference, rewritten
from shardforge.txn.numbers.counter import COUNTER_KEY

CATALOG_SPANS: Final = tuple(
    (start, prefix_end(start)) for start in (codec.CATALOG_PREFIX, COUNTER_KEY, codec.SEQUENCE_PREFIX)
)
"""Where the rows are that a plan is made from."""
PLANS_PREFIX: Final = meta_key("restore", "plan")
"""Where the plans of unfinished restores are."""

D = TypeVar("D", bound=Descriptor)


class Selection(msgspec.Struct, frozen=True):
    """The objects to restore; all empty: everything."""

    database: str = ""
    table: str = ""
    """[SCHEMA.]NAME in the database."""
    name: str = ""
    """The new name of the database or the table; empty: as it was."""


class Plan(msgspec.Struct, frozen=True):
    """The objects that a restore makes."""

    rows: tuple[bytes, ...]
    """The new objects' descriptors, as the catalog keeps them."""
    tables: tuple[tuple[Table, Table], ...]
    """Tables as they were, and as they are to be."""
    positions: dict[int, bytes]
    """Where sequences are, by their new storage."""
    notices: tuple[str, ...] = ()
    """Notices for the user."""
    types: dict[int, int] = {}
    """The new oids that stored rows may hold, by their old ones: those of types, and those of roles."""


class Contents:
    """The catalog of a backup at one moment."""

    def __init__(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        self.roles: dict[int, Role] = {}
        self.databases: dict[int, Database] = {}
        self.objects: dict[int, list[Object]] = {}
        self.positions: dict[int, bytes] = {}
        self.counter: bytes | None = None
        """The counter of transactions' numbers."""
        for key, value in rows:
            yield_point()
            if key == COUNTER_KEY:
                self.counter = value
                continue
            if key.startswith(codec.SEQUENCE_PREFIX):
                self.positions[int.from_bytes(key[-8:], "big") - (1 << 63)] = value
                continue
            database, found = codec.decode_row(value)
            if isinstance(found, Role):
                self.roles[found.id] = found
            elif isinstance(found, Database):
                self.databases[found.id] = found
            else:
                self.objects.setdefault(database, []).append(_usable(found))

    def database(self, name: str) -> Database:
        """The database of that name. Raises 3D000."""
        for found in self.databases.values():
            if found.name == name:
                return found
        raise QueryError(f'the backup has no database "{name}" at that moment', "3D000")


def _usable(found: Object) -> Object:
    """A table without indexes that were being built: they have not all entries."""
    if isinstance(found, Table):
        return replace(found, indexes=tuple(index for index in found.indexes if index.state == "public"))
    return found


class Planner:
    """Makes the plan of one restore. Its work may take long, so it runs preemptibly."""

    def __init__(self, catalog: CatalogStore, contents: Contents) -> None:
        self._catalog = catalog
        self._contents = contents
        self._roles: dict[int, int] = {}
        """The oids that the backup's roles have here. The superuser stands in for those of `_absent`."""
        self._absent: set[int] = set()
        self._rows: list[bytes] = []
        self._tables: list[tuple[Table, Table]] = []
        self._positions: dict[int, bytes] = {}
        self._types: dict[int, int] = {}
        self._notices: dict[str, None] = {}

    async def plan(self, wanted: Selection) -> Plan:
        """The plan. Raises QueryError when it is in the way of what is there, or when there is no such thing."""
        if wanted.database or wanted.table:
            self._know_roles()
            database = self._contents.database(wanted.database)
            if wanted.table:
                await self._table(database, wanted)
            else:
                await self._database(replace(database, name=cut(wanted.name) or database.name))
        else:
            await self._all_roles()
            for database in self._contents.databases.values():
                await self._database(database)
        in_rows = self._types | self._roles
        return Plan(tuple(self._rows), tuple(self._tables), self._positions, tuple(self._notices), in_rows)

    def _tell(self, notice: str) -> None:
        self._notices[notice] = None

    async def _make(self, database: int, objects: Iterable[Descriptor], oids: dict[int, int], numbers: Numbers) -> None:
        """Add objects of the backup to the plan. `numbers` reads `oids`, which get the new oids of the objects."""
        kept = [self._without_absent_roles(found) for found in objects]
        for found in kept:
            await renumber(self._catalog, found, oids)
        version = self._catalog.coordinator.cluster_version
        for found in kept:
            new = numbers.descriptor(found)
            self._rows.append(codec.encode_row(0 if isinstance(new, Role | Database) else database, new, version))
            if isinstance(found, Table) and isinstance(new, Table):
                self._tables.append((found, new))
            if isinstance(found, Table | Sequence):
                position = self._contents.positions.get(found.storage_id or found.id)
                if position is not None:
                    self._positions[new.id] = position
        self._types.update((old, new) for old, new in oids.items() if old >= RECORD_OIDS.start)

    # ---- roles -----------------------------------------------------------------------------------

    async def _all_roles(self) -> None:
        """A role of the backup replaces the living one of its name, and no other."""
        for role in self._contents.roles.values():
            known = self._catalog.role_named(role.name)
            self._roles[role.id] = await self._catalog.new_oid() if known is None else known.id
            if known is not None and known.verifier != role.verifier:
                fate = "removed: the backup has none" if role.verifier is None else "replaced by that of the backup"
                self._tell(f'the password of role "{role.name}" is {fate}')
        await self._make(0, self._contents.roles.values(), self._roles, Numbers(self._roles))

    def _know_roles(self) -> None:
        """A role of the backup means the living one of its name."""
        for role in self._contents.roles.values():
            known = self._catalog.role_named(role.name)
            self._roles[role.id] = SUPERUSER if known is None else known.id
            if known is None and role.id != SUPERUSER:
                self._absent.add(role.id)

    def _without_absent_roles(self, found: D) -> D:
        """The object without the rights, policies and settings of roles that are not here.

        The backup may lack a role too, because old releases let one be dropped while it had objects.
        """

        def new_oid(reference: Reference) -> int | None:
            kind, oid = reference
            if kind not in ROLES or oid < FIRST_USER_OID or (oid in self._roles and oid not in self._absent):
                return oid
            if oid in self._absent:
                self._tell(
                    f'there is no role "{self._contents.roles[oid].name}" here: the superuser owns its objects,'
                    " and its rights, policies and settings are left out"
                )
            owns = kind is Kind.OWNER or (kind is Kind.GRANT and oid == getattr(found, "owner", 0))
            return SUPERUSER if owns else None

        return rewritten(found, new_oid)[0]

    # ---- a database, or a table ------------------------------------------------------------------

    async def _database(self, database: Database) -> None:
        stored = self._contents.objects.get(database.id, [])
        objects = lasting(stored)
        for found in stored:
            if isinstance(found, Subscription):
                self._tell(f'subscription "{found.name}" is left out: two subscribers cannot share a slot')
        known = self._catalog.database_named(database.name)
        # The databases that every cluster has have fixed oids, which their copies must not get.
        oids = self._roles | {database.id: await self._catalog.new_oid() if known is None else known.id}
        if known is not None:
            inside = self._catalog.current(database.name)
            if any(True for _ in inside.relations()) or any(True for _ in inside.types()):
                raise QueryError(
                    f'database "{database.name}" is there already, and not empty',
                    "42P04",
                    hint=f'Restore it beside that one: --database "{database.name}" --as NEW_NAME',
                )
            for schema in (found for found in objects if isinstance(found, Schema)):
                if (living := inside.schema_by_name(schema.name)) is not None:
                    oids[schema.id] = living.id
                elif inside.schema_by_id(schema.id) is not None:
                    oids[schema.id] = await self._catalog.new_oid()
        await self._make(oids[database.id], [database, *objects], oids, Numbers(oids))

    async def _table(self, database: Database, wanted: Selection) -> None:
        inside = self._catalog.current(wanted.database)
        copy = table_copy(lasting(self._contents.objects.get(database.id, [])), inside, wanted.table, wanted.name)
        oids = self._roles | copy.lent | {database.id: inside.database.id}
        for found in copy.made:
            if found.id < FIRST_USER_OID:  # the schema `public`, whose oid a renamed one may have
                oids[found.id] = await self._catalog.new_oid()
        self._notices.update(dict.fromkeys(copy.notices))
        await self._make(inside.database.id, copy.made, oids, Numbers(oids, copy.namesakes))
