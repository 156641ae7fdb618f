"""Translates the primary's metadata rows (those of its meta shard) into those of a standby cluster.

`applying` calls `write_definitions` in each *step*, the transaction that applies one backup. Descriptors, sequences and
the oid counter are copied.

Some rows refer to stored data that the standby's readers must not see: temporary objects, restore plans, and *drop
markers*. A drop marker names the data of a table (a *storage*) that DDL is still filling or has dropped. On the
primary, the background *purge* deletes that data. The standby must keep it until the primary has decided its fate, so
it stores all these rows *aside*: under the prefix `standby aside`, followed by the primary's key. The purge ignores
that prefix. The primary's transaction id counter is stored there too.

Invariant: a storage or an index is purged once neither a descriptor nor an aside row refers to it. At that point the
standby writes a drop marker of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.backup.plan import PLANS_PREFIX, Plan
from shardforge.backup.state import Versions
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database, Role, Schema, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import Inheritance
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor
from shardforge.sql.catalog.replication import slots
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.stored_rows import names_of, put_locked, stored_rows
from shardforge.sql.stored.copied_pairs import Places
from shardforge.sql.stored.references import Kind, MissingError, own_oids, pruned
from shardforge.txn.coordinator import Transaction
from shardforge.txn.numbers.counter import COUNTER_KEY
from shardforge.txn.numbers.history import continue_numbers
from shardforge.versions import NEWEST

_ASIDE: Final = meta_key("standby", "aside")
_PREFIXES: Final = (codec.CATALOG_PREFIX, codec.OID_COUNTER, codec.DROPPED_PREFIX, PLANS_PREFIX, codec.SEQUENCE_PREFIX)
SPANS: Final[list[Bounds]] = sorted((prefix, prefix_end(prefix)) for prefix in (*_PREFIXES, COUNTER_KEY))
"""The key spans of the meta shard that a standby reads. All other rows are specific to their cluster."""
LANDED: Final = PLANS_PREFIX
"""The key of the only aside row that does not come from the primary.

It holds a plan that lists the tables whose rows were ingested ahead of a step.
"""


def tables_in(rows: Mapping[bytes, bytes | None]) -> Iterator[Table]:
    """Yield the tables whose stored data the given meta shard rows refer to. Preemptible."""
    for key, value in each(rows.items()):
        if value is None:
            continue
        if key.startswith(codec.DROPPED_PREFIX):
            yield codec.decode_dropped(value).table
        elif key.startswith(PLANS_PREFIX):
            yield from (table for _, table in msgspec.msgpack.decode(value, type=Plan).tables)
        elif key.startswith(codec.CATALOG_PREFIX) and isinstance(found := codec.decode_row(value)[1], Table):
            yield found


async def put_aside(transaction: Transaction, rows: Versions) -> None:
    """Store table definitions aside before their rows are ingested.

    This ensures that the rows are purged if the step is abandoned.
    """
    naming = (codec.CATALOG_PREFIX, codec.DROPPED_PREFIX, PLANS_PREFIX)
    await put_locked(transaction, {_ASIDE + key: value for key, value in rows.items() if key.startswith(naming)})


async def take_oids(transaction: Transaction, rows: Versions) -> None:
    """Raise the oid counter to the one in `rows`, so that no later table reuses the number of ingested rows."""
    if (counter := rows.get(codec.OID_COUNTER)) is not None:
        _, ours = await transaction.claim(codec.OID_COUNTER)
        transaction.put(codec.OID_COUNTER, max(counter, ours or counter, key=codec.decode_int))


async def unreadable_tables(catalog: CatalogStore, rows: Versions) -> tuple[list[Table], Places]:
    """Return the tables with an index that no query reads yet, and those of their indexes that queries do read.

    The changed `rows` are taken into account. A table's own rows count as its first index.
    """
    await catalog.catch_up()
    [found] = await stored_rows(catalog.coordinator, _ASIDE)
    aside: Versions = {key.removeprefix(_ASIDE): value for key, value in found}
    aside.pop(LANDED, None)
    return await run_preemptible(_unreadable, catalog, aside | rows)


def _unreadable(catalog: CatalogStore, rows: Versions) -> tuple[list[Table], Places]:
    visible = [table for database in catalog.databases() for table in catalog.current(database.name).tables()]
    read = _places(visible, lambda index: index.state == "public")
    tables = [table for table in each([*visible, *tables_in(rows)]) if not _places([table]) <= read]
    return tables, frozenset(_places(tables) & read)


async def record_ingested_tables(transaction: Transaction, tables: list[Table]) -> None:
    """Record tables before their rows are ingested ahead of a step, so they are purged if no step creates them."""
    _, row = await transaction.claim(_ASIDE + LANDED)
    known = list(tables_in({LANDED: row}))
    tables = known + [table for table in tables if table not in known]
    transaction.put(_ASIDE + LANDED, msgspec.msgpack.encode(plan_of(tables)))


async def landed_row(catalog: CatalogStore) -> bytes | None:
    """Return the row that `record_ingested_tables` wrote."""
    return await catalog.coordinator.read_latest(_ASIDE + LANDED)


async def advance_transaction_ids(transaction: Transaction) -> None:
    """Advance the transaction id counter past the primary's, in the transaction that promotes the standby."""
    counter = await transaction.coordinator.read_latest(_ASIDE + COUNTER_KEY)
    await continue_numbers(transaction, counter, is_promotion=True)


