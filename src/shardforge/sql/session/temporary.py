"""A session's temporary objects: they are in a schema of its own, and go with it.

Sessions do not wait for that: whoever has left is gone at once. What the sessions of an earlier leader term have left
is dropped after the roll call, unless they have claimed it (`claims`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.descriptors import SUPERUSER
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.state import SessionState

TRIES: Final = 10
PAUSE_SECONDS: Final = 1.0
"""Between them: longer than most elections take."""

log = logging.getLogger("shardforge.catalog")


class Dropper(Protocol):
    """A session of the server's own, which drops the schema of one that has ended."""

    async def execute(self, text: str) -> object: ...
    async def close(self) -> None: ...


def schema_of(session: SessionState) -> str:
    """The name of the session's temporary schema; "" when it has none."""
    return f"{TEMPORARY_PREFIX}{session.process_id}" if oid_of(session, committed=False) else ""


def oid_of(session: SessionState, *, committed: bool) -> int:
    """The oid of the session's temporary schema; 0 when it has none. `committed`: before its transaction."""
    catalog = session.instance.catalog
    if session.instance.reads_past or catalog.database_named(session.database) is None:
        return 0
    snapshot = catalog.current(session.database) if committed else session.catalog
    schema = snapshot.schema_by_name(f"{TEMPORARY_PREFIX}{session.process_id}")
    return 0 if schema is None else schema.id


async def discard(session: SessionState, execute: Callable[[str], Awaitable[object]]) -> None:
    """DISCARD TEMP: drop them in the session's transaction."""
    name = schema_of(session)
    if name:
        notices = len(session.notices)
        with session.settings.acting_as(session.catalog.role_by_id(SUPERUSER)):  # the schema's owner
            await execute(f"DROP SCHEMA {name} CASCADE")
        del session.notices[notices:]  # of what went with it


def drop_in_background(session: SessionState, new_session: Callable[..., Dropper]) -> None:
    """Have a new session drop the temporary objects of a session that has ended."""
    name = schema_of(session)
    if name and not session.instance.claims.ended:
        session.instance.spawn(drop_left(session.instance, new_session, session.database, name))


async def drop_left(instance: Instance, new_session: Callable[..., Dropper], database: str, name: str) -> None:
    """Drop the schema of a session that has ended, in a new session of its owner, the first superuser."""
    failure: DatabaseError | None = None
    for _ in range(TRIES):
        if instance.catalog.database_named(database) is None:
            return  # it is gone, with all that was in it
        owner = instance.catalog.current(database).role_by_id(SUPERUSER)
        assert owner is not None, "the first role cannot be dropped"
        session = new_session(instance, user=owner.name, database=database)
        try:
            await preemptible(session.execute(f"DROP SCHEMA IF EXISTS {name} CASCADE"))
        except DatabaseError as error:
            failure = error
        else:
            return
        finally:
            await session.close()
        if instance.claims.ended:
            return  # a commit that is cancelled ends with 40003; the next leader drops what is left
        await instance.clock.sleep(PAUSE_SECONDS)
    log.warning("the temporary tables of a session that has ended stay for now: %s", failure)
