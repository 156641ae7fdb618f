"""Sessions whose leader is another node. They share an instance, which outlives leaders."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from shardforge.sql.remote.catalog import RemoteCatalog
from shardforge.sql.remote.instance import remote_instance
from shardforge.sql.remote.session import RemoteSession

if TYPE_CHECKING:
    from shardforge.server.sessions import Sessions
    from shardforge.sql.remote.messages import News
    from shardforge.sql.remote.transaction import Leader


async def begin(sessions: Sessions, leader: Leader, news: News, host: str) -> RemoteSession:
    """A session here for one that the leader holds. Raises DatabaseError."""
    instance = sessions.remote
    if instance is None:
        instance = remote_instance(sessions.config, sessions.clock, sessions.telemetry, random.Random())
        instance.interrupt_session = sessions.interrupt_session
        sessions.remote = instance
    catalog = instance.catalog
    assert isinstance(catalog, RemoteCatalog), "a copy"
    catalog.belong_to(news.term)
    catalog.hear(news.term, news.position)  # a node without sessions is told nothing
    if catalog.position < 0 or catalog.is_old or catalog.database_named(news.database) is None:
        await catalog.catch_up(leader)
    return RemoteSession(instance, leader, news, host, sessions.remote_memory, sessions.replicas, sessions.outcomes)
