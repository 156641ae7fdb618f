"""Checks that a short join which runs without a snapshot still sees each commit atomically.

Writers increment a counter in two tables with one statement. Readers join the tables with a query that can be preempted
between the two reads, and must always find the counters equal.
"""

from __future__ import annotations

from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

_CHANGE = "WITH first AS (UPDATE elder SET n = n + 1 WHERE id = 1) UPDATE younger SET n = n + 1 WHERE id = 1"
_JOIN = """
    SELECT elder.n, younger.n FROM elder JOIN younger ON younger.id = elder.twin
    WHERE elder.id = 1 AND cardinality(array_remove(array_fill(elder.n, ARRAY[1000]), -1)) > 0"""
"""The function over a long array exists only to give the scheduler yield points between the two reads."""


class Twins:
    """A statement must see all of a commit or none of it, even if other work runs in the middle of the statement."""

    def __init__(self) -> None:
        self._seen: list[tuple[int, ...]] = []

    async def prepare(self, session: Session) -> None:
        """Create one row in each table."""
        for table in ("elder", "younger"):
            await session.execute(f"CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY, twin int, n int)")
            await session.execute(f"INSERT INTO {table} VALUES (1, 1, 0) ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Update both rows, or read both."""
        if client.random.random() < 0.5:
            await client.attempt(lambda session: session.execute(_CHANGE))
        else:
            self._seen += (await client.attempt(lambda session: rows_of(session, _JOIN))).value or ()

    async def judge(self, session: Session) -> list[str]:
        """Check that both rows had the same number in every read."""
        seen = [*self._seen, *await rows_of(session, _JOIN)]
        return [f"a join saw half a commit: {one} beside {other}" for one, other in seen if one != other]