async def left_behind(catalog: CatalogStore) -> tuple[str, ...]:
    """Describe the replication slots and subscriptions that are stored aside. A promoted cluster lacks them."""
    slot_rows, described = await stored_rows(catalog.coordinator, _ASIDE + slots.PREFIX, _ASIDE + codec.CATALOG_PREFIX)
    permanent_slots = (slot for _, row in slot_rows if not (slot := slots.decode_slot(row)).temporary)
    objects = await run_preemptible(lambda: [codec.decode_row(row) for _, row in each(described)])
    found = [("replication slot", slot.name, slot.database) for slot in permanent_slots]
    found += [("subscription", one.name, database) for database, one in objects if isinstance(one, Subscription)]
    databases = {database.id: database.name for database in catalog.databases()}
    return tuple(f'{kind} "{name}" in database "{databases[oid]}"' for kind, name, oid in found if oid in databases)


def plan_of(tables: Iterable[Table]) -> Plan:
    """Return a restore plan in which every table keeps its numbers."""
    return Plan((), tuple((table, table) for table in tables), {})


async def without_unfinished(catalog: CatalogStore) -> Versions:
    """Return the changes that remove what the primary left unfinished: all aside rows, and half-built indexes."""
    aside, catalog_rows = await stored_rows(catalog.coordinator, _ASIDE, codec.CATALOG_PREFIX)
    changed: Versions = {key.removeprefix(_ASIDE): None for key, _ in aside}
    return changed | await run_preemptible(_with_public_indexes, catalog_rows)


def _with_public_indexes(rows: list[tuple[bytes, bytes]]) -> Versions:
    changed: Versions = {}
    for key, row in each(rows):
        database, found = codec.decode_row(row)
        if isinstance(found, Table):
            public = tuple(index for index in found.indexes if index.state == "public")
            if public != found.indexes:
                changed[key] = codec.encode_row(database, replace(found, indexes=public), NEWEST)
    return changed


