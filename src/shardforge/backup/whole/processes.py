"""Prepares every process for a restore of a whole cluster, in which objects keep their original oids.

This cluster may already have allocated the same oids. So each process discards the oids that it has reserved, and
terminates the sessions of roles whose oids now denote other roles.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from shardforge.errors import TransactionError
from shardforge.rpc.calls import NOTHING, Method
from shardforge.sql.catalog.sharing.journal import Revision

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

RELEASE_OIDS: Final = Method("restore.release_oids", NOTHING, list[int])
"""Makes a process release its reserved oids. The response lists its sessions that have uncommitted DDL."""


def serve_restores(instance: Instance) -> None:
    """Register this process's handlers for restores that run in any process."""
    instance.store.coordinator.membership.calls.answer(RELEASE_OIDS, lambda _sender, _: _release(instance))
    instance.catalog.listeners.append(partial(_end_replaced_sessions, instance))


async def release_oids(instance: Instance) -> None:
    """Ensure that every object committed from now on gets its oid from the counter's current value or later.

    Raises TransactionError 40001 if a session has uncommitted DDL.
    """
    others = await instance.store.coordinator.membership.calls.everywhere(RELEASE_OIDS, None)
    sessions = [pid for pids in (await _release(instance), *others.values()) for pid in pids]
    if sessions:
        hint = "End its transaction, and run the restore again."
        raise TransactionError(f"session {sessions[0]} has uncommitted definitions", "40001", hint=hint)


async def _release(instance: Instance) -> list[int]:
    instance.catalog.forget_reserved()
    return [pid for pid, session in instance.sessions.items() if session.overlay and session.overlay.changes]


def _end_replaced_sessions(instance: Instance, revision: Revision) -> None:
    """Terminate the sessions of replaced roles. A session holds roles by oid, and must not become another role.

    Only a restore and a standby's comparison remove a role's oid and then reuse it.
    """
    removed: set[int] = set()
    is_restore = False
    for change in revision.changes:
        if change.kind == "role" and change.descriptor is None:
            removed.add(change.id)
        elif change.kind == "role" and change.id in removed:
            is_restore = True
    for session in instance.node_sessions().values() if is_restore else ():
        if removed & session.settings.role_oids():
            instance.interrupt_session(session, True)
