"""Tests replicated tables, whose rows each process caches: no read may be stale, and no row may be an orphan.

`Tariffs` reads such tables beside their writers, and `Regions` references one while its rows are deleted. A write
empties the caches and waits for every process, so only the first `WRITERS` clients write. The others keep the caches
full, and keep working at a node that the writers are waiting for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import batched, count
from random import Random
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.waiting import Signal
from shardforge.sim.checkers import Element, Operation, Transaction, linearizable, list_anomalies
from shardforge.sim.clients import LEVELS, OUTLASTING_SECONDS, Client, completes, copy_in, rows_of, succeeds
from shardforge.sql.session.session import Session

WRITERS: Final = 2
THINKING_SECONDS: Final = 0.06
_REPLICATE: Final = "ALTER TABLE {} SET (sharding = 'replicated')"
_OTHER_LAYOUTS: Final = ("ALTER TABLE {} RESET (sharding)", "ALTER TABLE {} SET (sharding = 'range')")
_OTHER_DDL: Final = (
    "ALTER TABLE {} ADD COLUMN IF NOT EXISTS extra int DEFAULT 1",
    "ALTER TABLE {} DROP COLUMN IF EXISTS extra",
    "ALTER TABLE {} ALTER code TYPE int USING code + 0",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS {0}_both ON {0} (code, id)",
    "DROP INDEX IF EXISTS {}_both",
    "REINDEX TABLE {}",
    "ANALYZE {}",
)


async def _define(statement: str, session: Session) -> bool:
    """Run DDL. Returns False if the process rejects it because it has not yet learned that an upgrade is complete.

    Until then it stores no descriptor of a replicated table, even if another process has already done so.
    """
    try:
        await session.execute(statement)
    except DatabaseError as error:
        if error.sqlstate != "55000" or "until the cluster's version" not in error.message:
            raise
        return False
    return True


class _Definitions:
    """Runs DDL on some tables, which are replicated for most of the time. Each has the columns `id` and `code`."""

    def __init__(self, *tables: str) -> None:
        self._tables = tables
        self._replicated: set[str] = set()

    async def prepare(self, schema: Sequence[str], session: Session) -> None:
        """Run the statements that create the tables, and replicate them."""
        for statement in schema:
            await session.execute(statement)
        for table in self._tables:
            await self._replicate(table, session)

    async def _replicate(self, table: str, session: Session) -> None:
        if await _define(_REPLICATE.format(table), session):
            self._replicated.add(table)

    async def take_turn(self, client: Client) -> bool:
        """Sometimes run DDL as the first client's step, and return whether this step was used."""
        random, others = client.random, [table for table in self._tables if table not in self._replicated]
        if client.number or random.random() > (0.3 if others else 0.1):
            return False
        if others:
            await client.attempt(partial(self._replicate, others[0]), seconds=OUTLASTING_SECONDS)
            return True
        table, statement = random.choice(self._tables), random.choice((*_OTHER_LAYOUTS, *_OTHER_DDL))
        if statement in _OTHER_LAYOUTS:
            self._replicated.remove(table)
        await client.attempt(partial(_define, statement.format(table)), seconds=OUTLASTING_SECONDS)
        return True


# ---- stale reads ---------------------------------------------------------------------------------

LISTS: Final = 2
"""The number of lists in each table. A row's `code` is the number of its list."""
READS: Final = 4
RACE_SECONDS: Final = 0.008
"""The maximum pause between a reader's statements. It is about as long as a commit."""
WAIT_SECONDS: Final = 0.3
_LIST_TABLES: Final = ("tariffs", "invoices")
_TARIFFS: Final = (
    *(f"CREATE TABLE IF NOT EXISTS {name} (id int PRIMARY KEY, code int UNIQUE, v text)" for name in _LIST_TABLES),
    *(
        f"INSERT INTO {name} SELECT n, n + {at * LISTS}, '' FROM generate_series(0, {LISTS - 1}) n"
        " ON CONFLICT DO NOTHING"
        for at, name in enumerate(_LIST_TABLES)
    ),
    "CREATE TABLE IF NOT EXISTS offers (id int PRIMARY KEY, code int UNIQUE, v int)",
)
_BY_KEY: Final = "SELECT code, v FROM {} WHERE id = $1::int"
_BY_SCAN: Final = "SELECT code, v FROM {} WHERE id + 0 = $1::int"
_LIST_READS: Final = (
    *[_BY_KEY.format("tariffs")] * 3,
    _BY_KEY.format("invoices"),
    "SELECT code, v FROM tariffs WHERE code = $1::int",
    "SELECT code, v FROM tariffs WHERE id IN (0, $1::int)",
    "SELECT code, v FROM tariffs WHERE id + 0 >= $1::int",
    "SELECT i.code, i.v, t.code, t.v FROM invoices i JOIN tariffs t ON t.id = i.id WHERE i.id = $1::int",
    "SELECT code, v, id, (SELECT v FROM tariffs t WHERE t.code = i.id) FROM invoices i WHERE id >= $1::int",
)
"""Each returns at least one row, which has pairs of a list's number and its text."""
_APPENDS: Final = (
    *["UPDATE {} SET v = v || $2::text WHERE id = $1::int"] * 2,
    "INSERT INTO {} AS t (id, v) VALUES ($1::int, $2::text) ON CONFLICT (id) DO UPDATE SET v = t.v || excluded.v",
    "MERGE INTO {} t USING (VALUES ($1::int)) s (id) ON t.id = s.id WHEN MATCHED THEN UPDATE SET v = v || $2::text",
)
_OFFER_READS: Final = ("id = 1", "id = 1", "code = 1", "id + 0 = 1")
_OFFER: Final = "INSERT INTO offers (id, code, v) VALUES (1, 1, {}) ON CONFLICT (id) DO UPDATE SET v = excluded.v"
_OFFER_REMOVALS: Final = (
    "DELETE FROM offers WHERE id = 1",
    "UPDATE offers SET id = -{0}, code = -{0} WHERE id = 1",
    "TRUNCATE offers",
)


