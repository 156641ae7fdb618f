"""Tests that SERIALIZABLE prevents write skew.

A guest checks that a seat is free, and then takes it with an INSERT. No unique key covers the seat alone, so only the
isolation level keeps two guests from taking the same seat.
"""

from __future__ import annotations

import asyncio

from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

SEATS = 3
THINKING_SECONDS = 0.05


class Seats:
    """A guest takes a seat if it is free, and frees it if it is taken."""

    def __init__(self) -> None:
        self._guests = 0
        self._anomalies: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create the table, with all seats free."""
        await session.execute("CREATE TABLE IF NOT EXISTS seated (seat int, guest int, PRIMARY KEY (seat, guest))")

    async def step(self, client: Client) -> None:
        """Send one guest to one seat."""
        self._guests += 1
        seat, guest, pause = client.random.randrange(SEATS), self._guests, client.random.uniform(0, THINKING_SECONDS)
        await client.attempt(lambda session: self._visit(session, seat, guest, pause))

    async def _visit(self, session: Session, seat: int, guest: int, pause: float) -> None:
        await session.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        occupants = await rows_of(session, "SELECT guest FROM seated WHERE seat = $1", seat)
        if len(occupants) > 1:
            self._anomalies.append(f"seat {seat} has the guests {occupants}")
        await asyncio.sleep(pause)
        if occupants:
            await session.execute("DELETE FROM seated WHERE seat = $1", (seat,))
        else:
            await session.execute("INSERT INTO seated VALUES ($1, $2)", (seat, guest))
        await session.execute("COMMIT")

    async def judge(self, session: Session) -> list[str]:
        """Check that no seat ever had two guests."""
        crowded = await rows_of(session, "SELECT seat FROM seated GROUP BY seat HAVING count(*) > 1")
        return [*self._anomalies, *(f"seat {seat} has several guests in the end" for (seat,) in crowded)]
