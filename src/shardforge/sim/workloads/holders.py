"""Checks that a session never continues after silently losing its advisory lock or other session state.

Each session takes an advisory lock, and writes its own number to the row that the lock protects. It then rereads that
row through a prepared statement, and sometimes reads a temporary table. Finding another number means that two sessions
held the lock at once, or that the temporary table was lost.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

LOCKS = 2
LOOKS_MAX = 12
PAUSE_SECONDS_MAX = 0.3
REST_SECONDS_MAX = 1.0
"""The maximum pause between a client's sessions.

The pauses leave each lock free at times. A bug that wrongly grants a lock could otherwise never show.
"""
SECONDS = 20.0
"""The client timeout. It is long because a session can be slow to reach a new leader."""


@dataclass(slots=True)
class Holder:
    """The plan of one session: its number, the lock that it takes, and how many reads (`looks`) it makes."""

    number: int
    lock: int
    looks: int


class Holders:
    """A lock's holder writes its own number to the lock's row, and must find it there until it releases the lock."""

    def __init__(self) -> None:
        self._sessions = 0
        self._anomalies: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create a row for each lock, and a table that the temporary tables shadow."""
        await session.execute("CREATE TABLE IF NOT EXISTS guarded (id int PRIMARY KEY, holder int)")
        await session.execute("CREATE TABLE IF NOT EXISTS own (id int PRIMARY KEY, holder int)")
        await session.execute(f"INSERT INTO guarded SELECT generate_series(1, {LOCKS}), 0 ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Run one session from start to finish."""
        self._sessions += 1
        holder = Holder(self._sessions, client.random.randint(1, LOCKS), client.random.randint(1, LOOKS_MAX))
        await client.visit(lambda session: self._hold(client, session, holder), SECONDS)
        await asyncio.sleep(client.random.uniform(0, REST_SECONDS_MAX))

    async def _hold(self, client: Client, session: Session, holder: Holder) -> None:
        number, lock = holder.number, holder.lock
        if await rows_of(session, "SELECT pg_try_advisory_lock($1)", lock) != [(True,)]:
            return
        await session.execute("UPDATE guarded SET holder = $1 WHERE id = $2", (number, lock))
        await session.execute(f"PREPARE look AS SELECT holder FROM guarded WHERE id = {lock}")
        queries = ["EXECUTE look"]
        if client.random.random() < 0.5:
            await session.execute(f"CREATE TEMP TABLE own AS SELECT 1 AS id, {number} AS holder")
            queries.append("SELECT holder FROM own WHERE id = 1")
        for _ in range(holder.looks):
            await asyncio.sleep(client.random.uniform(0, PAUSE_SECONDS_MAX))
            query = client.random.choice(queries)
            found = await _seen(session, query)
            if found not in (None, [(number,)]):
                self._anomalies.append(f"session {number} has lock {lock}, and {query} gives {found}")
        if client.random.random() < 0.5 and await rows_of(session, f"SELECT pg_advisory_unlock({lock})") != [(True,)]:
            self._anomalies.append(f"session {number} has lost lock {lock}, and was not told")

    async def judge(self, session: Session) -> list[str]:
        """Check that no two sessions held a lock at once, and that none continued after losing its state."""
        return self._anomalies


async def _seen(session: Session, sql: str) -> list[tuple[Any, ...]] | None:
    """Run a query. Returns None if it failed because of a leader failure that the session survives."""
    try:
        return await rows_of(session, sql)
    except DatabaseError as error:
        if error.sqlstate not in ("40001", "40003"):
            raise
    return None