async def write_definitions(
    catalog: CatalogStore, transaction: Transaction, rows: Versions, passed: list[Table], *, is_whole: bool
) -> list[Change]:
    """Translate and write the changed rows of `SPANS`, and return the catalog changes to publish.

    `passed` are tables that may have data here, although no catalog row refers to them before or after the step.
    `is_whole` means that `rows` is the complete state, and not only the changes.
    """
    if not rows:
        return []
    coordinator = catalog.coordinator
    await catalog.catch_up()
    [found] = await stored_rows(coordinator, _ASIDE)
    aside = {key.removeprefix(_ASIDE): value for key, value in found}
    if is_whole:
        own = await stored_rows(coordinator, codec.CATALOG_PREFIX, codec.SEQUENCE_PREFIX)
        rows = dict.fromkeys([*aside, *(key for some in own for key, _ in some)]) | rows
    keys = [key for key in rows if key.startswith(codec.CATALOG_PREFIX)]
    transaction.begin_statement()
    stored = dict(zip(keys, await transaction.get_many(keys), strict=True))
    translation = _Translation(catalog, aside, passed, is_whole=is_whole)
    await run_preemptible(translation.take, rows, stored)
    writes = translation.writes
    for dropped in await run_preemptible(translation.lost):
        # An oid of this cluster could collide with one of the primary's, so the marker is keyed by a timestamp.
        key = codec.dropped_key(-await coordinator.oracle.next())
        writes[key] = codec.encode_dropped(dropped, coordinator.cluster_version)
    await take_oids(transaction, rows)
    await put_locked(transaction, writes)
    if translation.ahead:
        await coordinator.oracle.next()  # another controller may have written those tables' rows at later timestamps
        catalog.note_unseen(translation.ahead)
    return [*translation.removed, *translation.made]


class _Translation:
    """Translates the primary's changed rows into writes and catalog changes. Its methods are preemptible."""

    def __init__(
        self, catalog: CatalogStore, aside: Mapping[bytes, bytes], transient_tables: list[Table], *, is_whole: bool
    ) -> None:
        self.writes: Versions = {}
        self.removed: list[Change] = []
        self.made: list[Change] = []
        self.ahead: list[int] = []
        """The storages of new tables whose rows were committed before this step.

        Older snapshots could see some of those rows.
        """
        self._catalog = catalog
        self._before = aside
        self._aside: Versions = dict(aside)
        self._names: Versions = {}
        self._transient_tables = transient_tables
        self._is_full_state = is_whole
        self._replaced: list[Table] = []
        """The tables as described by the old versions of the changed rows."""

    def take(self, rows: Versions, stored: Versions) -> None:
        """Translate the rows. `stored` holds this cluster's current descriptors, by key."""
        self._aside.update({key: None for key in rows if key in self._before})
        self._replaced += tables_in({key: row for key, row in self._before.items() if key in rows})
        described = {key: codec.decode_row(row) for key in each(stored) if (row := rows[key]) is not None}
        private = _private_oids([found for _, found in described.values()], self._aside)
        filled = {storage_number(table) for table in self._replaced}
        self._replaced += self._transient_tables
        for key, row in each(rows.items()):
            if key in stored:
                database, found = described.get(key, (0, None))
                shown = None if found is None else _without_private(found, private)
                if found is not None and shown is None:
                    self._aside[key] = row
                self._describe(key, stored[key], database, shown, filled)
            elif key.startswith(codec.SEQUENCE_PREFIX):
                self.writes[key] = row
            elif key != codec.OID_COUNTER:
                self._aside[key] = row
        self.writes |= self._names
        self.writes |= {_ASIDE + key: row for key, row in self._aside.items() if row != self._before.get(key)}

    def _describe(self, key: bytes, row: bytes | None, database: int, new: Descriptor | None, filled: set[int]) -> None:
        old_database, old = (0, None) if row is None else codec.decode_row(row)
        if isinstance(old, Table) and isinstance(new, Table):
            new = replace(new, readable_from=old.readable_from)
        if old == new:
            return
        must_recreate = self._is_full_state and old is not None and new is not None and _may_be_reused_oid(old, new)
        if isinstance(new, Table) and must_recreate:
            self.ahead.append(storage_number(new))
            new = replace(new, readable_from={})
        elif isinstance(new, Table):
            new = self._with_local_timestamps(database, new, filled)
        names = [] if new is None else names_of(database, new)
        if old is not None:
            old_names = names_of(old_database, old)
            for name in old_names:
                self._names.setdefault(name, None)
            kind = KIND_OF[type(old)]
            # A renamed object is removed and re-added, because objects may have swapped names. The kinds listed here
            # support a swap without that.
            if (
                new is None
                or must_recreate
                or (old_names != names and kind not in ("relation", "database", "role", "schema"))
            ):
                self.removed.append(Change(kind, old_database, old.id, None))
            if isinstance(old, Table):
                self._replaced.append(old)
        version = self._catalog.coordinator.cluster_version
        self.writes[key] = None if new is None else codec.encode_row(database, new, version)
        if new is not None:
            self._names.update(dict.fromkeys(names, codec.encode(new.id)))
            self.made.append(Change(KIND_OF[type(new)], database, new.id, new))

    def _with_local_timestamps(self, database: int, table: Table, filled: set[int]) -> Table:
        """Return the table with this cluster's timestamps instead of the primary's (rule R9)."""
        snapshot = self._catalog.snapshot_of(database)
        known = None if snapshot is None else snapshot.table_by_id(table.id)
        if known is None and storage_number(table) in filled:
            self.ahead.append(storage_number(table))
        return replace(table, readable_from={} if known is None else known.readable_from)

    def lost(self) -> list[codec.Dropped]:
        """Return drop markers for the rows and index entries that nothing refers to after these changes."""
        living = [change.descriptor for change in self.made if isinstance(change.descriptor, Table)]
        living += tables_in(self._aside)
        if _places(self._replaced) <= _places(living):
            return []
        changed = {change.id for change in (*self.removed, *self.made) if change.kind == "relation"}
        for database in self._catalog.databases():
            relations = self._catalog.current(database.name).relations()
            living += [one for one in relations if isinstance(one, Table) and one.id not in changed]
        referenced = _places(living)
        guards = {(storage_number(one), key.constraint_oid) for one in living for key in one.indexes if key.guarded}
        guards |= referenced  # if the primary's history has diverged, a constraint's oid may be an index's number
        found = []
        for table in each(self._replaced):
            if orphaned := _places([table]) - referenced:
                numbers = tuple(sorted(number for _, number in orphaned))
                found.append(codec.Dropped(_keeping_guard_keys(table, guards), numbers))
                referenced |= orphaned
        return found


