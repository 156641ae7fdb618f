"""The table locks of a standby's step. Readers that hold them up for too long are ended, as in PostgreSQL."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from shardforge.scheduler.waiting import cancel_all
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.snapshot import Change
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.session.cluster.backends import Backends
from shardforge.sql.session.cluster.lock_view import LockView

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

GRACE_SECONDS: Final = 10.0
"""How long a step waits for readers. New readers of its tables wait behind it meanwhile."""
_AGAIN_SECONDS: Final = 0.5

log = logging.getLogger("shardforge.standby")


async def lock_changed(instance: Instance, owner: LockOwner, changes: Sequence[Change]) -> None:
    """Return when nobody uses the relations that change (rule R7), nor the databases that go or get other names."""
    catalog = instance.catalog
    oids: set[int] = set()
    closed: list[str] = []
    for change in changes:
        if change.kind == "relation":
            inside = catalog.snapshot_of(change.database_id)
            if inside is not None and change.id in inside.relations_by_id:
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

    acquiring = asyncio.ensure_future(acquire())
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


def _holders(instance: Instance, oids: Collection[int]) -> list[int]:
    return sorted({pid for pid, oid, _, granted in LockView(instance, 0).tables() if granted and oid in oids})


async def _end(instance: Instance, process_ids: Iterable[int]) -> None:
    backends = Backends(instance)
    for process_id in process_ids:
        if (identity := await backends.identify(process_id)) is not None:
            log.warning("session %s is ended: it uses an object that the first cluster has changed", process_id)
            await backends.interrupt(process_id, identity, terminate=True)
