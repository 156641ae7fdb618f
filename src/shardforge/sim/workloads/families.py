"""Parents and their children, which come and go: no child is without its parent, and no name is there twice."""

from __future__ import annotations

import asyncio

from shardforge.errors import QueryError
from shardforge.sim.clients import Client, rows_of
from shardforge.sim.workloads.queue import LEVELS
from shardforge.sql.session.session import Session

PARENTS = 3
NAMES = 5
THINKING_SECONDS = 0.08
VIOLATIONS = ("23503", "23505")
"""The SQLSTATEs of foreign key and unique violations."""


class Families:
    """Each change is a transaction that stays open for a while, so that others meet its locks, or their loss."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._children = 0

    async def prepare(self, session: Session) -> None:
        """Two tables without rows."""
        await session.execute("CREATE TABLE IF NOT EXISTS parent (id int PRIMARY KEY)")
        await session.execute(
            "CREATE TABLE IF NOT EXISTS child (id int PRIMARY KEY, parent int REFERENCES parent, name int UNIQUE)"
        )

    async def step(self, client: Client) -> None:
        """One change, or a look."""
        random = client.random
        if random.random() < 0.2:
            self.wrong += (await client.attempt(_broken)).value or []
            return
        self._children += 1
        parent, name = random.randrange(PARENTS), random.randrange(NAMES)
        change = random.choice(
            [
                f"INSERT INTO parent VALUES ({parent}) ON CONFLICT DO NOTHING",
                f"DELETE FROM parent WHERE id = {parent}",
                f"INSERT INTO child VALUES ({self._children}, {parent}, {name})",
                f"INSERT INTO child VALUES ({self._children}, {parent}, {name})",
                f"DELETE FROM child WHERE parent = {parent}",
            ]
        )
        level, pause = random.choice(LEVELS), random.uniform(0, THINKING_SECONDS)
        await client.attempt(lambda session: _change(session, level, change, pause))

    async def judge(self, session: Session) -> list[str]:
        """The anomalies that readers saw, and those of the final state."""
        return [*self.wrong, *await _broken(session)]


async def _change(session: Session, level: str, change: str, pause: float) -> None:
    await session.execute(f"BEGIN ISOLATION LEVEL {level}")
    try:
        await session.execute(change)
    except QueryError as error:
        if error.sqlstate not in VIOLATIONS:
            raise
    await asyncio.sleep(pause)
    await session.execute("COMMIT")


async def _broken(session: Session) -> list[str]:
    orphans = await rows_of(session, "SELECT id FROM child WHERE parent NOT IN (SELECT id FROM parent)")
    twice = await rows_of(session, "SELECT name + 0 FROM child GROUP BY 1 HAVING count(*) > 1")
    return [f"child {child} has no parent" for (child,) in orphans] + [
        f"name {name} is there twice" for (name,) in twice
    ]
