"""Checks that LOCK TABLE excludes writers that take no row locks.

The table has no key, so its inserts lock no rows. Each writer inserts two rows that sum to zero (a *booking*). Auditors
lock the table in SHARE mode and read it twice.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

THINKING_SECONDS = 0.08


@dataclass
class _Booking:
    """The two rows that one transaction inserts."""

    written: int = 0
    """The position in the event order at which its first INSERT returned."""
    outcome: str = "unknown"


class Ledger:
    """An auditor's lock must wait for every transaction that has written, and no write may commit while it is held."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._bookings: list[_Booking] = []
        self._audits: list[tuple[int, set[int]]] = []
        """For each audit, the event position at which it requested the lock, and the bookings that it saw."""

    async def prepare(self, session: Session) -> None:
        """Create an empty table."""
        await session.execute("CREATE TABLE IF NOT EXISTS ledger (booking int, amount int)")

    async def step(self, client: Client) -> None:
        """Run a booking or an audit."""
        thinking = client.random.uniform(0, THINKING_SECONDS)
        if client.random.random() < 0.15:
            audit = (await client.attempt(lambda session: self._audit(session, client, thinking))).value
            self._audits += [audit] if audit else []
            return
        number, booking = len(self._bookings), _Booking()
        self._bookings.append(booking)

        async def book(session: Session) -> None:
            insert = "INSERT INTO ledger VALUES ($1::int, $2::int)"
            await session.execute("BEGIN")
            await session.execute(insert, (number, 1))
            booking.written = client.rank()
            await asyncio.sleep(thinking)
            await session.execute(insert, (number, -1))
            await session.execute("COMMIT")

        booking.outcome = (await client.attempt(book)).outcome

    async def _audit(self, session: Session, client: Client, thinking: float) -> tuple[int, set[int]]:
        requested_at = client.rank()
        await session.execute("BEGIN")
        await session.execute("LOCK TABLE ledger IN SHARE MODE")
        first = await self._booked(session)
        await asyncio.sleep(thinking)
        second = await self._booked(session)
        await session.execute("COMMIT")
        if first != second:
            self.wrong.append(f"bookings {sorted(first ^ second)} were committed while the table was locked")
        return requested_at, first

    async def _booked(self, session: Session) -> set[int]:
        found = await rows_of(session, "SELECT booking, count(*), sum(amount) FROM ledger GROUP BY booking")
        self.wrong += [f"booking {row[0]} has {row[1]} rows of sum {row[2]}" for row in found if row[1:] != (2, 0)]
        return {row[0] for row in found}

    async def judge(self, session: Session) -> list[str]:
        """Check that each acknowledged booking exists, and was seen by every audit that started after its first row."""
        present = await self._booked(session)
        for number, booking in enumerate(self._bookings):
            if booking.outcome != "unknown" and (number in present) != (booking.outcome == "ok"):
                self.wrong.append(f"booking {number} was {booking.outcome}, which the table does not agree with")
            overtaken = any(asked > booking.written and number not in seen for asked, seen in self._audits)
            if overtaken and booking.outcome == "ok":
                self.wrong.append(f"a lock of the table did not wait for booking {number}")
        return self.wrong
