"""Tests distributed deadlock detection with transactions that take row, table and advisory locks.

Transactions on the table `crossing` lock in random order, so they deadlock. Those on `orderly` lock rows in ascending
order, so a deadlock reported there is a false positive.
"""

from __future__ import annotations

import asyncio
from collections import Counter

from shardforge.errors import DatabaseError
from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

ROWS = 4
THINKING_SECONDS = 0.05
PATIENCE_SECONDS = 45.0
"""The timeout for a transaction. No fault can make one wait this long."""
_OTHER_LOCKS = (
    "LOCK TABLE crossing IN SHARE MODE",
    "SELECT true FROM pg_advisory_xact_lock(40)",
    "SELECT id FROM crossing WHERE id = 0 FOR SHARE",
)


class Deadlocks:
    """Checks that every deadlock is resolved, that its victim leaves no changes, and that none is falsely reported."""

    def __init__(self) -> None:
        self._anomalies: list[str] = []
        self._added: Counter[tuple[str, int, str]] = Counter()
        """The increments by table, row and outcome."""

    async def prepare(self, session: Session) -> None:
        """Create counters set to zero. `crossing` is locked in any order, and `orderly` in ascending id order."""
        for table in ("crossing", "orderly"):
            await session.execute(f"CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY, n int)")
            await session.execute(f"INSERT INTO {table} SELECT generate_series(0, {ROWS}), 0 ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Increment two or three counters."""
        random, loop = client.random, asyncio.get_running_loop()
        table, rows = "crossing", random.sample(range(ROWS), random.randint(2, 3))
        if random.random() < 0.4:
            table, rows = "orderly", sorted(rows)
        statements = [f"UPDATE {table} SET n = n + 1 WHERE id = {row}" for row in rows]
        if table == "crossing" and random.random() < 0.4:
            statements.insert(random.randrange(len(rows)), random.choice(_OTHER_LOCKS))

        async def add(session: Session) -> None:
            await session.execute("BEGIN")
            try:
                for statement in statements:
                    await session.execute(statement)
                    await asyncio.sleep(random.uniform(0, THINKING_SECONDS))
            except DatabaseError as error:
                if error.sqlstate == "40P01" and table == "orderly":
                    self._anomalies.append(f"a deadlock was reported where none can be: {statements}")
                raise
            await session.execute("COMMIT")

        began = loop.time()
        answer = await client.attempt(add, seconds=PATIENCE_SECONDS)
        if loop.time() - began >= PATIENCE_SECONDS:
            self._anomalies.append(f"a transaction waited without end: {statements}")
        self._added.update((table, row, answer.outcome) for row in rows)

    async def judge(self, session: Session) -> list[str]:
        """Check that each counter includes all acknowledged increments and no rejected ones."""
        anomalies = list(self._anomalies)
        for table in ("crossing", "orderly"):
            for row, count in await rows_of(session, f"SELECT id, n FROM {table}"):
                acknowledged = self._added[table, row, "ok"]
                if not acknowledged <= count <= acknowledged + self._added[table, row, "unknown"]:
                    anomalies.append(f"row {row} of {table} is {count} after {acknowledged} acknowledged increments")
        return anomalies
