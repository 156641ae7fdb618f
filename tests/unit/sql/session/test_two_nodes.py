"""Connections of two nodes count together, and a node that stops in good order costs the other's nothing."""

from __future__ import annotations

import asyncpg
import pytest

from shardforge.sql.session.ddl import context as ddl_context
from tests.pairs import pair
from tests.peers import until


async def test_the_sessions_of_a_role_and_of_a_database_are_counted_at_all_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ddl_context, "ENDING_SECONDS", 0.05)
    async with pair() as both:
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE r LOGIN CONNECTION LIMIT 1")
        await admin.execute("CREATE DATABASE d")
        first = await both.connect(user="r", database="d")
        with pytest.raises(asyncpg.TooManyConnectionsError):
            await both.connect(user="r", port=both.node.address[1])
        with pytest.raises(asyncpg.ObjectInUseError):
            await admin.execute("DROP DATABASE d")
        await first.close()
        await until(lambda: not both.other.instance.sessions)
        await both.connect(user="r", port=both.node.address[1])
        await admin.execute("DROP DATABASE d")


async def test_the_connection_limit_of_a_database_counts_all_nodes_and_spares_superusers() -> None:
    async with pair() as both:
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE r LOGIN")
        await admin.execute("CREATE DATABASE d CONNECTION LIMIT 1")
        await both.connect(user="r", database="d")
        with pytest.raises(asyncpg.TooManyConnectionsError, match='for database "d"'):
            await both.connect(user="r", database="d", port=both.node.address[1])
        await both.connect(database="d")
        with pytest.raises(asyncpg.InvalidParameterValueError):
            await admin.execute("ALTER DATABASE d CONNECTION LIMIT -2")
        await admin.execute("ALTER DATABASE d CONNECTION LIMIT 3")
        await both.connect(user="r", database="d", port=both.node.address[1])


async def test_a_node_that_stops_frees_its_locks_and_ends_no_listener() -> None:
    async with pair() as both:
        listener, heard = await both.connect_to_leader(), []
        await listener.add_listener("c", lambda *told: heard.append(told[-1]))
        await (await both.connect()).execute("SELECT pg_advisory_lock(1); NOTIFY c, 'last'")
        await both.other.stop()
        await until(lambda: len(both.node.store.membership.roster) == 1)
        await listener.execute("SELECT pg_advisory_lock(1); NOTIFY c, 'own'")
        await until(lambda: heard == ["last", "own"])