class Tariffs:
    """Reads replicated tables at all nodes and isolation levels, mostly while a write commits or just after it.

    Transactions append to lists in the replicated table `tariffs` and the ordinary table `invoices`, and the history
    must be strictly serializable. Below SERIALIZABLE, a writer therefore reads only what it has written, and each query
    at READ COMMITTED counts as a transaction. The replicated table `offers` has a row that comes and goes, because a
    cache also remembers that a row is absent. It must be a linearizable register.
    """

    def __init__(self) -> None:
        self.transactions: list[Transaction] = []
        self.offers: list[Operation] = []
        self.wrong: list[str] = []
        self._definitions = _Definitions("tariffs", "offers")
        self._values = count(1)
        self._committing = Signal()

    async def prepare(self, session: Session) -> None:
        """Create the tables, with empty lists and no offer."""
        await self._definitions.prepare(_TARIFFS, session)

    async def step(self, client: Client) -> None:
        """Run DDL, write and then read at every node, or only read."""
        if await self._definitions.take_turn(client):
            return
        chance = client.random.random()
        if client.number < WRITERS and chance < 0.7:
            await (self._append(client) if chance < 0.55 else self._offer(client))
            await client.probe(partial(self._read_by_key, client))
        else:
            await client.attempt(partial(self._read_repeatedly, client))

    async def judge(self, session: Session) -> list[str]:
        """Check both histories, including the final state."""
        final: dict[int, list[int]] = {}
        for table in _LIST_TABLES:
            final |= {code: _numbers(v) for code, v in await rows_of(session, f"SELECT code, v FROM {table}")}
        offer = await rows_of(session, "SELECT v FROM offers WHERE id = 1")
        after = max((operation.ended for operation in self.offers), default=0) + 1
        last = Operation("read", 0, offer[0][0] if offer else None, after, after, "ok")
        anomalies = [] if linearizable([*self.offers, last]) else ["the offer is not linearizable"]
        return self.wrong + anomalies + list_anomalies(self.transactions, final)

    # ---- readers ---------------------------------------------------------------------------------

    async def _read_repeatedly(self, client: Client, session: Session) -> None:
        """Run several queries. The first may fill the cache, and the others may wait until a writer commits."""
        random = client.random
        level, waits = random.choice(("", "", *LEVELS)), client.number >= WRITERS and random.random() < 0.5
        block, is_one_snapshot = Transaction(client.rank()), level in LEVELS[1:]
        if level:
            await session.execute(f"BEGIN ISOLATION LEVEL {level}")
        for number in range(READS):
            if waits and number == 1:
                await self._committing.wait(WAIT_SECONDS)
            began = block.began if is_one_snapshot else client.rank()
            if random.random() < 0.25:
                await self._read_offer(client, session, random.choice(_OFFER_READS), began)
            elif is_one_snapshot:
                block.elements += await self._read(session, random.choice(_LIST_READS), random.randrange(LISTS))
            else:
                elements = await self._read(session, random.choice(_LIST_READS), random.randrange(LISTS))
                self.transactions.append(Transaction(began, client.rank(), "ok", elements))
            await asyncio.sleep(random.uniform(0, RACE_SECONDS))
        if level:
            await session.execute("COMMIT")
        if block.elements:
            self.transactions.append(Transaction(block.began, client.rank(), "ok", block.elements))

    async def _read_by_key(self, client: Client, session: Session) -> None:
        for key in client.random.sample(range(LISTS), LISTS):
            began = client.rank()
            elements = await self._read(session, _BY_KEY.format("tariffs"), key)
            self.transactions.append(Transaction(began, client.rank(), "ok", elements))
        await self._read_offer(client, session, _OFFER_READS[0], client.rank())

    async def _read_offer(self, client: Client, session: Session, condition: str, began: float) -> None:
        found = await rows_of(session, f"SELECT v FROM offers WHERE {condition}")
        self.offers.append(Operation("read", 0, found[0][0] if found else None, began, client.rank(), "ok"))

    async def _read(self, session: Session, query: str, key: int) -> list[Element]:
        if not (rows := await rows_of(session, query, key)):
            self.wrong.append(f"a list was missed by {query}")
        return [Element("read", code, _numbers(v)) for row in rows for code, v in batched(row, 2, strict=True)]

    # ---- writers ---------------------------------------------------------------------------------

    async def _append(self, client: Client) -> None:
        transaction, level = Transaction(client.rank()), client.random.choice(("", *LEVELS, LEVELS[-1]))
        commits = not level or client.random.random() < 0.9
        self.transactions.append(transaction)

        async def write(session: Session) -> None:
            if level:
                await session.execute(f"BEGIN ISOLATION LEVEL {level}")
                await self._write_block(client.random, level, transaction.elements, session)
                self._committing.send()
                await session.execute("COMMIT" if commits else "ROLLBACK")
            else:
                self._committing.send()
                await self._append_one(client.random, client.random.randrange(LISTS), transaction.elements, session)

        answer = await client.attempt(write, seconds=OUTLASTING_SECONDS)
        transaction.ended, transaction.outcome = client.rank(), answer.outcome if commits else "refused"

    async def _write_block(self, random: Random, level: str, elements: list[Element], session: Session) -> None:
        if level == "SERIALIZABLE":
            elements += await self._read(session, random.choice(_LIST_READS), random.randrange(LISTS))
            await asyncio.sleep(random.uniform(0, THINKING_SECONDS))
        for code in sorted(random.sample(range(2 * LISTS), random.randint(1, 2))):
            await self._append_one(random, code, elements, session)
            if random.random() < 0.3:
                query = random.choice((_BY_KEY, _BY_SCAN)).format(_LIST_TABLES[code // LISTS])
                elements += await self._read(session, query, code % LISTS)
        if random.random() < 0.15:
            await session.execute("SAVEPOINT undone")
            await self._append_one(random, random.randrange(LISTS), [], session)
            await session.execute("ROLLBACK TO undone")

    async def _append_one(self, random: Random, code: int, elements: list[Element], session: Session) -> None:
        value = next(self._values)
        elements.append(Element("append", code, [value]))
        await session.execute(random.choice(_APPENDS).format(_LIST_TABLES[code // LISTS]), (code % LISTS, f"{value},"))

    async def _offer(self, client: Client) -> None:
        """Write or remove the offer. A COPY has no effect if the offer exists."""
        random, value, chance = client.random, next(self._values), client.random.random()
        operation = Operation("write", 0, value if chance < 0.6 else None, client.rank())
        self.offers.append(operation)

        async def write(session: Session) -> bool:
            self._committing.send()
            if chance < 0.3:
                return await copy_in(session, "COPY offers (id, code, v) FROM STDIN", b"1\t1\t%d\n" % value, random)
            return await succeeds(session, (_OFFER if chance < 0.6 else random.choice(_OFFER_REMOVALS)).format(value))

        answer = await (client.visit if chance < 0.3 else client.attempt)(write, seconds=OUTLASTING_SECONDS)
        operation.ended, operation.outcome = client.rank(), "refused" if answer.value is False else answer.outcome


def _numbers(text: str) -> list[int]:
    return [int(part) for part in text.split(",") if part]


# ---- orphans -------------------------------------------------------------------------------------

LIVE: Final = 2
"""The number of regions that are not yet due for removal."""
_CHILDREN: Final = {"shops": "id", "depots": "code"}
"""The referencing tables, each with the column that it references. Both columns of a region have its number."""
_REGIONS: Final = (
    "CREATE TABLE IF NOT EXISTS regions (id int PRIMARY KEY, code int UNIQUE)",
    "CREATE TABLE IF NOT EXISTS shops (id int PRIMARY KEY, region int REFERENCES regions)",
    "CREATE TABLE IF NOT EXISTS depots (id int PRIMARY KEY, region int REFERENCES regions (code)"
    " ON DELETE CASCADE ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED)",
    f"INSERT INTO regions SELECT n, n FROM generate_series(1, {LIVE}) n ON CONFLICT DO NOTHING",
)
_REMOVALS: Final = (
    *["DELETE FROM regions WHERE id = {}"] * 2,
    "MERGE INTO regions r USING (VALUES ({})) s (id) ON r.id = s.id WHEN MATCHED THEN DELETE",
    "UPDATE regions SET id = -id WHERE id = {}",
    "UPDATE regions SET code = -code WHERE id = {}",
    "INSERT INTO regions (id) VALUES ({0}) ON CONFLICT (id) DO UPDATE SET code = -{0}",
)
"""Each deletes a region, or changes one of its keys."""


class Regions:
    """Adds children to the rows of a replicated table, while those rows are deleted or get other keys.

    Each region is created once and removed once, so an orphan stays until a search finds it. A child must be accepted
    if its region's creation was acknowledged and its removal has not begun.
    """

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._definitions = _Definitions("regions")
        self._newest = LIVE
        self._certain = set(range(1, LIVE + 1))
        """The regions that certainly exist."""
        self._ids = count(1)

    async def prepare(self, session: Session) -> None:
        """Create the tables and the first regions."""
        await self._definitions.prepare(_REGIONS, session)

    async def step(self, client: Client) -> None:
        """Run DDL, replace the oldest region by a new one, search for orphans, or add children."""
        if await self._definitions.take_turn(client):
            return
        random, chance = client.random, client.random.random()
        if client.number < WRITERS and chance < 0.25:
            self._newest += 1
            await self._replace(client, self._newest - LIVE, self._newest)
        elif chance > 0.95:
            await client.attempt(self.judge)
        elif chance > 0.88:
            await client.visit(partial(self._add_children, random, self._copy_child), OUTLASTING_SECONDS)
        else:
            await client.attempt(partial(self._add_children, random, self._insert_child))

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies that clients saw, and the current orphans. The searches use no index and no join."""
        for table, column in _CHILDREN.items():
            query = f"SELECT id FROM {table} WHERE region NOT IN (SELECT coalesce({column}, 0) FROM regions)"
            self.wrong += [f"row {row} of {table} has no parent" for (row,) in await rows_of(session, query)]
        return self.wrong

    async def _replace(self, client: Client, old: int, new: int) -> None:
        insert = f"INSERT INTO regions VALUES ({new}, {new})"
        if (await client.attempt(lambda session: rows_of(session, insert), seconds=OUTLASTING_SECONDS)).ok:
            self._certain |= {new} if new > self._newest - LIVE else set()  # the other writer may have overtaken
        self._certain.discard(old)
        removal = client.random.choice(_REMOVALS).format(old)

        async def remove(session: Session) -> None:
            await session.execute(f"DELETE FROM shops WHERE region = {old}")
            await _transaction(client.random, session, partial(rows_of, session, removal))

        await client.attempt(remove, seconds=OUTLASTING_SECONDS)

    async def _add_children(
        self, random: Random, add: Callable[[Random, str, int, Session], Awaitable[object]], session: Session
    ) -> None:
        """Reference the next region, a live one, the one that is being removed, or one that is gone.

        The first transaction starts a fill of the cache if there is none, and the second can use it.
        """
        table = random.choice(list(_CHILDREN))
        for _ in range(2):
            region = self._newest + random.choices((1, 0, -1, -LIVE, -LIVE - 1), (1, 2, 5, 2, 1))[0]
            was_certain = region in self._certain
            is_added = await _transaction(random, session, partial(add, random, table, region, session))
            if not is_added and was_certain and region in self._certain:
                self.wrong.append(f"a row of {table} was refused, although its region {region} exists")

    async def _insert_child(self, random: Random, table: str, region: int, session: Session) -> None:
        rows = ", ".join(f"({next(self._ids)}, {region})" for _ in range(random.choice((1, 1, 2))))
        await session.execute(f"INSERT INTO {table} VALUES {rows}")

    async def _copy_child(self, random: Random, table: str, region: int, session: Session) -> None:
        await copy_in(session, f"COPY {table} FROM STDIN", b"%d\t%d\n" % (next(self._ids), region), random)


async def _transaction(random: Random, session: Session, statement: Callable[[], Awaitable[object]]) -> bool:
    """Run a statement alone, or in a block that stays open for a while. Returns False if a foreign key rejects it."""
    if not (level := random.choice(("", *LEVELS))):
        return await completes(statement(), "23503")
    await session.execute(f"BEGIN ISOLATION LEVEL {level}")
    is_accepted = await completes(statement(), "23503")
    await asyncio.sleep(random.uniform(0, THINKING_SECONDS))
    return await succeeds(session, "COMMIT", "23503") and is_accepted
