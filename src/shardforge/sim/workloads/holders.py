"""Sessions that hold an advisory lock for a while, and have a temporary table and a statement of PREPARE meanwhile."""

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
"""Between two sessions. A lock has to be free now and then, or nobody could claim it wrongly."""
SECONDS = 20.0
"""A client waits so long: its session may reach the next leader late."""


@dataclass(slots=True)
class Holder:
    """One session."""

    number: int
    lock: int
    looks: int


class Holders:
    """A lock's holder writes its own number beside it, and finds that number there until it gives the lock back."""

    def __init__(self) -> None:
        self._sessions = 0
        self._wrong: list[str] = []

    async def prepare(self, session: Session) -> None:
        """A row for each lock, and a table that the temporary ones hide."""
        await session.execute("CREATE TABLE IF NOT EXISTS guarded (id int PRIMARY KEY, holder int)")
        await session.execute("CREATE TABLE IF NOT EXISTS own (id int PRIMARY KEY, holder int)")
        await session.execute(f"INSERT INTO guarded SELECT generate_series(1, {LOCKS}), 0 ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """One session from its beginning to its end."""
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
        looks = ["EXECUTE look"]
        if client.random.random() < 0.5:
            await session.execute(f"CREATE TEMP TABLE own AS SELECT 1 AS id, {number} AS holder")
            looks.append("SELECT holder FROM own WHERE id = 1")
        for _ in range(holder.looks):
            await asyncio.sleep(client.random.uniform(0, PAUSE_SECONDS_MAX))
            look = client.random.choice(looks)
            found = await _seen(session, look)
            if found not in (None, [(number,)]):
                self._wrong.append(f"session {number} has lock {lock}, and {look} gives {found}")
        if client.random.random() < 0.5 and await rows_of(session, f"SELECT pg_advisory_unlock({lock})") != [(True,)]:
            self._wrong.append(f"session {number} has lost lock {lock}, and was not told")

    async def judge(self, session: Session) -> list[str]:
        """No two sessions had a lock at once, and none went on without what it had."""
        return self._wrong


async def _seen(session: Session, sql: str) -> list[tuple[Any, ...]] | None:
    """None: the statement has failed with its leader, and the session goes on."""
    try:
        return await rows_of(session, sql)
    except DatabaseError as error:
        if error.sqlstate not in ("40001", "40003"):
            raise
    return None
