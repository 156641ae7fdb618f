"""Acquires the table locks that a standby cluster needs before it applies DDL from the primary's backup (a *step*).

As in PostgreSQL, readers that block the step for too long are terminated.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import Inheritance
from shardforge.sql.catalog.kinds import Change, Descriptor
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.session.cluster.backends import Backends
from shardforge.sql.session.cluster.lock_view import LockView

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

GRACE_SECONDS: Final = 10.0
"""How long a step waits for readers. Meanwhile, new readers of its tables queue behind it."""
_RETRY_SECONDS: Final = 0.5
_HARMLESS_FIELDS: Final = ("version", "comment", "implied_comments", "column_comments", "acl", "column_acls")
"""The fields of any relation that can change without affecting readers. See also `_ADDITIVE_FIELDS`."""
_ADDITIVE_FIELDS: Final = (
    *("indexes", "foreign_keys", "triggers", "partitions", "column_storage"),
    *("referenced_by", "foreign_keys_off", "constraint_comments", "options", "row_estimate", "readable_from"),
)
"""More fields that can change without affecting readers, provided that the table has lost none of its parts.

CHECK constraints are not included, because plans rely on them.
"""

log = logging.getLogger("shardforge.standby")


async def lock_changed(instance: Instance, owner: LockOwner, changes: Sequence[Change]) -> None:
    """Lock the relations whose changes conflict with readers, waiting until none is in use (rule R7).

    Databases that are dropped or renamed are locked too. A standby has no writers, so other changes need no lock. It is
    enough that their commit marks the catalog in every process, which makes readers refresh it (rule R9).
    """
    catalog = instance.catalog
    oids: set[int] = set()
    closed_databases: list[str] = []
    for change in changes:
        if change.kind == "relation":
            snapshot = catalog.snapshot_of(change.database_id)
            old = None if snapshot is None else snapshot.relations_by_id.get(change.id)
            if old is not None and not is_reader_compatible(old, change.descriptor):
                oids.add(change.id)
        elif change.kind == "database":
            snapshot = catalog.snapshot_of(change.id)
            if snapshot is not None and (change.descriptor is None or change.descriptor.name != snapshot.database.name):
                oids.add(change.id)
                closed_databases.append(snapshot.database.name)
    if not oids:
        return

    async def acquire() -> None:
        for oid in sorted(oids):
            await catalog.locks.acquire(owner, oid, TableLockMode.ACCESS_EXCLUSIVE)

    acquiring = spawn(acquire())
    try:
        await asyncio.wait({acquiring}, timeout=GRACE_SECONDS)
        while not acquiring.done():
            await _terminate_sessions(instance, await run_preemptible(_holders, instance, oids))
            await asyncio.wait({acquiring}, timeout=_RETRY_SECONDS)
        acquiring.result()
    finally:
        await cancel_all([acquiring])
    for name in closed_databases:  # new logins wait for the lock
        while users := await Backends(instance).users_of(name):
            await _terminate_sessions(instance, users)
            await instance.clock.sleep(_RETRY_SECONDS)


def is_reader_compatible(old: Descriptor, new: Descriptor | None) -> bool:
    """Whether a reader can keep using a relation's old descriptor, as it can during the same DDL on a primary. PURE."""
    if isinstance(old, Table) and isinstance(new, Table):
        if not (_parts(old) <= _parts(new) and all(index in _public_indexes(new) for index in _public_indexes(old))):
            return False
        new = replace(new, **{name: getattr(old, name) for name in _ADDITIVE_FIELDS})
        new = replace(new, inheritance=old.inheritance) if _descent(old) == _descent(new) else new
    if new is None or type(new) is not type(old):
        return False
    return replace(new, **{name: getattr(old, name) for name in _HARMLESS_FIELDS if hasattr(old, name)}) == old


def _parts(table: Table) -> set[int]:
    """Return the oids of a table's parts, except its indexes. A dump fails if one is dropped while it runs."""
    named: list[ForeignKey | Trigger] = [*table.foreign_keys, *table.triggers]
    children = () if table.inheritance is None else table.inheritance.children
    return {*(part.oid for part in named), *table.partitions, *children}


def _public_indexes(table: Table) -> list[Index]:
    """Return the indexes that queries read, without their purely descriptive fields."""
    plain = (index for index in table.indexes if index.state == "public")
    return [replace(index, name="", comment=None, clustered=False, options=(), parent=0) for index in plain]


def _descent(table: Table) -> Inheritance:
    return replace(table.inheritance or Inheritance(), children=())


def _holders(instance: Instance, oids: Collection[int]) -> list[int]:
    return sorted({pid for pid, oid, _, granted in LockView(instance, 0).tables() if granted and oid in oids})


async def _terminate_sessions(instance: Instance, process_ids: Iterable[int]) -> None:
    backends = Backends(instance)
    for process_id in process_ids:
        if (identity := await backends.identify(process_id)) is not None:
            log.warning("terminating session %s: it uses an object that the primary has changed", process_id)
            await backends.interrupt(process_id, identity, terminate=True)
