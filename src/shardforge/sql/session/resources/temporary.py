"""Manages a session's temporary objects, which live in a per-session schema and are dropped when it ends.

The session does not wait for the drop, which an internal session performs in the background. The controller, which is
the process that manages the cluster, drops the schemas left behind by the sessions of a dead process.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.descriptors import SUPERUSER, Schema
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.state import SessionState
from shardforge.txn.store import Store

TRIES: Final = 10
PAUSE_SECONDS: Final = 1.0
"""Interval between attempts to drop a schema. It is longer than most leader elections take."""
UNLOCK_SECONDS: Final = 5.0
"""Maximum time for which an ended session's advisory locks stay held while waiting for the drop.

The drop may itself be waiting for a session that waits for these locks, which deadlock detection cannot see.
"""

log = logging.getLogger("shardforge.catalog")


class Dropper(Protocol):
    """An internal session that drops the temporary schema of a session that has ended."""

    def serve_upkeep(self) -> None: ...
    async def execute(self, text: str) -> object: ...
    async def close(self) -> None: ...


def schema_of(session: SessionState) -> str:
    """Return the name of the session's temporary schema, or "" if it has none."""
    return f"{TEMPORARY_PREFIX}{session.process_id}" if oid_of(session, committed=False) else ""


def oid_of(session: SessionState, *, committed: bool) -> int:
    """Return the oid of the session's temporary schema, or 0. With `committed`, uncommitted DDL is ignored."""
    before = session.instance.catalog.snapshot_of(session.database_id)
    if session.instance.is_stale or before is None:
        return 0
    snapshot = before if committed else session.catalog
    schema = snapshot.schema_by_name(f"{TEMPORARY_PREFIX}{session.process_id}")
    return 0 if schema is None else schema.id


@contextmanager
def silently(session: SessionState) -> Iterator[None]:
    """Suppress the session's notices. PostgreSQL does not report what is dropped along with a temporary object."""
    before, session.muted = session.muted, True
    try:
        yield
    finally:
        session.muted = before


async def discard(session: SessionState, execute: Callable[[str], Awaitable[object]]) -> None:
    """Run DISCARD TEMP: drop the temporary objects in the session's transaction."""
    name = schema_of(session)
    if name:
        # The superuser owns the schema.
        with silently(session), session.settings.acting_as(session.catalog.role_by_id(SUPERUSER)):
            await execute(f"DROP SCHEMA {name} CASCADE")


def drop_in_background(session: SessionState, new_session: Callable[..., Dropper]) -> asyncio.Task[None] | None:
    """Drop an ended session's temporary objects, if it has any, in a new background session."""
    name = schema_of(session)
    if not name:
        return None
    session.instance.process_ids.reserved.add(session.process_id)
    return session.instance.tasks.spawn(_drop_own(session, new_session, name))


async def unlock_after(dropping: asyncio.Task[None] | None, unlock: Callable[[], None]) -> None:
    """Release the advisory locks of an ended session once its temporary objects have been dropped."""
    try:
        if dropping is not None:
            await asyncio.wait({dropping}, timeout=UNLOCK_SECONDS)
    finally:
        unlock()


async def _drop_own(session: SessionState, new_session: Callable[..., Dropper], name: str) -> None:
    if await _drop(session.instance, new_session, session.database, name):
        session.instance.process_ids.reserved.discard(session.process_id)


def start_orphan_cleanup(instance: Instance, store: Store, new_session: Callable[..., Dropper]) -> None:
    """Clean up the temporary schemas that dead processes have left behind.

    Their process ids are reserved, so that no new session gets one. The schemas are dropped while this process is the
    controller.
    """
    peers, died = instance.catalog.peers, asyncio.Event()
    instance.process_ids.reserved.update(schema.temporary_session for _, schema in _all_schemas(instance))
    peers.on_death.append(lambda _incarnation: died.set())

    async def drop_orphans() -> None:
        died.clear()
        for database, schema in _all_schemas(instance):
            has_owner = await store.membership.is_listed(schema.temporary_start)
            store.membership.check()
            if not has_owner and META_SHARD not in store.coordinator.frozen:
                await _drop(instance, new_session, database, schema.name)

    store.start(
        Job("temporary schemas", Lifetime.CONTROLLER, drop_orphans, died.wait, at_once=True, backoff=(0.2, 2.0))
    )


def _all_schemas(instance: Instance) -> list[tuple[str, Schema]]:
    """Return the temporary schemas of all processes, each with the name of its database."""
    catalog = instance.catalog
    names = [database.name for database in catalog.databases()]
    return [(name, schema) for name in names for schema in catalog.current(name).schemas() if schema.temporary_session]


async def _drop(instance: Instance, new_session: Callable[..., Dropper], database: str, name: str) -> bool:
    """Drop an ended session's schema as its owner, the bootstrap superuser. Returns whether it is gone."""
    failure: DatabaseError | None = None
    for _ in range(TRIES):
        if instance.catalog.database_named(database) is None:
            return True  # the database was dropped, and the schema with it
        owner = instance.catalog.current(database).role_by_id(SUPERUSER)
        assert owner is not None, "the first role cannot be dropped"
        session = new_session(instance, user=owner.name, database=database)
        session.serve_upkeep()
        try:
            await preemptible(session.execute(f"DROP SCHEMA IF EXISTS {name} CASCADE"))
        except DatabaseError as error:
            failure = error
        else:
            return True
        finally:
            await session.close()
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise asyncio.CancelledError  # a cancelled commit returns its outcome instead of raising
        await instance.clock.sleep(PAUSE_SECONDS)
    log.warning("could not drop the temporary tables of an ended session: %s", failure)
    return False
