"""Rooms are booked, moved and cancelled under exclusion constraints. No two bookings of a room may overlap."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from shardforge.errors import QueryError
from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

ROOMS = 2
DAYS = 12
THINKING_SECONDS = 0.05
EXCLUDED = "23P01"
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
TIMINGS = {"bookings": "", "late_bookings": "DEFERRABLE INITIALLY DEFERRED"}


class Bookings:
    """Transactions of a few changes, at all levels. Some of them take a change back by a savepoint."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._last_id = 0

    async def prepare(self, session: Session) -> None:
        """One table is checked after each statement, and the other at COMMIT."""
        await session.execute("CREATE EXTENSION IF NOT EXISTS btree_gist")
        for table, timing in TIMINGS.items():
            await session.execute(
                f"CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY, room int, days int4range,"
                f" EXCLUDE USING gist (room WITH =, days WITH &&) {timing})"
            )

    async def step(self, client: Client) -> None:
        """One transaction, or a search for overlaps."""
        random = client.random
        if random.random() < 0.3:
            found = await client.attempt(self._overlaps)
            self.wrong += found.value or []
            return
        table = random.choice(list(TIMINGS))
        changes = [self._draw_change(table, client) for _ in range(random.randint(1, 2))]
        if random.random() < 0.2:
            changes[1:1] = ["SAVEPOINT s", self._draw_change(table, client), "ROLLBACK TO s"]
        level, pause = random.choice(LEVELS), random.uniform(0, THINKING_SECONDS)
        await client.attempt(lambda session: self._change(session, level, changes, pause))

    def _draw_change(self, table: str, client: Client) -> str:
        random = client.random
        chance, room, day = random.random(), random.randint(1, ROOMS), random.randrange(DAYS)
        days = f"int4range({day}, {day + random.randint(1, DAYS // 2)})"
        self._last_id += 1
        if chance < 0.35:
            return f"DELETE FROM {table} WHERE room = {room} AND days && {days}"
        if chance < 0.5:
            newest = f"(SELECT max(id) FROM {table} WHERE room = {room})"
            assignment = random.choice([f"days = {days}", f"id = {self._last_id}"])
            return f"UPDATE {table} SET {assignment} WHERE id = {newest}"
        clause = " ON CONFLICT DO NOTHING" if chance < 0.7 and not TIMINGS[table] else ""
        return f"INSERT INTO {table} VALUES ({self._last_id}, {room}, {days}){clause}"

    async def _change(self, session: Session, level: str, changes: Sequence[str], pause: float) -> None:
        await session.execute(f"BEGIN ISOLATION LEVEL {level}")
        try:
            for change in changes:
                await session.execute(change)
                await asyncio.sleep(pause)
            await session.execute("COMMIT")
        except QueryError as error:
            if error.sqlstate != EXCLUDED:
                raise
            await session.execute("ROLLBACK")

    async def _overlaps(self, session: Session) -> list[str]:
        found: list[str] = []
        for table in TIMINGS:
            pairs = (
                f"SELECT a.id, b.id FROM {table} a JOIN {table} b USING (room) WHERE a.id < b.id AND a.days && b.days"
            )
            found += [f"the {table} {one} and {other} overlap" for one, other in await rows_of(session, pairs)]
        return found

    async def judge(self, session: Session) -> list[str]:
        """The overlaps that readers saw, and those of the final state."""
        return [*self.wrong, *await self._overlaps(session)]
