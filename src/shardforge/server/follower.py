"""Decides at login whether a session gets *follower reads*: slightly stale, read-only access to this node's replicas.

Such a session reads at a closed timestamp, below which no more commits can appear, so it need not contact the shard
leaders. The consistency levels `bounded` and `eventual` select this mode. Any write then fails with 25006.

A default must never make a session's writes fail. So the decision depends on where the level was set:

- In the session's own start-up settings: follower reads, unless they also set `default_transaction_read_only = off`.
- As the default of the role or the cluster: follower reads only if the session or its role also sets
  `default_transaction_read_only = on`.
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
    """Return the consistency level for a session's follower reads, or "strong" if it must not use them.

    `given` holds the session's start-up settings, `role` holds the defaults of its role, and `cluster` is the value of
    replication.consistency_level.
    """
    startup = {name.lower(): value for name, value in given.items()}
    try:
        requested_level, session_read_only = _kept(startup, LEVEL), _kept(startup, READ_ONLY)
        if requested_level is not None:
            return "strong" if session_read_only == "off" else requested_level
        reads_only = (session_read_only or _kept(role, READ_ONLY)) == "on"
        return (_kept(role, LEVEL) or cluster) if reads_only else "strong"
    except QueryError:
        return "strong"  # a setting is invalid, which the login itself will report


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
        return None  # the role or database may be newer than the timestamp of follower reads
    if level_for(given, session_defaults(found, role), cluster) != level:
        return None
    return instance


def _has_changed(past: Instance, present: Instance, user: str, database: str) -> bool:
    """Whether a login's role or database was altered or dropped after the timestamp of follower reads."""
    role, found = past.catalog.role_named(user), past.catalog.database_named(database)
    if role is None or found is None:
        return False
    return role != present.catalog.role_named(user) or found != present.catalog.database_named(database)
