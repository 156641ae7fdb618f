"""Defines the `Workload` interface, the basic workloads, and the registry of all workloads.

A workload creates its tables, runs one client operation per step, and checks the results after all faults are healed.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from typing import Any, Protocol

from shardforge.errors import QueryError
from shardforge.sim.checkers import Element, Operation, Transaction, linearizable, list_anomalies
from shardforge.sim.clients import Client, rows_of
from shardforge.sim.workloads import constraints
from shardforge.sim.workloads.backups import BackedUp
from shardforge.sim.workloads.deadlocks import Deadlocks
from shardforge.sim.workloads.definitions import Definitions
from shardforge.sim.workloads.followed import Followed
from shardforge.sim.workloads.holders import Holders
from shardforge.sim.workloads.imports import Imports
from shardforge.sim.workloads.jobs import Jobs
from shardforge.sim.workloads.layouts import Layouts
from shardforge.sim.workloads.ledger import Ledger
from shardforge.sim.workloads.loads import Loads
from shardforge.sim.workloads.moments import Moments
from shardforge.sim.workloads.notifications import Notifications
from shardforge.sim.workloads.numbered import Outbox, Warehouse
from shardforge.sim.workloads.operator import Operator
from shardforge.sim.workloads.recovery import Recovery
from shardforge.sim.workloads.replicated import SlotReader, Subscriber
from shardforge.sim.workloads.scheduled import Scheduled
from shardforge.sim.workloads.seats import Seats
from shardforge.sim.workloads.serials import Serials
from shardforge.sim.workloads.shared_tables import Regions, Tariffs
from shardforge.sim.workloads.shipments import Shipments
from shardforge.sim.workloads.standby import Standby
from shardforge.sim.workloads.tickets import Tickets
from shardforge.sim.workloads.triggers import Triggers
from shardforge.sim.workloads.twins import Twins
from shardforge.sql.session.session import Session

KEYS = 4
ACCOUNTS = 4
OPENING_BALANCE = 100
INCREMENT = "UPDATE counter SET n = n + 1 WHERE id = 1 RETURNING n"
WATCHED_US = 300_000


class Workload(Protocol):
    """The interface of a workload."""

    async def prepare(self, session: Session) -> None:
        """Create the tables. This can be retried after a failure."""
        ...

    async def step(self, client: Client) -> None:
        """Run one operation for one client."""
        ...

    async def judge(self, session: Session) -> list[str]:
        """Run the final checks, and return the anomalies found."""
        ...


class Register:
    """Reads and writes single rows, which must be linearizable under all faults."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self._values = 0

    async def prepare(self, session: Session) -> None:
        """Create the table of registers."""
        await session.execute("CREATE TABLE IF NOT EXISTS register (k int PRIMARY KEY, v int)")

    async def step(self, client: Client) -> None:
        """Write or read one register."""
        key = client.random.randrange(KEYS)
        if client.random.random() < 0.5:
            self._values += 1
            operation = Operation("write", key, self._values, client.rank())
            sql = "INSERT INTO register VALUES ($1::int, $2::int) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
            params: tuple[int, ...] = (key, self._values)
        else:
            operation = Operation("read", key, None, client.rank())
            limit = " LIMIT 1" if key % 2 else ""  # with LIMIT, the whole query runs on the leader
            sql, params = f"SELECT v FROM register WHERE k = $1::int{limit}", (key,)
        self.operations.append(operation)
        answer = await client.attempt(lambda session: rows_of(session, sql, *params))
        operation.ended, operation.outcome = client.rank(), answer.outcome
        if operation.kind == "read" and answer.value:
            operation.value = answer.value[0][0]

    async def judge(self, session: Session) -> list[str]:
        """Check each register's history separately, including its final value."""
        final = dict(await rows_of(session, "SELECT k, v FROM register"))
        anomalies = []
        last = max((o.began for o in self.operations), default=0) + len(self.operations)
        for key in range(KEYS):
            history = [o for o in self.operations if o.key == key]
            history.append(Operation("read", key, final.get(key), last + 1, last + 2, "ok"))
            if not linearizable(history):
                anomalies.append(f"register {key} is not linearizable")
        return anomalies


