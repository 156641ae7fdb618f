"""A bank that is published: one workload reads its slot, and in the other a second database subscribes to it.

Each transfer also adds a row to a table without a key, so a transfer that arrives twice or never shows at the end.
A third table is emptied and filled again in one transaction. Whoever follows must see the sum of all accounts.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import closing
from functools import partial
from itertools import count
from typing import Any

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ports import Upstream
from shardforge.scheduler.cleanup import followed_by
from shardforge.sim.clients import Client, rows_of
from shardforge.sql.catalog.replication.descriptors import Publication, Subscription
from shardforge.sql.session.replication import pgoutput
from shardforge.sql.session.session import Session

ACCOUNTS = 6
MIRROR = "mirror"
CATCH_UP_SECONDS = 7.0
_TABLES = {
    "sent_accounts": "(id int PRIMARY KEY, balance int NOT NULL)",
    "sent_moves": "(name int) WITH (sharding = 'range')",
    "sent_rounds": "(name int PRIMARY KEY) WITH (sharding = 'range')",
}
_NEVER = ("72000", "XX000", "42704")
"""The errors that no consumer may be told."""

State = dict[str, Counter[tuple[int, ...]]]


class _Published:
    """The writers of both workloads."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._names = count(1)

    async def _publish(self, session: Session) -> None:
        await _create_tables(session)
        await session.execute(
            f"INSERT INTO sent_accounts SELECT generate_series(1, {ACCOUNTS}), 0 ON CONFLICT DO NOTHING"
        )
        if session.catalog.objects.named(Publication, 0, "sent") is None:
            await session.execute(f"CREATE PUBLICATION sent FOR TABLE {', '.join(_TABLES)}")

    async def _write(self, client: Client) -> None:
        refills = client.number == 1 and client.random.random() < 0.1
        accounts = sorted(client.random.sample(range(1, ACCOUNTS + 1), 2))
        await client.attempt(partial(self._transfer, accounts, refills))

    async def _transfer(self, accounts: list[int], refills: bool, session: Session) -> None:
        name = next(self._names)
        await session.execute("BEGIN")
        if refills:
            await session.execute("TRUNCATE sent_rounds")
            await session.execute(f"INSERT INTO sent_rounds VALUES ({name})")
        for account, amount in zip(accounts, (name, -name), strict=True):
            await session.execute(f"UPDATE sent_accounts SET balance = balance + {amount} WHERE id = {account}")
        await session.execute(f"INSERT INTO sent_moves VALUES ({name})")
        await session.execute("COMMIT")

    def _verdict(self, session: Session, source: State, copy: State) -> list[str]:
        """Commits that were answered early may be lost after they were sent."""
        differing = [
            f"{table} differs: {source[table] - copy[table]} and {copy[table] - source[table]}"
            for table in _TABLES
            if source[table] != copy[table]
        ]
        return [] if session.instance.config.replication.async_replication else self.wrong + differing


async def _create_tables(session: Session) -> None:
    for name, columns in _TABLES.items():
        await session.execute(f"CREATE TABLE IF NOT EXISTS {name} {columns}")


async def _state(session: Session) -> State:
    return {table: Counter(await rows_of(session, f"SELECT * FROM {table}")) for table in _TABLES}


def _now() -> float:
    return asyncio.get_running_loop().time()


