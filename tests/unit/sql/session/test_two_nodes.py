"""Connections of two nodes count together, and a node that stops in good order costs the other's nothing."""

from __future__ import annotations

import asyncio

import asyncpg
import pytest

from shardforge.sql.session.ddl import context as ddl_context
from tests.pairs import Pair, pair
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


async def test_the_connection_limit_of_a_database_counts_all_nodes_and_spares_superusers(both: Pair) -> None:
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


async def test_force_ends_the_sessions_of_all_nodes_or_none(both: Pair) -> None:
    admin = await both.connect_to_leader()
    await admin.execute("CREATE ROLE r LOGIN; CREATE ROLE other LOGIN")
    await admin.execute("CREATE DATABASE d OWNER r")
    owner, idle = await both.connect(user="r"), await both.connect(user="r", database="d")
    holder = await both.connect(user="other", database="d", port=both.node.address[1])
    await holder.execute("CREATE TEMPORARY TABLE committed (n int)")
    await holder.execute("BEGIN; CREATE TEMPORARY TABLE t (n int); SELECT pg_advisory_lock(1)")
    waiter = asyncio.create_task((await both.connect(user="r", database="d")).execute("SELECT pg_advisory_lock(1)"))
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        await owner.execute("DROP DATABASE d (FORCE)")
    assert await idle.fetchval("SELECT 1") == 1
    await admin.execute("GRANT pg_signal_backend TO r")
    await owner.execute("DROP DATABASE d WITH (FORCE)")
    await asyncio.gather(waiter, return_exceptions=True)
    await until(lambda: idle.is_closed() and holder.is_closed())
    assert await admin.fetchval("SELECT count(*) FROM pg_stat_activity WHERE datname = 'd'") == 0
    assert await admin.fetchval("SELECT count(*) FROM pg_database WHERE datname = 'd'") == 0


async def test_terminating_with_a_timeout_returns_when_the_session_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair() as both:
        admin, warnings = await both.connect_to_leader(), []
        admin.add_log_listener(lambda _, notice: warnings.append(notice.message))
        terminate = "SELECT pg_terminate_backend($1, $2)"
        pid, stubborn = (await both.connect()).get_server_pid(), (await both.connect()).get_server_pid()
        assert await admin.fetchval(terminate, pid, 60_000) is True
        assert pid not in both.other.instance.sessions
        assert await admin.fetchval(terminate, pid, 60_000) is False
        monkeypatch.setattr(both.other.instance, "interrupt_session", lambda session, terminate: True)
        assert await admin.fetchval(terminate, stubborn, 20) is False
        with pytest.raises(asyncpg.NumericValueOutOfRangeError):
            await admin.fetchval(terminate, stubborn, -1)
        assert warnings == [
            f"PID {pid} is not a PostgreSQL backend process",
            f"backend with PID {stubborn} did not terminate within 20 milliseconds",
        ]


async def test_a_node_that_stops_frees_its_locks_and_ends_no_listener(both: Pair) -> None:
    listener, heard = await both.connect_to_leader(), []
    await listener.add_listener("c", lambda *told: heard.append(told[-1]))
    await (await both.connect()).execute("SELECT pg_advisory_lock(1); NOTIFY c, 'last'")
    await both.other.stop()
    await until(lambda: len(both.node.store.membership.roster) == 1)
    await listener.execute("SELECT pg_advisory_lock(1); NOTIFY c, 'own'")
    await until(lambda: heard == ["last", "own"])