class Append:
    """Runs serializable transactions that read and append to lists. The history must be strictly serializable."""

    def __init__(self) -> None:
        self.transactions: list[Transaction] = []
        self._values = 0

    async def prepare(self, session: Session) -> None:
        """Create the table with all its lists, initially empty."""
        await session.execute("CREATE TABLE IF NOT EXISTS lists (k int PRIMARY KEY, v text NOT NULL)")
        await session.execute(
            f"INSERT INTO lists SELECT k, '' FROM generate_series(0, {KEYS - 1}) k ON CONFLICT DO NOTHING"
        )

    async def step(self, client: Client) -> None:
        """Run a transaction of one to three reads and appends."""
        transaction = Transaction(began=client.rank())
        for _ in range(client.random.randint(1, 3)):
            key = client.random.randrange(KEYS)
            if client.random.random() < 0.5:
                self._values += 1
                transaction.elements.append(Element("append", key, [self._values]))
            else:
                transaction.elements.append(Element("read", key, []))
        self.transactions.append(transaction)
        answer = await client.attempt(lambda session: self._carry_out(session, transaction))
        transaction.ended, transaction.outcome = client.rank(), answer.outcome

    async def _carry_out(self, session: Session, transaction: Transaction) -> None:
        [first, *others] = transaction.elements
        if first.kind == "read" and not others:  # a single statement is serializable on its own
            [(text,)] = await rows_of(session, "SELECT v FROM lists WHERE k = $1::int", first.key)
            first.values = _numbers(text)
            return
        await session.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        for element in transaction.elements:
            if element.kind == "append":
                await session.execute(
                    "UPDATE lists SET v = v || ',' || $1::text WHERE k = $2::int",
                    (str(element.values[0]), element.key),
                )
            else:
                [(text,)] = await rows_of(session, "SELECT v FROM lists WHERE k = $1::int", element.key)
                element.values = _numbers(text)
        await session.execute("COMMIT")

    async def judge(self, session: Session) -> list[str]:
        """Check the history, taking the order of the appends from the final lists."""
        final = {k: _numbers(v) for k, v in await rows_of(session, "SELECT k, v FROM lists")}
        return list_anomalies(self.transactions, final)


def _numbers(text: str) -> list[int]:
    return [int(part) for part in text.split(",") if part]


class Bank:
    """Runs transfers at READ COMMITTED. The total must never change, even when read on a node without a majority."""

    def __init__(self) -> None:
        self.totals: list[int] = []

    async def prepare(self, session: Session) -> None:
        """Create the accounts with their opening balance."""
        await session.execute("CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, balance int NOT NULL)")
        await session.execute(
            f"INSERT INTO accounts SELECT id, {OPENING_BALANCE} FROM generate_series(1, {ACCOUNTS}) id"
            " ON CONFLICT DO NOTHING"
        )

    async def step(self, client: Client) -> None:
        """Run a transfer or read the total."""
        chance = client.random.random()
        if chance < 0.6:
            source, target = client.random.sample(range(1, ACCOUNTS + 1), 2)
            within = await client.attempt(lambda s: self._transfer(s, source, target, look=chance < 0.1))
            if within.value is not None:
                self.totals.append(within.value)
            return
        standby = chance > 0.95
        answer = await client.attempt(
            lambda s: self._total(s, standby), standby=standby, seconds=0.5 if standby else 3.0
        )
        if answer.value is not None:
            self.totals.append(answer.value)

    async def _transfer(self, session: Session, source: int, target: int, *, look: bool) -> int | None:
        """Transfer between two accounts. With `look`, return the total seen halfway, plus the amount in transit."""
        update = "UPDATE accounts SET balance = balance + $1::int WHERE id = $2::int"
        await session.execute("BEGIN")
        await session.execute(update, (-1, source))
        total = await self._total(session, standby=False) if look else None
        await session.execute(update, (1, target))
        await session.execute("COMMIT")
        return None if total is None else total + 1

    async def _total(self, session: Session, standby: bool) -> int | None:
        if standby:
            await session.execute("SET shardforge.consistency_level = 'eventual'")
        try:
            [(total,)] = await rows_of(session, "SELECT sum(balance) FROM accounts")
        except QueryError as error:
            if standby and error.sqlstate == "42P01":
                return None  # the node was partitioned before it learned of the table
            raise
        return None if total is None else int(total)  # a stale read can predate the accounts

    async def judge(self, session: Session) -> list[str]:
        """Check every total that was read, and the final total."""
        [(last,)] = await rows_of(session, "SELECT sum(balance) FROM accounts")
        expected = ACCOUNTS * OPENING_BALANCE
        return [
            f"somebody saw {total} in all accounts, not {expected}"
            for total in [*self.totals, int(last)]
            if total != expected
        ]


