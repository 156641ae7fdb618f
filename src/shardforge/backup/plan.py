"""Plans a restore of everything, of one database, or of one table.

A `Plan` lists the descriptors to create, and how to renumber the backup's rows for them. When a restore begins, the
node parses the backup's catalog rows into `Contents`, and a `Planner` makes one of two kinds of plan:

- `plan` restores *copies*, which get new oids. It maps the backup's roles to those of this cluster, allocates the oids,
  and rewrites the references between the objects.
- `plan_with_same_oids` restores everything exactly, into an empty cluster (see `whole`).

In both, each table and sequence gets a new *storage number*, which identifies its data in keys. Anything that cannot be
restored is reported in a notice, and counts as a *loss* that the user must accept (see `omissions`).

A plan is made once and is persisted, so that a resumed restore uses the same oids and storage numbers. None of its
objects enters the catalog before all data has been stored.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.borrowing import LentType, lent_types
from shardforge.backup.missing_roles import (
    LostMemberships,
    check_owner,
    check_trigger_owner,
    roles_to_create,
    without_memberships,
    without_unknown_roles,
)
from shardforge.backup.names import Object, cut, described, password_notices, unquoted
from shardforge.backup.omissions import Notices, Omitted
from shardforge.backup.table_copy import table_copy
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, SUPERUSER, Database, Role, Schema, Sequence, Table
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.stored.oid_map import OidMap, lasting, renumber
from shardforge.sql.stored.reg_values import UNCHANGED, RegColumns, RegMap
from shardforge.sql.stored.staleness import as_restored
from shardforge.sql.types.oids import REGROLE
from shardforge.txn.numbers.counter import COUNTER_KEY
from shardforge.versions import ClusterVersion

CLUSTER_KEYS: Final = (codec.OID_COUNTER, codec.SETTINGS_KEY, COUNTER_KEY)
"""The keys of the rows that describe no object: the oid and transaction id counters, and the ALTER SYSTEM settings."""
CATALOG_SPANS: Final = tuple(
    (start, prefix_end(start)) for start in sorted((codec.CATALOG_PREFIX, codec.SEQUENCE_PREFIX, *CLUSTER_KEYS))
)
"""The key spans of the rows that a plan is made from."""
PLANS_PREFIX: Final = meta_key("restore", "plan")
"""The key prefix of the plans of unfinished restores."""


class Selection(msgspec.Struct, frozen=True):
    """The objects to restore. If all fields are empty, everything is restored."""

    database: str = ""
    table: str = ""
    """[SCHEMA.]NAME in the database. Each part may be double-quoted."""
    name: str = ""
    """The new name of the database or the table. Empty keeps the original name."""

    @property
    def is_everything(self) -> bool:
        """Whether all databases and roles are selected."""
        return not (self.database or self.table)


class ClusterState(msgspec.Struct, frozen=True):
    """The cluster-wide state that a restore into an empty cluster includes in addition to the objects."""

    commit_keys: Table
    """The hidden table that holds the restored idempotency records (commit keys) until the restore commits.

    It is also among the plan's tables.
    """
    settings: dict[str, str]


class Plan(msgspec.Struct, frozen=True):
    """The objects that a restore creates."""

    rows: tuple[bytes, ...]
    """The descriptors of the new objects, encoded as catalog rows."""
    tables: tuple[tuple[Table, Table], ...]
    """Pairs of a table's descriptor in the backup and its new descriptor."""
    positions: dict[int, bytes]
    """The current values of the sequences, encoded, and keyed by their new storage numbers."""
    notices: tuple[str, ...] = ()
    """Notices for the user."""
    types: dict[int, int] = {}
    """Maps old to new oids for the oids that stored rows may contain: those of types and of roles."""
    cluster: ClusterState | None = None
    """The additional state of an exact restore. None if the objects are restored as copies with new oids."""
    lent_types: tuple[LentType, ...] = ()
    """The existing types that the restored rows use. The restore fails if one changes after the plan was made."""
    losses: dict[str, str] = {}
    """Maps the text of each notice that reports a loss to the kind of that loss."""
    regs: RegMap = UNCHANGED
    """The translation of the oids in columns of regclass and the other reg types."""

    def with_notices(self, more: Notices) -> Plan:
        """Return the plan with additional notices."""
        losses = {text: kind.value for text, kind in more.items() if kind is not None}
        return replace(self, notices=(*self.notices, *more), losses=self.losses | losses)

    def position_rows(self) -> dict[bytes, bytes | None]:
        """Return the sequence positions, keyed by their row keys."""
        return {codec.sequence_key(storage): position for storage, position in self.positions.items()}


