"""An ordered list with its places in a deferrable UNIQUE column: entries move, come and go; no place is taken twice."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from shardforge.errors import QueryError
from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

PLACES = 6
THINKING_SECONDS = 0.05
TAKEN_TWICE = "23505"
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")


class Queue:
    """Swaps, shifts, insertions at any place and deletions, each in a transaction that has duplicates on its way."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._entries = PLACES

    async def prepare(self, session: Session) -> None:
        """A full queue."""
        await session.execute(
            "CREATE TABLE IF NOT EXISTS queue (id int PRIMARY KEY, place int UNIQUE DEFERRABLE INITIALLY DEFERRED)"
        )
        await session.execute(
            f"INSERT INTO queue SELECT n, n FROM generate_series(1, {PLACES}) n ON CONFLICT (id) DO NOTHING"
        )

    async def step(self, client: Client) -> None:
        """One change, or a look."""
        chance, random = client.random.random(), client.random
        first, second = random.randint(1, PLACES), random.randint(1, PLACES)
        if chance < 0.2:
            found = await client.attempt(self._taken_twice)
            self.wrong += found.value or []
            return
        if chance < 0.5:
            changes = [
                f"UPDATE queue SET place = {second} WHERE place = {first}",
                f"UPDATE queue SET place = {first} WHERE place = {second} AND id % 2 = 0",
            ]
        elif chance < 0.6:
            changes = [f"UPDATE queue SET place = place % {PLACES} + 1"]
        elif chance < 0.8:
            changes = [f"DELETE FROM queue WHERE place = {first}"]
        else:
            self._entries += 1
            changes = [f"INSERT INTO queue VALUES ({self._entries}, {first})"]
        level, pause = random.choice(LEVELS), random.uniform(0, THINKING_SECONDS)
        await client.attempt(lambda session: self._change(session, level, changes, pause))

    async def _change(self, session: Session, level: str, changes: Sequence[str], pause: float) -> None:
        await session.execute(f"BEGIN ISOLATION LEVEL {level}")
        try:
            for change in changes:
                await session.execute(change)
                await asyncio.sleep(pause)
            await session.execute("COMMIT")
        except QueryError as error:
            if error.sqlstate != TAKEN_TWICE:
                raise
            await session.execute("ROLLBACK")

    async def _taken_twice(self, session: Session) -> list[str]:
        rows = await rows_of(session, "SELECT place, count(*) FROM queue GROUP BY place HAVING count(*) > 1")
        return [f"place {place} was taken {count} times" for place, count in rows]

    async def judge(self, session: Session) -> list[str]:
        """The anomalies that readers saw, and those of the final state."""
        return [*self.wrong, *await self._taken_twice(session)]
