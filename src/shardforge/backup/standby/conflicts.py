"""The table locks of a standby's step. Readers that hold them up for too long are ended, as in PostgreSQL."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.descriptors import ForeignKey, Table, Trigger
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.inheritance import Inheritance
from shardforge.sql.catalog.kinds import Change, Descriptor
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.session.cluster.backends import Backends
from shardforge.sql.session.cluster.lock_view import LockView

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

GRACE_SECONDS: Final = 10.0
"""How long a step waits for readers. New readers of its tables wait behind it meanwhile."""
_AGAIN_SECONDS: Final = 0.5
_UNREAD: Final = ("version", "comment", "column_comments", "acl", "column_acls")
"""The fields of all relations whose change disturbs no reader. A change of a field that is not named here does."""
_GROWING: Final = (
    *("indexes", "foreign_keys", "triggers", "partitions"),
    *("referenced_by", "foreign_keys_off", "constraint_comments", "options", "row_estimate", "readable_from"),
)
"""The same for a table that has lost none of its parts. A CHECK is not among them, because plans rely on it."""

log = logging.getLogger("shardforge.standby")


async def lock_changed(instance: Instance, owner: LockOwner, changes: Sequence[Change]) -> None:
    """Return when nobody uses the relations whose change a reader cannot bear (rule R7).

    The same holds for the databases that go or get other names. Other changes need only the catalog's mark (rule R9),
    because a standby has no writers.
    """
    catalog = instance.catalog
    oids: set[int] = set()
    closed: list[str] = []
    for change in changes:
        if change.kind == "relation":
            inside = catalog.snapshot_of(change.database_id)
            old = None if inside is None else inside.relations_by_id.get(change.id)
            if old is not None and not is_borne(old, change.descriptor):
                oids.add(change.id)
        elif change.kind == "database":
            inside = catalog.snapshot_of(change.id)
            if inside is not None and (change.descriptor is None or change.descriptor.name != inside.database.name):
                oids.add(change.id)
                closed.append(inside.database.name)
    if not oids:
        return

    async def acquire() -> None:
        for oid in sorted(oids):
            await catalog.locks.acquire(owner, oid, TableLockMode.ACCESS_EXCLUSIVE)

    acquiring = spawn(acquire())
    try:
        await asyncio.wait({acquiring}, timeout=GRACE_SECONDS)
        while not acquiring.done():
            await _end(instance, await run_preemptible(_holders, instance, oids))
            await asyncio.wait({acquiring}, timeout=_AGAIN_SECONDS)
        acquiring.result()
    finally:
        await cancel_all([acquiring])
    for name in closed:  # logins wait for the lock
        while users := await Backends(instance).users_of(name):
            await _end(instance, users)
            await instance.clock.sleep(_AGAIN_SECONDS)


def is_borne(old: Descriptor, new: Descriptor | None) -> bool:
    """Whether a reader may go on with a relation's old descriptor, as it does during the same DDL elsewhere. PURE."""
    if isinstance(old, Table) and isinstance(new, Table):
        if not (_parts(old) <= _parts(new) and all(index in _read_indexes(new) for index in _read_indexes(old))):
            return False
        new = replace(new, **{name: getattr(old, name) for name in _GROWING})
        new = replace(new, inheritance=old.inheritance) if _descent(old) == _descent(new) else new
    if new is None or type(new) is not type(old):
        return False
    return replace(new, **{name: getattr(old, name) for name in _UNREAD if hasattr(old, name)}) == old


def _parts(table: Table) -> set[int]:
    """The oids of what belongs to a table, without its indexes. A dump fails if one of them goes while it runs."""
    named: list[ForeignKey | Trigger] = [*table.foreign_keys, *table.triggers]
    children = () if table.inheritance is None else table.inheritance.children
    return {*(part.oid for part in named), *table.partitions, *children}


def _read_indexes(table: Table) -> list[Index]:
    """The indexes that queries read, without what only describes them."""
    plain = (index for index in table.indexes if index.state == "public")
    return [replace(index, name="", comment=None, clustered=False, options=(), parent=0) for index in plain]


def _descent(table: Table) -> Inheritance:
    return replace(table.inheritance or Inheritance(), children=())


def _holders(instance: Instance, oids: Collection[int]) -> list[int]:
    return sorted({pid for pid, oid, _, granted in LockView(instance, 0).tables() if granted and oid in oids})


async def _end(instance: Instance, process_ids: Iterable[int]) -> None:
    backends = Backends(instance)
    for process_id in process_ids:
        if (identity := await backends.identify(process_id)) is not None:
            log.warning("session %s is ended: it uses an object that the primary has changed", process_id)
            await backends.interrupt(process_id, identity, terminate=True)