def _may_be_reused_oid(old: Descriptor, new: Descriptor) -> bool:
    """Whether to drop and recreate a changed object, because a diverged primary may have reused its oid."""
    if isinstance(old, Role):  # dropping a role terminates its sessions
        return old.name != new.name
    return not isinstance(old, Database | Schema)


def _keeping_guard_keys(table: Table, guards: set[tuple[int, int]]) -> Table:
    """Return the table to put into a drop marker, changed so that the purge does not delete the given guard keys.

    Guard keys are the keys that belong to a deferrable or exclusion constraint, under its oid. REINDEX replaces the
    constraint's index, but not these keys.
    """
    storage = storage_number(table)
    indexes = tuple(
        replace(index, deferrable=False, exclusion=()) if (storage, index.constraint_oid) in guards else index
        for index in table.indexes
    )
    return replace(table, indexes=indexes)


def _places(tables: list[Table], counts: Callable[[Index], bool] = lambda _: True) -> set[tuple[int, int]]:
    """Return the (storage number, index number) that identifies each index of the tables in keys."""
    return {(storage_number(table), index.number) for table in each(tables) for index in table.indexes if counts(index)}


def _private_oids(changed: list[Descriptor], aside: Versions) -> set[int]:
    """Return the oids of the objects that only the primary can use: temporary objects and subscriptions."""
    known = [codec.decode_row(row)[1] for key, row in aside.items() if row and key.startswith(codec.CATALOG_PREFIX)]
    objects = [*changed, *known]
    temporary = {found.id for found in objects if isinstance(found, Schema) and found.temporary_session}
    return {
        oid
        for found in each(objects)
        if isinstance(found, Subscription) or not temporary.isdisjoint((found.id, getattr(found, "schema_id", 0)))
        for oid in own_oids(found)
    }


def _without_private(found: Descriptor, private: set[int]) -> Descriptor | None:
    """Return an object without its links to private objects, or None if it is private or part of a private one."""
    if not private or isinstance(found, Database):
        return found
    if found.id in private:
        return None
    try:
        new, _ = pruned(found, lambda reference: reference.kind is not Kind.LINK or reference.oid not in private)
    except MissingError:
        return None
    return replace(new, inheritance=None) if isinstance(new, Table) and new.inheritance == Inheritance() else new
