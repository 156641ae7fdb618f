"""Playing steps on a server. The steps of a session that waits for a lock are put off, and the others go on."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tests.interleavings.scenes import LEVELS, Step
from tests.interleavings.schemas import FEED_OPTIONS, Schema

KEEPER = "K1"
"""The client that fills the tables, and reads them afterwards."""
PLAYS_PER_TABLE = 100
"""Then the tables are made anew, because old versions of the rows make each scan slower."""


class Answer(NamedTuple):
    status: str
    """The command's tag, or the SQLSTATE of its error."""
    rows: str = ""
    """Sorted, and written as a list of VALUES."""

    @classmethod
    def of(cls, tag: str, rows: Iterable[Iterable[object]]) -> Answer:
        return cls(tag, ", ".join(sorted(f"({', '.join(map(_literal, row))})" for row in rows)))

    @classmethod
    def of_copy(cls, sql: str, tag: str, data: bytes) -> Answer:
        """The answer of a COPY TO. Of a feed, only the rows of its initial scan count."""
        rows = [
            [None if field == "\\N" else field for field in line.split("\t")] for line in data.decode().splitlines()
        ]
        if not sql.endswith(FEED_OPTIONS):
            return cls.of(tag, rows)
        scanned = [json.loads(after, parse_float=str).values() for _, event, _, after in rows if event == "initial"]
        return cls.of(f"COPY {len(scanned)}", scanned)

    @property
    def failed(self) -> bool:
        return not self.status.split()[0].isalpha()

    def __str__(self) -> str:
        return f"{self.status} {self.rows}".strip()


def _literal(value: object) -> str:
    return "NULL" if value is None else str(value) if str(value).isdigit() else f"'{value}'"


class Outcome(NamedTuple):
    """The first three lists have an item for each step. Time counts the steps that were sent."""

    answers: list[Answer]
    sent: list[int]
    ended: list[int]
    tables: list[str]

    def waited(self, step: int) -> bool:
        return self.ended[step] > self.sent[step]


class BrokenError(Exception):
    """A scene has no outcome that could be compared. The arguments are the kind of fault, and its details."""


class Stage(ABC):
    """A server with a connection for each session. It is of no more use after a `BrokenError`."""

    def __init__(self) -> None:
        self._plays: Counter[str] = Counter()
        self._settings: dict[str, str] = {}
        self._entries: dict[tuple[str, ...], str] = {}
        """What an index must have, by the query that says so and the rows of the tables."""

    @abstractmethod
    async def send(self, client: str, sql: str) -> None:
        """Begin a statement. A client is a session's letter and a node's number, and connects at its first use.

        What follows the first line of `sql` is the data of a COPY FROM.
        """

    @abstractmethod
    async def settle(self) -> dict[str, Answer]:
        """The new answers, when each running statement has ended, or waits for a lock and is in no deadlock."""

    async def run(self, client: str, sql: str) -> str:
        """The rows of a statement that must neither wait nor fail."""
        await self.send(client, sql)
        answer = (await self.settle()).get(client)
        if answer is None or answer.failed:
            raise BrokenError("the tables cannot be used afterwards", f"{sql}: {answer or 'waits'}")
        return answer.rows

    async def create(self, schema: Schema) -> None:
        """Replace the tables of a schema, and fill them."""
        await self.run(KEEPER, schema.creation())

    async def play(self, schema: Schema, level: str, steps: Sequence[Step], nodes: str = "111") -> Outcome:
        """Play steps that end all their transactions, check the indexes, and put the first rows back."""
        if not self._plays[schema.name] % PLAYS_PER_TABLE:
            await self.create(schema)
        self._plays[schema.name] += 1
        clients = [step.session + nodes[ord(step.session) - ord("A")] for step in steps]
        settings = (
            f"SET default_transaction_isolation = '{LEVELS[level]}'; SET shardforge.bulk_work = {schema.bulk_work}"
        )
        for client in clients:
            if self._settings.get(client) != settings:
                await self.run(client, settings)
                self._settings[client] = settings
        for client in sorted(set(clients)) if schema.warm_up else ():
            await self.run(client, f"BEGIN; {schema.warm_up}; ROLLBACK")
        outcome = await self._interleave(steps, clients)
        for table in schema.tables:
            outcome.tables.append(await self.run(KEEPER, f"SELECT {table.columns} FROM {table.name}"))
        await self.check_indexes(schema, outcome.tables)
        if any(step.sql.startswith(("CREATE", "ALTER", "DROP")) for step in steps):
            del self._plays[schema.name]
        elif outcome.tables != [table.rows for table in schema.tables]:
            await self.run(KEEPER, schema.refill())
        return outcome

    async def _interleave(self, steps: Sequence[Step], clients: Sequence[str]) -> Outcome:
        count = len(steps)
        outcome = Outcome([Answer("")] * count, [0] * count, [0] * count, [])
        left, running = list(range(count)), {}
        while (step := next((one for one in left if clients[one] not in running), None)) is not None:
            left.remove(step)
            running[clients[step]] = step
            outcome.sent[step] = now = count - len(left)
            await self.send(clients[step], steps[step].sql)
            for client, answer in (await self.settle()).items():
                ended = running.pop(client)
                outcome.answers[ended], outcome.ended[ended] = answer, now
        if running:
            raise BrokenError("a statement never ends", "; ".join(steps[one].sql for one in running.values()))
        return outcome

    async def check_indexes(self, schema: Schema, tables: list[str]) -> None:
        for by_index, by_table in index_queries(schema):
            if (key := (by_table, *tables)) not in self._entries:
                self._entries[key] = await self.run(KEEPER, by_table)
            found, wanted = await self.run(KEEPER, by_index), self._entries[key]
            if found != wanted:
                raise BrokenError("an index differs from its table", f"{by_index}: {found} instead of {wanted}")


def index_queries(schema: Schema) -> list[tuple[str, str]]:
    """For each index, a query that reads it, and one that finds the same rows without it."""
    queries = []
    for table in schema.tables:
        for condition in table.indexed:
            column = condition.split()[0]
            select = f"SELECT {column}, id FROM {table.name} WHERE"
            queries.append((f"{select} {condition} ORDER BY {column}", f"{select} ({condition})::int = 1"))
    return queries
