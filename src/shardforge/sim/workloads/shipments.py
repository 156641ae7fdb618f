"""Runs large COPYs into a table under concurrent DDL. No acknowledged row may be lost, misread or left unindexed."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from shardforge.sim.checkers import Operation
from shardforge.sim.clients import Client, copy_in, execute_all, rows_of
from shardforge.sql.session.session import Session

ROWS: Final = 30
BLOCK_PROBABILITY: Final = 0.25
PAUSE_SECONDS_MAX: Final = 0.4
"""The maximum pause before a load.

Loads should overlap only sometimes, because a load into an empty, unused table takes a separate code path.
"""
TABLE: Final = "(batch int, place int, code int, price numeric(9, 2), PRIMARY KEY (batch, place))"
COMMAND: Final = "COPY shipments (batch, place, code, price) FROM STDIN"
_ARCHIVE: Final = ("LOCK shipments", "INSERT INTO shipped SELECT batch, place, code, price FROM shipments")
MIGRATIONS: Final = (
    ("DROP INDEX IF EXISTS shipments_code",),
    ("CREATE UNIQUE INDEX IF NOT EXISTS shipments_code ON shipments (code)",),
    ("BEGIN", "DROP INDEX IF EXISTS shipments_code", "CREATE INDEX shipments_code ON shipments (code)", "COMMIT"),
    ("CREATE INDEX CONCURRENTLY IF NOT EXISTS shipments_code ON shipments (code)",),
    ("ALTER TABLE shipments ALTER price TYPE numeric(12, 4) USING price + 0",),
    ("ALTER TABLE shipments ALTER price TYPE float8",),
    ("BEGIN", "ALTER TABLE shipments ALTER price TYPE numeric(9, 2) USING price + 0", "COMMIT"),
    ("BEGIN", *_ARCHIVE, "TRUNCATE shipments", "COMMIT"),
    ("BEGIN", *_ARCHIVE, "DROP TABLE shipments", f"CREATE TABLE shipments {TABLE}", "COMMIT"),
)
"""None of these changes the combined rows of `shipments` and `shipped`."""
LOOK: Final = (
    "SELECT batch, count(*), count(*) FILTER (WHERE price = 1.25) FROM"
    " (SELECT batch, price::numeric FROM shipments UNION ALL SELECT batch, price FROM shipped) every GROUP BY batch"
)
UNINDEXED: Final = (
    "SELECT (SELECT count(*) FROM shipments WHERE (code >= 0)::int = 1) - count(*) FROM shipments WHERE code >= 0"
)


class Shipments:
    """The first client runs schema migrations and checks the table after each. The others load batches."""

    def __init__(self) -> None:
        self._copies: list[Operation] = []
        self._anomalies: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create the table, and the archive table that receives its rows before it is emptied."""
        await execute_all([f"CREATE TABLE IF NOT EXISTS {name} {TABLE}" for name in ("shipments", "shipped")], session)

    async def step(self, client: Client) -> None:
        """Load a batch, or run a migration and check its result before the next one rebuilds the index."""
        if client.number:
            await asyncio.sleep(client.random.uniform(0, PAUSE_SECONDS_MAX))
            copy = Operation("write", 0, len(self._copies), client.rank())
            self._copies.append(copy)
            answer = await client.attempt(partial(self._load, copy.value, client))
            copy.ended, copy.outcome = client.rank(), answer.outcome
        else:
            await client.attempt(partial(execute_all, client.random.choice(MIGRATIONS)))
            await client.attempt(partial(self._check, client.rank()))

    async def _load(self, batch: int, client: Client, session: Session) -> None:
        data = "".join(f"{batch}\t{place}\t{batch * ROWS + place}\t1.25\n" for place in range(ROWS)).encode()
        if in_block := client.random.random() < BLOCK_PROBABILITY:
            await session.execute("BEGIN")
        if not await copy_in(session, COMMAND, data, client.random):
            self._anomalies.append(f"batch {batch} was refused for a duplicate key")
        if in_block:
            await session.execute("COMMIT")

    async def _check(self, began: float, session: Session) -> None:
        """Check the tables for a read that started at event position `began`."""
        await execute_all(("BEGIN", "SET LOCAL enable_seqscan = off"), session)
        found, [(unindexed,)] = await rows_of(session, LOOK), await rows_of(session, UNINDEXED)
        await session.execute("COMMIT")
        if unindexed:
            self._anomalies.append(f"an index lacks {unindexed} loaded rows")
        for batch, count, right in found:
            if (count, right) != (ROWS, ROWS):
                self._anomalies.append(f"batch {batch} has {count} rows, {right} of them with their price")
        there = {batch for batch, *_ in found}
        for copy in self._copies:
            if copy.outcome == "ok" and copy.ended < began and copy.value not in there:
                self._anomalies.append(f"batch {copy.value} was acknowledged and is lost")
            if copy.outcome == "refused" and copy.value in there:
                self._anomalies.append(f"batch {copy.value} was refused and is there")

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies so far, and those in the final state."""
        await self._check(float("inf"), session)
        return list(dict.fromkeys(self._anomalies))
