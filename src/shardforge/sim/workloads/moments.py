"""Checks AS OF reads and now() against the simulator's true time, and checks that retained data expires on time.

Each commit increments a counter, so a read as of a past time shows which commits it includes. Each commit also has a
commit key (an idempotency key, which the cluster stores for a while), and a replication slot retains all row versions.
Wrong clocks must not make the commit keys or the slot expire early. Once the slot is dropped, old versions and commit
keys must be garbage collected when they are due.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from itertools import count

from shardforge.errors import DatabaseError
from shardforge.sim.clients import Client, completes, rows_of
from shardforge.sim.cluster import GC_RETENTION_SECONDS
from shardforge.sim.true_time import MARGIN_US, Step
from shardforge.sql.catalog.replication.slots import all_slots
from shardforge.sql.session.session import Session
from shardforge.txn.commit_keys import RETENTION_US, CommitKeyCollector

READS = 0.4
BACK_US_MAX = 15_000_000
COLLECTED_SECONDS = 30.0
"""The deadline for garbage collection, allowing for a node to be declared dead first."""
TICK_SECONDS = 0.25


def as_time(time_us: int) -> datetime:
    """Convert microseconds since 1970 to a datetime."""
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us)


class Moments:
    """Runs commits, and reads as of times within the last few seconds."""

    def __init__(self) -> None:
        self._anomalies: list[str] = []
        self._steps: list[Step] = []
        self._keys = count()
        self._check_started_at: float | None = None

    async def prepare(self, session: Session) -> None:
        """Create the counter and the slot."""
        await session.execute("CREATE TABLE IF NOT EXISTS ticks (id int PRIMARY KEY, n int NOT NULL)")
        await session.execute("INSERT INTO ticks VALUES (1, 0) ON CONFLICT DO NOTHING")
        if not await all_slots(session.coordinator):
            await session.execute("SELECT pg_create_logical_replication_slot('kept', 'pgoutput')")

    async def step(self, client: Client) -> None:
        """Run a commit or a historical read."""
        time = client.time
        began_us = time.now_us()
        first_us = max(self._steps[0].answered_us + MARGIN_US, began_us - BACK_US_MAX) if self._steps else began_us
        if first_us < began_us - MARGIN_US and client.random.random() < READS:
            as_of_us = client.random.randint(first_us, began_us - MARGIN_US)
            await client.attempt(lambda session: self._look(client, session, as_of_us))
        else:
            await client.attempt(lambda session: self._tick(client, session, began_us))

    async def _tick(self, client: Client, session: Session, began_us: int) -> None:
        number = await self._increment(session)
        self._steps.append(Step(number, began_us, client.time.now_us()))
        [(shown_us,)] = await rows_of(session, "SELECT (extract(epoch FROM now()) * 1e6)::bigint")
        self._anomalies += client.time.check_time(began_us, shown_us)

    async def _increment(self, session: Session) -> int:
        await session.execute("BEGIN")
        await session.execute(f"SET LOCAL shardforge.commit_key = 'tick {next(self._keys)}'")
        [(number,)] = await rows_of(session, "UPDATE ticks SET n = n + 1 WHERE id = 1 RETURNING n")
        await session.execute("COMMIT")
        return int(number)

    async def _look(self, client: Client, session: Session, moment_us: int) -> None:
        await session.execute(f"SET shardforge.as_of_system_time = '{as_time(moment_us).isoformat(' ')}'")
        try:
            [(number,)] = await rows_of(session, "SELECT coalesce(max(n), 0) FROM ticks")
        except DatabaseError as error:
            # If the cluster's time is wrong, the requested time can be in its future or before the table was created.
            if error.sqlstate not in ("22023", "0A000") or not client.time.misled:
                raise
        else:
            self._anomalies += client.time.check_state(self._steps, moment_us, number)

    async def judge(self, session: Session) -> list[str]:
        """Check that nothing expired early, and that expired data is collected soon."""
        coordinator, loop = session.coordinator, asyncio.get_running_loop()
        keys = CommitKeyCollector(coordinator)
        if removed := await keys.collect(RETENTION_US):
            self._anomalies.append(f"{removed} commit keys have expired early")
        for slot in await all_slots(coordinator):
            if slot.lost and "disk" not in slot.lost:
                self._anomalies.append(f"the slot has expired early: {slot.lost}")
            await session.execute(f"SELECT pg_drop_replication_slot('{slot.name}')")
        self._check_started_at = self._check_started_at or loop.time()
        await self._increment(session)
        timestamp = await coordinator.oracle.next()
        while await completes(coordinator.past(timestamp, await coordinator.oracle.next()), "72000"):
            if loop.time() > self._check_started_at + COLLECTED_SECONDS:
                return [*self._anomalies, "garbage is not collected"]
            await self._increment(session)
            await asyncio.sleep(TICK_SECONDS)
        if not await keys.collect(GC_RETENTION_SECONDS * 1_000_000 // 2):
            self._anomalies.append("old commit keys are not collected")
        return self._anomalies
