"""Loads batches with COPY into a table that other clients update and read. Each batch must be atomic."""

from __future__ import annotations

from typing import Final

from shardforge.sim.checkers import Operation
from shardforge.sim.clients import Client, copy_in, rows_of
from shardforge.sql.session.session import Session

ROWS: Final = 40
COMMAND: Final = "COPY loads (batch, place, n) FROM STDIN"
LOOK: Final = "SELECT batch, count(*), min(changes), max(changes) FROM loads GROUP BY batch"


def _lines(batch: int, key_batch: int) -> bytes:
    """Return a batch's COPY data.

    The last row takes its unique key from the batch `key_batch`. If that is another batch that exists, the COPY must
    fail.
    """
    keys = [(batch if place < ROWS - 1 else key_batch) * ROWS + place for place in range(ROWS)]
    return "".join(f"{batch}\t{place}\t{n}\n" for place, n in enumerate(keys)).encode()


class Loads:
    """Loads batches into a table with a primary key, a unique key and an index."""

    def __init__(self) -> None:
        self.copies: list[Operation] = []
        self.wrong: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create the table with one row, because a load into an empty table needs no locks."""
        await session.execute(
            "CREATE TABLE IF NOT EXISTS loads"
            " (batch int, place int, n int UNIQUE, changes int DEFAULT 0, PRIMARY KEY (batch, place))"
        )
        await session.execute("CREATE INDEX IF NOT EXISTS loads_batch ON loads (batch)")
        await session.execute("INSERT INTO loads VALUES (-1, 0, -1) ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Copy a batch, update all rows of a batch, or read all batches."""
        chance = client.random.random()
        if chance < 0.4:
            operation = Operation("write", 0, len(self.copies), client.rank())
            self.copies.append(operation)
            key_batch = client.random.randrange(len(self.copies)) if client.random.random() < 0.2 else operation.value
            data = _lines(operation.value, key_batch)
            answer = await client.attempt(lambda session: copy_in(session, COMMAND, data, client.random))
            operation.ended, operation.outcome = client.rank(), "refused" if answer.value is False else answer.outcome
        elif chance < 0.6 and self.copies:
            batch = client.random.randrange(len(self.copies))
            await client.attempt(lambda s: rows_of(s, "UPDATE loads SET changes = changes + 1 WHERE batch = $1", batch))
        else:
            began = client.rank()
            found = await client.attempt(lambda session: rows_of(session, LOOK))
            self._check(found.value or [], began if found.ok else 0)

    def _check(self, found: list[tuple[int, int, int, int]], began: float) -> None:
        """Check the rows of a read that started at event position `began`. It is 0 if the read returned no result."""
        present = {batch for batch, *_ in found}
        for batch, count, changes_min, most in found:
            if batch >= 0 and (count, changes_min) != (ROWS, most):
                self.wrong.append(f"of batch {batch} {count} rows were there, changed {changes_min} to {most} times")
        for copy in self.copies:
            if copy.outcome == "ok" and copy.ended < began and copy.value not in present:
                self.wrong.append(f"batch {copy.value} was acknowledged and not seen")
            if copy.outcome == "refused" and copy.value in present:
                self.wrong.append(f"batch {copy.value} was refused and seen")

    async def judge(self, session: Session) -> list[str]:
        """Check the final batches, the uniqueness of their keys, and a lookup of one row per batch by unique key."""
        after = max((copy.ended for copy in self.copies), default=0) + 1
        found = await rows_of(session, LOOK)
        self._check(found, after)
        [(rows, keys)] = await rows_of(session, "SELECT count(*), count(DISTINCT n) FROM loads")
        firsts = [batch * ROWS for batch, *_ in found if batch >= 0]
        by_key = await rows_of(session, f"SELECT n FROM loads WHERE n IN ({', '.join(map(str, [-1, *firsts]))})")
        if rows != keys:
            self.wrong.append(f"{rows} rows with {keys} unique keys")
        if len(by_key) - 1 != len(firsts):
            self.wrong.append(f"{len(by_key) - 1} of {len(firsts)} batches by a unique key")
        return self.wrong
