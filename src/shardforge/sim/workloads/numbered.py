"""Tests two application patterns that rely on transaction IDs to read only what changed since the last poll.

`Outbox` relays messages by their stored txid_current(), and `Warehouse` copies rows by their xmin column. Both resume
from the xmin of their previous snapshot, below which all transactions had finished. Neither may miss a committed row.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from shardforge.sim.clients import LEVELS, Client, completes, execute_all, rows_of
from shardforge.sql.session.session import Session

THINKING_SECONDS: Final = 0.15
ROWS: Final = 5
PROGRESS_SECONDS: Final = 30
MARK: Final = "SELECT txid_snapshot_xmin(txid_current_snapshot())"
POLL: Final = f"SELECT upto, id FROM ({MARK}) mark (upto) LEFT JOIN outbox ON tx >= $1::bigint AND tx < upto"
CHANGED: Final = "SELECT id, n, xmin::text::bigint >= $1::bigint AND age(xmin) <= age($1::bigint::text::xid) FROM stock"


async def _read_anywhere(client: Client, read: Callable[[Session], Awaitable[None]]) -> None:
    """Read on any node or on a follower. The snapshot functions are rejected until an upgrade is complete."""
    if client.random.random() < 0.25:  # a follower may not have the table yet
        await client.read_at_follower(lambda session: completes(read(session), "55000", "42P01"), "eventual")
    else:
        await client.attempt(lambda session: completes(read(session), "55000"))


class Outbox:
    """Messages store their transaction IDs, and a relay reads those below its snapshot's xmin."""

    def __init__(self) -> None:
        self._sent = 0
        self._numbers: dict[int, int] = {}
        """The transaction ID that was returned to each message's client."""
        self._position = 0
        self._polls: list[tuple[int, int, set[int]]] = []
        self._statuses: list[tuple[int, str | None]] = []

    async def prepare(self, session: Session) -> None:
        """Create an empty outbox."""
        await session.execute(
            "CREATE TABLE IF NOT EXISTS outbox (id int PRIMARY KEY, tx bigint DEFAULT txid_current())"
        )

    async def step(self, client: Client) -> None:
        """Send a message, relay some, or query the status of a recent message's transaction."""
        chance = client.random.random()
        if chance < 0.5 or not self._numbers:
            self._sent += 1
            await client.attempt(partial(self._send, client, self._sent))
        elif chance < 0.85:
            await _read_anywhere(client, self._poll)
        else:
            await _read_anywhere(client, partial(self._ask, client.random.choice(list(self._numbers)[-8:])))

    async def _send(self, client: Client, message: int, session: Session) -> None:
        await session.execute(f"BEGIN ISOLATION LEVEL {client.random.choice(LEVELS)}")
        [(self._numbers[message],)] = await rows_of(session, "INSERT INTO outbox VALUES ($1) RETURNING tx", message)
        await asyncio.sleep(client.random.uniform(0, THINKING_SECONDS))
        await session.execute("COMMIT" if client.random.random() < 0.8 else "ROLLBACK")

    async def _poll(self, session: Session) -> None:
        position = self._position
        rows = await rows_of(session, POLL, position)
        self._polls.append((position, rows[0][0], {message for _, message in rows}))
        self._position = max(self._position, rows[0][0])

    async def _ask(self, message: int, session: Session) -> None:
        [(status,)] = await rows_of(session, "SELECT txid_status($1)", self._numbers[message])
        self._statuses.append((message, status))

    async def judge(self, session: Session) -> list[str]:
        """Check that each poll saw all messages in its range, each status was correct, and the relay catches up."""
        anomalies = []
        for _ in range(PROGRESS_SECONDS):
            await completes(self._poll(session), "55000")
            if self._position > max(self._numbers.values(), default=0):
                break
            await asyncio.sleep(1)
        else:
            anomalies.append(f"the relay is stuck at {self._position}")
        stored = dict(await rows_of(session, "SELECT id, tx FROM outbox"))
        for first, end, relayed in self._polls:
            if missed := {message for message, number in stored.items() if first <= number < end} - relayed:
                anomalies.append(f"the relay has missed the messages {sorted(missed)}")
        for message, status in self._statuses:
            if status == ("aborted" if message in stored else "committed"):
                anomalies.append(f"message {message} was wrongly called {status}")
        if len(set(self._numbers.values())) < len(self._numbers):
            anomalies.append("two transactions had the same number")
        return anomalies


class Warehouse:
    """Tests the xmin system column, on rows that count their own updates.

    An incremental copy selects the changed rows by xmin, and editors use xmin for optimistic locking.
    """

    def __init__(self) -> None:
        self._mark = 0
        self._copy: dict[int, int] = {}
        self._anomalies: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create the rows, with their counts at zero."""
        await session.execute("CREATE TABLE IF NOT EXISTS stock (id int PRIMARY KEY, n int DEFAULT 0)")
        await session.execute(f"INSERT INTO stock SELECT generate_series(1, {ROWS}) ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Copy, edit, update rows without requesting a transaction ID, or rewrite the table."""
        chance, row = client.random.random(), client.random.randint(1, ROWS)
        if chance < 0.3:
            await _read_anywhere(client, self._synchronize)
        elif chance < 0.6:
            await client.attempt(partial(self._edit, client, row))
        elif chance < 0.98:
            await client.attempt(lambda session: rows_of(session, "UPDATE stock SET n = n + 1 WHERE id = $1", row))
        else:
            await client.attempt(partial(execute_all, ["ALTER TABLE stock ALTER n TYPE int USING n + 1"]))

    async def _synchronize(self, session: Session) -> None:
        since, copy = self._mark, self._copy
        [(mark,)] = await rows_of(session, MARK)
        rows = await rows_of(session, CHANGED, since % 2**32)
        if since and (missed := [row for row, n, is_taken in rows if n > copy.get(row, -1) and not is_taken]):
            self._anomalies.append(f"the copy from {since} on has missed the rows {missed}")
        self._mark, self._copy = mark, {row: n for row, n, _ in rows}

    async def _edit(self, client: Client, row: int, session: Session) -> None:
        """Read a row from an old snapshot, then update it twice, each time conditional on the last xmin seen."""
        think = partial(client.random.uniform, 0, THINKING_SECONDS)
        await execute_all(["BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT count(*) FROM stock"], session)
        await asyncio.sleep(think())
        [(n, xmin)] = await rows_of(session, "SELECT n, xmin::text FROM stock WHERE id = $1", row)
        await session.execute("COMMIT")
        for _ in range(2):
            await session.execute("BEGIN")
            sql = "UPDATE stock SET n = n + 1 WHERE id = $1 AND xmin = $2::text::xid RETURNING n, xmin::text"
            changed = await rows_of(session, sql, row, xmin)
            await asyncio.sleep(think())
            await session.execute("COMMIT")
            if not changed:
                return
            if changed[0][0] != n + 1:
                self._anomalies.append(f"row {row} was changed, and still had the xmin {xmin}")
            [(n, xmin)] = changed

    async def judge(self, session: Session) -> list[str]:
        """Run one last copy, and return the anomalies."""
        await completes(self._synchronize(session), "55000")
        return self._anomalies