class SlotReader(_Published):
    """A consumer that comes to any node, reads for a moment, confirms some of it, and leaves without a word."""

    def __init__(self) -> None:
        super().__init__()
        self._copy: State = {table: Counter() for table in _TABLES}
        self._balances = dict.fromkeys(range(1, ACCOUNTS + 1), 0)
        self._position = 0
        self._tables: dict[int, str] = {}

    async def prepare(self, session: Session) -> None:
        """The bank, and the slot."""
        await self._publish(session)
        if not await rows_of(session, "SELECT FROM pg_replication_slots"):
            await session.execute("SELECT pg_create_logical_replication_slot('reader', 'pgoutput')")

    async def step(self, client: Client) -> None:
        """The first client reads, and stays away for longer than old versions are kept otherwise."""
        if client.number:
            await self._write(client)
            return
        await client.attempt(partial(self._read, client.random.uniform(0, 1.5)))
        await asyncio.sleep(client.random.choice((0, 0, 0, 4)))

    async def _read(self, seconds: float, session: Session) -> None:
        assert session.instance.upstreams is not None, "the node serves"
        try:
            with closing(await session.instance.upstreams.connect(session.database, "")) as upstream:
                await self._stream(upstream, _now() + seconds)
        except NetworkError as error:
            if error.sqlstate in _NEVER:
                self.wrong.append(f"the consumer was told {error}")

    async def _stream(self, upstream: Upstream, end: float) -> None:
        options = "proto_version '1', publication_names 'sent'"
        await upstream.rows(f"START_REPLICATION SLOT reader LOGICAL {pgoutput.lsn_text(self._position)} ({options})")
        held: list[bytes] = []
        while _now() < end:
            for message in await upstream.receive(end - _now()) or ():
                held += [message] if message[0] != pgoutput.KEEPALIVE else []
                if held and held[-1][pgoutput.DATA_HEADER] == pgoutput.COMMIT:
                    self._commit(held)
                    held = []
            upstream.send(pgoutput.status(self._position, self._position, 0, answer=False))
            await asyncio.sleep(0.02)  # it is slower than the sender

    def _commit(self, messages: list[bytes]) -> None:
        for message in messages:
            kind = message[pgoutput.DATA_HEADER]
            if kind == pgoutput.RELATION:
                relation = pgoutput.read_relation(message)
                self._tables[relation.oid] = relation.name
            elif kind == pgoutput.TRUNCATE:
                self._copy["sent_rounds"].clear()
            elif kind in pgoutput.OF_ROWS:
                change = pgoutput.read_change(message)
                row = tuple(int(str(value)) for value in change.new or ())
                self._copy[self._tables[change.relation]][row] += 1
                self._balances |= {row[0]: row[1]} if kind == pgoutput.UPDATE else {}
        self._copy["sent_accounts"] = Counter(self._balances.items())
        position, _ = pgoutput.read_commit(messages[-1])
        if position <= self._position or sum(self._balances.values()) != 0:
            self.wrong.append(f"the transaction at {position}, after {self._position}, leaves {self._balances}")
        self._position = position

    async def judge(self, session: Session) -> list[str]:
        """The consumer comes to have what the tables have."""
        source, end = await _state(session), _now() + CATCH_UP_SECONDS
        self._copy["sent_accounts"] = Counter(self._balances.items())
        while self._copy != source and _now() < end:
            await self._read(2, session)
        return self._verdict(session, source, self._copy)


class Subscriber(_Published):
    """A subscription that begins amid the writes and the faults, so that its first copy meets them too."""

    async def prepare(self, session: Session) -> None:
        """The bank, and the same tables in another database."""
        await self._publish(session)
        if session.catalog.database_named(MIRROR) is None:
            await session.execute(f"CREATE DATABASE {MIRROR}")
        await _in_mirror(_create_tables, session)
        if not await rows_of(session, "SELECT FROM pg_replication_slots"):
            await session.execute("SELECT pg_create_logical_replication_slot('sent', 'pgoutput')")

    async def step(self, client: Client) -> None:
        """The first client subscribes, and then looks at the other database. The second also rewrites a table."""
        if client.number == 1 and client.random.random() < 0.03:
            rewrite = f"ALTER TABLE sent_accounts ALTER balance TYPE {client.random.choice(('int', 'bigint'))}"
            await client.attempt(lambda session: session.execute(rewrite))
            return
        if client.number:
            await self._write(client)
            return
        await asyncio.sleep(client.random.uniform(0, 0.5))
        await client.attempt(partial(_in_mirror, self._look))

    async def _look(self, session: Session) -> None:
        await session.instance.catalog.catch_up()
        if session.catalog.objects.named(Subscription, 0, "sent") is None:
            await _subscribe(session)
        elif total := (await rows_of(session, "SELECT sum(balance) FROM sent_accounts"))[0][0]:
            self.wrong.append(f"the subscriber has {total} in all accounts")

    async def judge(self, session: Session) -> list[str]:
        """The other database comes to have the same. A first copy may take several rounds, and has its own time."""
        while not await _in_mirror(_is_copied, session):
            await _in_mirror(self._look, session)
            await asyncio.sleep(0.5)
        source, end = await _state(session), _now() + CATCH_UP_SECONDS
        while (copy := await _in_mirror(_state, session)) != source and _now() < end:
            await _in_mirror(self._look, session)
            await asyncio.sleep(0.5)
        return self._verdict(session, source, copy)


async def _is_copied(session: Session) -> bool:
    return await rows_of(session, "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel") == [(True,)]


async def _subscribe(session: Session) -> None:
    try:
        await session.execute(
            "CREATE SUBSCRIPTION sent CONNECTION 'shardforge' PUBLICATION sent WITH (create_slot = off)"
        )
    except NetworkError as error:
        raise NetworkError(error.message, "08006") from None
    except DatabaseError as error:
        if error.sqlstate != "42710":  # an attempt whose outcome was unknown has come through
            raise


async def _in_mirror(work: Any, beside: Session) -> Any:
    session = Session(beside.instance, user=beside.user, database=MIRROR)
    return await followed_by(work(session), session.close)
