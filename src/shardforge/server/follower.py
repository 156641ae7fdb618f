"""Decides at login whether a session gets *follower reads*: slightly stale, read-only access to this node's replicas.

Such a session reads at a closed timestamp, up to which no more commits can appear. It asks for this with the
consistency level `bounded` or `eventual`.

A session that writes must never be refused (25006) because of a default. So a session that itself requests one of these
levels gets follower reads unless it declares that it writes. If the level is only the default of the role or the
cluster, the session or its role must also set `default_transaction_read_only`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from shardforge.errors import QueryError
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.session.settings.parameters import normalized
from shardforge.sql.session.settings.values import LEVEL

if TYPE_CHECKING:
    from shardforge.server.sessions import Sessions
    from shardforge.sql.session.instance import Instance

READ_ONLY = "default_transaction_read_only"


def level_for(given: Mapping[str, str], role: Mapping[str, str], cluster: str) -> str:
    """Return the consistency level at which a follower may serve a session, or "strong" if none may.

    `given` are the session's start-up settings, `role` are those of its role, and `cluster` is
    replication.consistency_level.
    """
    own = {name.lower(): value for name, value in given.items()}
    try:
        asked, writes = _kept(own, LEVEL), _kept(own, READ_ONLY)
        if asked is not None:
            return "strong" if writes == "off" else asked
        reads_only = (writes or _kept(role, READ_ONLY)) == "on"
        return (_kept(role, LEVEL) or cluster) if reads_only else "strong"
    except QueryError:
        return "strong"  # the login reports the error


def _kept(settings: Mapping[str, str], name: str) -> str | None:
    value = settings.get(name)
    return None if value is None else normalized(name, value)


async def follower_of(sessions: Sessions, user: str, database: str, given: Mapping[str, str]) -> Instance | None:
    """Return the instance for a session with follower reads, or None if the session needs strong reads."""
    stale_reads = sessions.stale_reads
    if stale_reads is None or not stale_reads.follows:
        return None
    cluster = sessions.config.replication.consistency_level
    level = level_for(given, stale_reads.defaults(user, database), cluster)
    if level == "strong":
        return None
    instance, present = await stale_reads.ready(level), sessions.instance
    if instance is not None and present is not None and _has_changed(instance, present, user, database):
        instance = await stale_reads.ready(level, present.catalog.changed)  # an old password must not log in
    if instance is None:
        return None
    role = instance.catalog.role_named(user)
    found = instance.catalog.database_named(database)
    if role is None or found is None:
        return None  # it may have been created since
    if level_for(given, session_defaults(found, role), cluster) != level:
        return None
    return instance


def _has_changed(past: Instance, present: Instance, user: str, database: str) -> bool:
    """Whether a login's role or database was altered or dropped after the timestamp of follower reads."""
    role, found = past.catalog.role_named(user), past.catalog.database_named(database)
    if role is None or found is None:
        return False
    return role != present.catalog.role_named(user) or found != present.catalog.database_named(database)