class FedBank(Bank):
    """The bank workload with change feeds, which must deliver all transactions, whole and in order."""

    def __init__(self) -> None:
        super().__init__()
        self.wrong: list[str] = []

    async def step(self, client: Client) -> None:
        """Run a bank step, or read a change feed for a while."""
        if client.random.random() < 0.15:
            await client.attempt(self._watch)
        else:
            await super().step(client)

    async def _watch(self, session: Session) -> None:
        [(now,)] = await rows_of(session, "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint")
        options = f"CHANGEFEED, INITIAL_SCAN, RESOLVED 0.05, UNTIL '{now + WATCHED_US}'"
        prepared = session.prepare(f"COPY accounts TO STDOUT ({options})")
        assert prepared is not None, "a statement"
        stream = (await session.run(prepared)).copy_out
        assert stream is not None, "a COPY to the client"
        balances: dict[int, int] = {}
        resolved = 0
        async for piece in stream.pieces():
            assert isinstance(piece, bytes), "no event is large"
            for line in piece.decode().splitlines():
                timestamp, event, before, after = line.split("\t")
                if event == "resolved":
                    resolved = int(timestamp)
                    self._check(sum(balances.values()), "the sum at a resolved timestamp")
                    continue
                row = json.loads(after)
                if event == "update":
                    if int(timestamp) <= resolved:
                        self.wrong.append(f"{line} came after {resolved} was resolved")
                    if json.loads(before)["balance"] != balances[row["id"]]:
                        self.wrong.append(f"{line} does not follow {balances}")
                balances[row["id"]] = row["balance"]
        await session.finish_implicit()

    def _check(self, total: int, what: str) -> None:
        if total != ACCOUNTS * OPENING_BALANCE:
            self.wrong.append(f"{what} was {total}")

    async def judge(self, session: Session) -> list[str]:
        """Check the bank, and what the change feeds delivered."""
        return [*self.wrong, *await super().judge(session)]