def new_oids_notice(reason: str) -> str:
    """Return the notice for a restore of everything that cannot reproduce the cluster exactly."""
    return f"objects get new oids, and commit keys and the settings of ALTER SYSTEM are left out: {reason}"


class Contents:
    """The catalog of a backup at one timestamp."""

    def __init__(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        self.roles: dict[int, Role] = {}
        self.databases: dict[int, Database] = {}
        self.objects: dict[int, list[Object]] = {}
        self.positions: dict[int, bytes] = {}
        self.cluster_rows: dict[bytes, bytes] = {}
        """The rows of `CLUSTER_KEYS`. Empty if the restore command is of release 0.5.0, which does not send them."""
        self.invalid_indexes: dict[int, Notices] = {}
        """The notices for the indexes that were removed from `objects`, keyed by table oid."""
        for key, value in rows:
            yield_point()
            if key in CLUSTER_KEYS:
                self.cluster_rows[key] = value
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
                self.objects.setdefault(database, []).append(_without_invalid_indexes(found))
                if isinstance(found, Table) and (notices := _invalid_indexes(found)):
                    self.invalid_indexes[found.id] = notices

    def database(self, name: str) -> Database:
        """Return the database with this name. Raises 3D000."""
        by_name = {found.name: found for found in self.databases.values()}
        if found := by_name.get(name) or by_name.get(unquoted(name)):
            return found
        raise QueryError(f'the backup has no database "{name}" at that time', "3D000")


def _storage_of(found: Table | Sequence) -> int:
    return found.storage_id or found.id


def _without_invalid_indexes(found: Object) -> Object:
    """Return a table without the indexes that were still being built. Other objects are returned unchanged."""
    if isinstance(found, Table):
        return replace(found, indexes=tuple(index for index in found.indexes if index.state == "public"))
    return found


def _invalid_indexes(table: Table) -> Notices:
    """Return the notices for a table's invalid indexes, which no query reads.

    Omitting one is a loss only if it enforces uniqueness and no valid index enforces the same.
    """
    valid = [(index.columns, index.predicate) for index in table.indexes if index.state == "public" and index.unique]
    notices: Notices = {}
    for index in table.indexes:
        if index.state != "public" and not index.is_twin:
            is_loss = index.unique and index.state == "write_only" and (index.columns, index.predicate) not in valid
            notice = f'index "{index.name}" of {described(table)} is left out: it is not valid'
            notices[notice] = Omitted.INDEXES if is_loss else None
    return notices


class Planner:
    """Makes the plan of one restore. Planning may be slow, so it runs preemptibly."""

    def __init__(self, catalog: CatalogStore, contents: Contents) -> None:
        self._catalog = catalog
        self._contents = contents
        self._roles: dict[int, int] = {}
        """Maps the oids of the backup's roles to their oids in this cluster."""
        self._namesakes: dict[int, Role] = {}
        """The existing roles that are used, unchanged, for the backup's roles of the same names."""
        self._lost = LostMemberships({}, ())
        self._rows: list[bytes] = []
        self._tables: list[tuple[Table, Table]] = []
        self._positions: dict[int, bytes] = {}
        self._types: dict[int, int] = {}
        self._lent_types: tuple[LentType, ...] = ()
        self._notices: Notices = {}
        self._reg_columns = RegColumns()
        self._named: dict[int, int] = {}
        """Maps the oids of the backup's objects to those of the objects with the same names in this cluster."""

    async def plan(self, wanted: Selection) -> Plan:
        """Plan copies with new oids. Raises QueryError for a name conflict, or if the backup lacks the object."""
        if not wanted.is_everything:
            self._map_existing_roles()
            database = self._contents.database(wanted.database)
            if wanted.table:
                await self._plan_table(database, wanted)
            else:
                await self._database(replace(database, name=cut(unquoted(wanted.name)) or database.name))
        else:
            await self._plan_all_roles()
            for database in self._contents.databases.values():
                await self._database(database)
        rows, tables, in_rows, regs = tuple(self._rows), tuple(self._tables), self._types | self._roles, self._reg_map()
        plan = Plan(rows, tables, self._positions, types=in_rows, lent_types=self._lent_types, regs=regs)
        return plan.with_notices(self._notices)

    def _reg_map(self) -> RegMap:
        """Return how to translate the oids that are stored in columns of regclass and the other reg types.

        If any of these values must keep its old oid, all of them do, so that equal values stay equal.
        """
        reasons = [f"{part} depends on them" for part in self._reg_columns.obstacles()]
        if self._reg_columns.types and self._catalog.coordinator.cluster_version < ClusterVersion.V0_7:
            reasons.append("the cluster's upgrade has not finished")
        for reason in reasons:
            self._notices[f"values of regclass and the other reg types keep their old oids: {reason}"] = (
                Omitted.REG_VALUES
            )
        return UNCHANGED if reasons else self._reg_columns.map_by(self._named)

    async def plan_with_same_oids(self) -> Plan:
        """Plan to restore all objects unchanged, except for their storage numbers."""
        contents = self._contents
        self._roles = {oid: oid for oid in contents.roles}
        objects: list[tuple[int, Descriptor]] = [(0, role) for role in contents.roles.values()]
        for database in contents.databases.values():
            objects += [(0, database), *((database.id, found) for found in self._lasting(database))]
        await self._create_missing_roles([found for _, found in objects], same_oids=True)
        stored = sorted(_storage_of(found) for _, found in objects if isinstance(found, Table | Sequence))
        storages = {old: await self._catalog.new_oid() for old in stored}  # preserves the key order
        for home, found in objects:
            new = OidMap({}).descriptor(without_unknown_roles(found, self._roles))
            if isinstance(found, Table | Sequence):
                new = replace(new, storage_id=storages[_storage_of(found)])
            self._add(home, found, new)
        return Plan(tuple(self._rows), tuple(self._tables), self._positions).with_notices(self._notices)

    async def _make(self, database: int, objects: list[Descriptor], oids: dict[int, int], oid_map: OidMap) -> None:
        """Add objects of the backup to the plan. Their new oids are added to `oids`, which `oid_map` reads."""
        await self._create_missing_roles(objects)
        oids |= self._roles
        adjusted = [self._lost.with_restrictions_kept(without_unknown_roles(one, self._roles), oids) for one in objects]
        for found in adjusted:
            check_owner(found, self._contents.roles, self._namesakes)
            check_trigger_owner(found, self._contents.roles, self._namesakes)
            await renumber(self._catalog, found, oids)
        for found in adjusted:
            self._add(0 if isinstance(found, Role | Database) else database, found, oid_map.descriptor(found))
        self._named |= oids
        self._types.update((old, new) for old, new in oids.items() if old >= RECORD_OIDS.start)

    def _add(self, database: int, old: Descriptor, new: Descriptor) -> None:
        yield_point()
        self._rows.append(codec.encode_row(database, new, self._catalog.coordinator.cluster_version))
        if isinstance(old, Table) and isinstance(new, Table):
            self._tables.append((old, new))
            self._notices |= self._contents.invalid_indexes.get(old.id, {})
        if isinstance(old, Table | Sequence) and isinstance(new, Table | Sequence):
            position = self._contents.positions.get(_storage_of(old))
            if position is not None:
                self._positions[new.storage_id] = position

    # ---- roles -----------------------------------------------------------------------------------

    async def _plan_all_roles(self) -> None:
        """Plan all roles. Each replaces the existing role with the same name, and no other role is affected."""
        for role in self._contents.roles.values():
            existing = self._catalog.role_named(role.name)
            self._roles[role.id] = await self._catalog.new_oid() if existing is None else existing.id
            if existing is not None:
                self._notices.update(dict.fromkeys(password_notices(existing, role), Omitted.PASSWORDS))
        await self._make(0, [*self._contents.roles.values()], self._roles, OidMap(self._roles))

    def _map_existing_roles(self) -> None:
        """Map each role of the backup to the existing role with the same name."""
        backup_roles = self._contents.roles
        for role in backup_roles.values():
            existing = self._catalog.role_named(role.name)
            if existing is not None:
                self._namesakes[role.id], self._roles[role.id] = existing, existing.id
            elif role.id == SUPERUSER:
                self._roles[role.id] = SUPERUSER
        self._lost = LostMemberships(backup_roles, without_memberships(backup_roles, self._namesakes))

    async def _create_missing_roles(self, objects: list[Descriptor], *, same_oids: bool = False) -> None:
        in_rows = REGROLE in self._reg_columns.types
        for role in roles_to_create(objects, self._contents.roles, self._roles, in_rows=in_rows):
            if not same_oids and (existing := self._catalog.role_named(role.name)) is not None:
                self._roles[role.id] = existing.id  # an earlier restore has created it
                continue
            self._roles[role.id] = role.id if same_oids else await self._catalog.new_oid()
            self._add(0, role, replace(role, id=self._roles[role.id]))
            notice = f'role "{role.name}" is missing: it is created as NOLOGIN, without attributes or memberships'
            self._notices[notice] = Omitted.ROLES

    # ---- a database, or a table ------------------------------------------------------------------

    def _lasting(self, database: Database) -> list[Object]:
        stored = self._contents.objects.get(database.id, [])
        for found in stored:
            if isinstance(found, Subscription):
                notice = f'subscription "{found.name}" is left out: two subscribers cannot share a slot'
                self._notices[notice] = Omitted.SUBSCRIPTIONS
        return lasting(stored)

    async def _database(self, database: Database) -> None:
        objects = self._lasting(database)
        existing = self._catalog.database_named(database.name)
        # The built-in databases have fixed oids, which their copies must not get.
        oids = self._roles | {database.id: await self._catalog.new_oid() if existing is None else existing.id}
        if existing is not None:
            snapshot = self._catalog.current(database.name)
            if any(True for _ in snapshot.relations()) or any(True for _ in snapshot.types()):
                raise QueryError(
                    f'database "{database.name}" already exists and is not empty',
                    "42P04",
                    hint=f'Restore it under another name: --database "{database.name}" --as NEW_NAME',
                )
            for schema in (found for found in objects if isinstance(found, Schema)):
                if (existing_schema := snapshot.schema_by_name(schema.name)) is not None:
                    oids[schema.id] = existing_schema.id
                elif snapshot.schema_by_id(schema.id) is not None:
                    oids[schema.id] = await self._catalog.new_oid()
        self._reg_columns.add(objects, objects)
        await self._make(oids[database.id], [database, *objects], oids, OidMap(oids))

    async def _plan_table(self, database: Database, selection: Selection) -> None:
        snapshot = self._catalog.current(database.name)
        objects = lasting(self._contents.objects.get(database.id, []))
        copy = table_copy(objects, snapshot, selection.table, selection.name)
        self._reg_columns.add(copy.made, objects)
        oids = self._roles | copy.lent | {database.id: snapshot.database.id}
        self._lent_types = lent_types(snapshot, copy.lent.values())
        for found in copy.made:
            if found.id < FIRST_USER_OID:  # `public` needs a new oid, as a renamed schema may still have the old one
                oids[found.id] = await self._catalog.new_oid()
        self._notices |= copy.notices
        restored: list[Descriptor] = [
            as_restored(one, database, snapshot.database) if isinstance(one, Table) else one for one in copy.made
        ]
        await self._make(snapshot.database.id, restored, oids, OidMap(oids, copy.namesakes))
        for found in each(objects):
            for oid in self._reg_columns.nameable(found):
                if (namesake := copy.namesake(oid)) is not None:
                    self._named[oid] = namesake
                elif oid not in oids:
                    notice = (
                        f"values of a reg type may name {described(found)} or a part of it, which does not exist here"
                    )
                    self._notices[notice] = Omitted.REG_VALUES
