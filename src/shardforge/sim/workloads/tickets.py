"""Checks that transactions apply exactly once when a shard's leader fails between their statements.

Each transaction sells a ticket: it increments the sales count of a desk, and inserts a row with a serial id. Clients
pause between statements, so that faults hit open transactions. Each desk's count must equal its number of tickets.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

DESKS = 2
THINKING_SECONDS = 0.08


@dataclass(slots=True)
class Sale:
    """One ticket sale, as seen by its client."""

    id: int = 0
    """The ticket's id from a sequence, or 0 if the client did not receive it."""
    outcome: str = "unknown"


class Tickets:
    """Each desk counts its sales.

    A client reads the count, writes it back incremented, and receives the ticket's id.
    """

    def __init__(self) -> None:
        self.sales: list[Sale] = []

    async def prepare(self, session: Session) -> None:
        """Create desks with no sales."""
        await session.execute("CREATE TABLE IF NOT EXISTS desks (id int PRIMARY KEY, sold int)")
        await session.execute(  # with range sharding, a row gets its id together with its lock
            "CREATE TABLE IF NOT EXISTS tickets (id serial PRIMARY KEY, sale int, desk int) WITH (sharding = 'range')"
        )
        await session.execute(
            f"INSERT INTO desks SELECT n, 0 FROM generate_series(1, {DESKS}) n ON CONFLICT DO NOTHING"
        )

    async def step(self, client: Client) -> None:
        """Run one sale, in a transaction block or as a single statement."""
        number, desk = len(self.sales), client.random.randint(1, DESKS)
        sale = Sale()
        self.sales.append(sale)
        if client.random.random() < 0.5:
            pause = client.random.uniform(0, THINKING_SECONDS)
            answer = await client.attempt(lambda session: _sell_in_block(session, number, desk, pause))
        else:
            answer = await client.attempt(lambda session: _sell_in_one_statement(session, number, desk))
        sale.id, sale.outcome = answer.value or 0, answer.outcome

    async def judge(self, session: Session) -> list[str]:
        """Check that each sale happened at most once and matches its client's outcome, and that its desk counted it."""
        tickets = await rows_of(session, "SELECT id, sale, desk FROM tickets")
        anomalies = []
        for desk, sold in await rows_of(session, "SELECT id, sold FROM desks"):
            if sold != (stored := sum(ticket[2] == desk for ticket in tickets)):
                anomalies.append(f"desk {desk} has counted {sold} of {stored} tickets")
        for number, sale in enumerate(self.sales):
            ids = [ticket[0] for ticket in tickets if ticket[1] == number]
            if ids != {"ok": [sale.id], "refused": []}.get(sale.outcome, ids[:1]):
                anomalies.append(f"sale {number} has the tickets {ids}, and its client knows {sale}")
        return anomalies


async def _sell_in_block(session: Session, number: int, desk: int, pause: float) -> int:
    await session.execute("BEGIN")
    [(ticket,)] = await rows_of(session, "INSERT INTO tickets (sale, desk) VALUES ($1, $2) RETURNING id", number, desk)
    await asyncio.sleep(pause)
    [(sold,)] = await rows_of(session, "SELECT sold FROM desks WHERE id = $1 FOR UPDATE", desk)
    await asyncio.sleep(pause)
    await session.execute("UPDATE desks SET sold = $1 WHERE id = $2", (sold + 1, desk))
    await session.execute("COMMIT")
    return int(ticket)


async def _sell_in_one_statement(session: Session, number: int, desk: int) -> int:
    counted = f"WITH counted AS (UPDATE desks SET sold = sold + 1 WHERE id = {desk} RETURNING id)"
    sql = f"{counted} INSERT INTO tickets (sale, desk) SELECT {number}, id FROM counted RETURNING id"
    [(ticket,)] = await rows_of(session, sql)
    return int(ticket)
