"""A workload that modifies orders, while a trigger maintains a total per customer and an audit trail.

The trigger runs in the transaction that modifies the order.
"""

from __future__ import annotations

import asyncio

from shardforge.sim.clients import LEVELS, Client, rows_of
from shardforge.sql.session.session import Session

CUSTOMERS = 4
ORDERS = 8
THINKING_SECONDS = 0.03
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS customers (id int PRIMARY KEY, total int NOT NULL)",
    """CREATE TABLE IF NOT EXISTS orders (
        id int PRIMARY KEY, customer int REFERENCES customers DEFERRABLE INITIALLY DEFERRED, amount int)""",
    "CREATE TABLE IF NOT EXISTS order_trail (id serial PRIMARY KEY, change int)",
    """CREATE OR REPLACE FUNCTION book_order() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        UPDATE customers SET total = total - OLD.amount WHERE id = OLD.customer;
        UPDATE customers SET total = total + NEW.amount WHERE id = NEW.customer;
        INSERT INTO order_trail (change) VALUES (coalesce(NEW.amount, 0) - coalesce(OLD.amount, 0));
        RETURN NULL;
    END $$""",
    """CREATE OR REPLACE TRIGGER booked AFTER INSERT OR UPDATE OR DELETE ON orders
        FOR EACH ROW EXECUTE FUNCTION book_order()""",
    f"INSERT INTO customers SELECT generate_series(1, {CUSTOMERS}), 0 ON CONFLICT DO NOTHING",
)
_SUMS = """
    SELECT 'customer ' || id, total, (SELECT coalesce(sum(amount), 0) FROM orders WHERE customer = c.id)
    FROM customers c
    UNION ALL SELECT 'the trail', coalesce(sum(change), 0), (SELECT coalesce(sum(amount), 0) FROM orders)
    FROM order_trail"""
_UPSERT_ORDER = """INSERT INTO orders VALUES ($1, $2, $3)
    ON CONFLICT (id) DO UPDATE SET customer = excluded.customer, amount = excluded.amount"""


class Triggers:
    """Each committed change must fire its trigger once, so that the totals agree with the orders in every snapshot."""

    def __init__(self) -> None:
        self._anomalies: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create customers without orders."""
        for statement in _SCHEMA:
            await session.execute(statement)

    async def step(self, client: Client) -> None:
        """Change some orders, or check the sums."""
        random = client.random
        if random.random() < 0.2:
            self._anomalies += (await client.attempt(_check_sums)).value or []
            return
        order, customer = random.randrange(ORDERS), random.randint(1, CUSTOMERS)

        async def change(session: Session) -> None:
            await session.execute(f"BEGIN ISOLATION LEVEL {random.choice(LEVELS)}")
            await session.execute(_UPSERT_ORDER, (order, customer, random.randint(1, 99)))
            await asyncio.sleep(random.uniform(0, THINKING_SECONDS))
            if random.random() < 0.3:
                await session.execute("SAVEPOINT placed")
                await session.execute("DELETE FROM orders WHERE customer = $1", (random.randint(1, CUSTOMERS),))
                await session.execute(random.choice(("RELEASE placed", "ROLLBACK TO placed")))
            await session.execute("COMMIT")

        await client.attempt(change)

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies that readers saw, and those in the final state."""
        return [*self._anomalies, *await _check_sums(session)]


async def _check_sums(session: Session) -> list[str]:
    sums = await rows_of(session, _SUMS)
    return [f"{who} has {booked}, and the orders have {ordered}" for who, booked, ordered in sums if booked != ordered]