class Counter:
    """Increments a counter at READ COMMITTED.

    Each acknowledged increment must count exactly once, and must be visible to every read that starts afterwards.
    """

    def __init__(self) -> None:
        self.operations: list[Operation] = []

    async def prepare(self, session: Session) -> None:
        """Create one counter, set to zero."""
        await session.execute("CREATE TABLE IF NOT EXISTS counter (id int PRIMARY KEY, n int)")
        await session.execute("INSERT INTO counter VALUES (1, 0) ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Increment or read. Most increments are single statements, and some lock the row in a transaction block."""
        chance = client.random.random()
        operation = Operation("write" if chance < 0.7 else "read", 1, None, client.rank())
        self.operations.append(operation)
        sql = INCREMENT if operation.kind == "write" else "SELECT n FROM counter WHERE id = 1"
        answer = await client.attempt(self._in_block if chance < 0.05 else lambda session: rows_of(session, sql))
        operation.ended, operation.outcome = client.rank(), answer.outcome
        if answer.value:
            operation.value = answer.value[0][0]

    async def _in_block(self, session: Session) -> list[tuple[Any, ...]]:
        await session.execute("BEGIN")
        rows = await rows_of(session, INCREMENT)
        await session.execute("COMMIT")
        return rows

    async def judge(self, session: Session) -> list[str]:
        """Check the bounds of every observed value and of the final one.

        No two increments may return the same value.
        """
        [(last,)] = await rows_of(session, "SELECT n FROM counter WHERE id = 1")
        after = max((o.ended for o in self.operations), default=0.0) + 1
        final = Operation("read", 1, last, after, after, "ok")
        increments = [o for o in self.operations if o.kind == "write"]
        returned = sorted(o.value for o in increments if o.outcome == "ok")
        anomalies = []
        for seen in [final, *(o for o in self.operations if o.outcome == "ok")]:
            minimum = sum(o.outcome == "ok" and (o.ended < seen.began or o is seen) for o in increments)
            maximum = sum(o.outcome != "refused" and o.began < seen.ended for o in increments)
            if not minimum <= seen.value <= maximum:
                anomalies.append(f"a {seen.kind} saw {seen.value}, which is not from {minimum} to {maximum}")
        return anomalies + [f"two increments returned {one}" for one, other in pairwise(returned) if one == other]


class Once:
    """Retries increments that have a commit key, even after they are acknowledged. Each must count exactly once.

    A commit key (`shardforge.commit_key`) is an idempotency key for a transaction.
    """

    def __init__(self) -> None:
        self.keys: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create counters on several shards, set to zero."""
        await session.execute("CREATE TABLE IF NOT EXISTS once (id int PRIMARY KEY, n int)")
        await session.execute(
            f"INSERT INTO once SELECT id, 0 FROM generate_series(0, {KEYS - 1}) id ON CONFLICT DO NOTHING"
        )

    async def step(self, client: Client) -> None:
        """Try a new key, with one or two concurrent attempts, or repeat an old key."""
        if self.keys and client.random.random() < 0.2:
            number = client.random.randrange(len(self.keys))
        else:
            number = len(self.keys)
            self.keys.append(f"key {number}")
        for _ in range(client.random.randint(1, 4)):
            attempts = [client.attempt(lambda s: self._add(s, number)) for _ in range(client.random.randint(1, 2))]
            answers = await asyncio.gather(*attempts)
            if any(answer.ok for answer in answers):
                return

    async def _add(self, session: Session, number: int) -> None:
        isolation = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")[number % 3]
        await session.execute(f"BEGIN ISOLATION LEVEL {isolation}")
        early = f"SET LOCAL shardforge.commit_key = '{self.keys[number]}'"
        late = f"SELECT set_config('shardforge.commit_key', '{self.keys[number]}', true)"
        if number % 2:
            await session.execute(early)
        for counter in sorted({number % KEYS, number * 7 % 5 % KEYS}):
            await session.execute("UPDATE once SET n = n + 1 WHERE id = $1::int", (counter,))
        if not number % 2:
            await session.execute(late)
        await session.execute("COMMIT")

    async def judge(self, session: Session) -> list[str]:
        """Retry every key to resolve unknown outcomes, then check that each was counted once."""
        expected = dict.fromkeys(range(KEYS), 0)
        for number in range(len(self.keys)):
            await self._add(session, number)
            for counter in {number % KEYS, number * 7 % 5 % KEYS}:
                expected[counter] += 1
        found = dict(await rows_of(session, "SELECT id, n FROM once"))
        return [
            f"counter {counter} is {found.get(counter)}, with {number} keys"
            for counter, number in expected.items()
            if found.get(counter) != number
        ]


class DdlBesideDml:
    """Creates and drops indexes, columns and tables during writes. No row may be lost, and indexes must be correct."""

    def __init__(self, more_changes: Sequence[str] = ()) -> None:
        self._changes = [*SCHEMA_CHANGES, *more_changes]
        self.inserts: list[Operation] = []
        self.wrong: list[str] = []
        self._columns = 0

    async def prepare(self, session: Session) -> None:
        """Create the table of items."""
        await session.execute("CREATE TABLE IF NOT EXISTS items (id int PRIMARY KEY, n int)")

    async def step(self, client: Client) -> None:
        """The first client changes the schema, and the others read and write."""
        chance = client.random.random()
        if client.number == 0:
            await client.attempt(self._changed(client.random.choice(self._changes)))
        elif chance < 0.6:
            operation = Operation("write", 0, len(self.inserts), client.rank())
            self.inserts.append(operation)
            params = (operation.value, operation.value % 5)
            answer = await client.attempt(
                lambda s: rows_of(s, "INSERT INTO items (id, n) VALUES ($1::int, $2::int)", *params)
            )
            operation.ended, operation.outcome = client.rank(), answer.outcome
        elif chance < 0.8:
            await client.attempt(lambda s: rows_of(s, "UPDATE items SET n = (n + 1) % 5 WHERE id % 7 = 3"))
        else:
            found = await client.attempt(self._compare_index_with_table)
            self.wrong += found.value or []

    def _changed(self, sql: str) -> Callable[[Session], Awaitable[object]]:
        self._columns += 1
        text = sql.replace("#", str(self._columns))
        return lambda session: rows_of(session, text)

    async def _compare_index_with_table(self, session: Session) -> list[str]:
        await session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        wrong = []
        for n in range(5):
            counts = [
                (await rows_of(session, f"SELECT count(*) FROM items WHERE {condition} = {n}"))[0][0]
                for condition in ("n", "n + 0")
            ]
            if counts[0] != counts[1]:
                wrong.append(f"n = {n}: {counts[0]} rows by the index, {counts[1]} in the table")
        await session.execute("COMMIT")
        return wrong

    async def judge(self, session: Session) -> list[str]:
        """Check that acknowledged inserts are present, rejected ones are absent, and indexes agree with the table."""
        there = {i for (i,) in await rows_of(session, "SELECT id FROM items")}
        wrong = [*self.wrong, *await self._compare_index_with_table(session)]
        for operation in self.inserts:
            if operation.outcome == "ok" and operation.value not in there:
                wrong.append(f"item {operation.value} was acknowledged and is lost")
            if operation.outcome == "refused" and operation.value in there:
                wrong.append(f"item {operation.value} was refused and is there")
        return wrong


SCHEMA_CHANGES: Sequence[str] = (
    "CREATE INDEX IF NOT EXISTS items_n ON items (n)",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS items_n ON items (n)",
    "DROP INDEX IF EXISTS items_n",
    "DROP INDEX CONCURRENTLY IF EXISTS items_n",
    "REINDEX TABLE CONCURRENTLY items",
    "ALTER TABLE items ADD COLUMN IF NOT EXISTS extra int DEFAULT #",
    "ALTER TABLE items DROP COLUMN IF EXISTS extra",
    "CREATE TABLE IF NOT EXISTS other AS SELECT # AS a",
    "DROP TABLE IF EXISTS other",
)
"""`#` is replaced by a unique number."""
REWRITES = (
    "ALTER TABLE items ALTER n TYPE bigint",
    "ALTER TABLE items ALTER n TYPE int",
    "ALTER TABLE items SET (sharding = 'range')",
    "ALTER TABLE items SET (shard_key = 'id')",
    "ALTER TABLE items RESET (shard_key, sharding)",
    "ALTER TABLE items ADD COLUMN IF NOT EXISTS drawn float DEFAULT random()",
    "ALTER TABLE items DROP COLUMN IF EXISTS drawn",
    "CREATE INDEX IF NOT EXISTS items_n ON items (n)",
)
CHECKS = (
    "ALTER TABLE items DROP CONSTRAINT IF EXISTS few, ADD CONSTRAINT few CHECK (n < 5)",
    "CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS items_both ON items ((n + 1), id)",
    "DROP INDEX IF EXISTS items_both",
)

WORKLOADS: dict[str, Callable[[], Workload]] = {
    "register": Register,
    "append": Append,
    "bank": Bank,
    "fed-bank": FedBank,
    "counter": Counter,
    "once": Once,
    "ddl": DdlBesideDml,
    "followed": Followed,
    "backup": BackedUp,
    "queue": constraints.queue,
    "loads": Loads,
    "tickets": Tickets,
    "families": constraints.families,
    "ledger": Ledger,
    "holders": Holders,
    "seats": Seats,
    "twins": Twins,
    "triggers": Triggers,
    "deadlocks": Deadlocks,
    "slot": SlotReader,
    "subscriber": Subscriber,
    "moments": Moments,
    "definitions": Definitions,
    "bookings": constraints.bookings,
    "outbox": Outbox,
    "warehouse": Warehouse,
    "jobs": Jobs,
    "notifications": Notifications,
    "serials": Serials,
    "tariffs": Tariffs,
    "regions": Regions,
}
"""The workloads that can run on a cluster of any version and configuration."""
ALL_WORKLOADS: dict[str, Callable[[], Workload]] = {
    **WORKLOADS,
    "imports": Imports,
    "shipments": Shipments,
    "rewrites": lambda: DdlBesideDml((*REWRITES, *CHECKS)),
    "layouts": Layouts,
    "operator": Operator,
    "standby": Standby,
    "scheduled": Scheduled,
    "recovery": Recovery,
}
"""All workloads, by their --workload names. Those not in `WORKLOADS` need the newest version and sync commits."""
_BACKUPS = ("backup", "scheduled", "standby", "recovery")
_DIRECT = ("operator", "fed-bank", "followed", "moments", "notifications", "slot", "subscriber", *_BACKUPS)
_COPYING = ("loads", "imports", "shipments")
WIRED = dict.fromkeys(ALL_WORKLOADS, 0.5) | dict.fromkeys(_DIRECT, 0.0) | dict.fromkeys(_COPYING, 1.0)
"""The probability that a workload's client uses a wire connection instead of calling a session directly.

COPY needs a connection, and some workloads need direct access to the session.
"""
_INCOMPATIBLE = (
    {"bank", "fed-bank"},
    {"ddl", "rewrites", "definitions"},
    {*_BACKUPS, "moments"},
    {"slot", "subscriber", "moments"},
    {"once", "moments"},
)
"""Sets of workloads that cannot run together.

They share table names, or one retains old row versions that another expects to be garbage collected.
"""


def clash(names: Sequence[str]) -> bool:
    """Whether the list repeats a workload, or has two that cannot run together."""
    return len(set(names)) < len(names) or any(len(rivals.intersection(names)) > 1 for rivals in _INCOMPATIBLE)
