"""Tests logical replication of a bank's tables, with two workloads.

`SlotReader` consumes a replication slot directly, and `Subscriber` subscribes from a second database. Each transfer
also adds a row to a table without a key, so a duplicated or lost transfer is visible at the end. A third table is
truncated and refilled in one transaction. Every consumer must always see the correct sum of all accounts. The slot
reader must also receive the messages of pg_logical_emit_message, and the changes of rows that are inserted and deleted
within one transaction.
"""

from __future__ import annotations

import asyncio
import math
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
from shardforge.sql.catalog.replication.row_positions import RESERVED
from shardforge.sql.replication import pgoutput
from shardforge.sql.session.session import Session

ACCOUNTS = 6
MIRROR = "mirror"
CATCH_UP_SECONDS = 7.0
_TABLES = {
    "sent_accounts": "(id int PRIMARY KEY, balance int NOT NULL)",
    "sent_moves": "(name int) WITH (sharding = 'range')",
    "sent_rounds": "(name int PRIMARY KEY) WITH (sharding = 'range')",
}
_FORBIDDEN_SQLSTATES = ("72000", "XX000", "42704")
"""The errors that a consumer must never receive."""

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
        await self._announce(name, session)
        await session.execute("COMMIT")

    async def _announce(self, name: int, session: Session) -> None:
        """Add any further statements to a transfer's transaction."""

    def _anomalies(self, session: Session, source: State, copy: State) -> list[str]:
        """Return the anomalies seen so far, and the differences between the source tables and their copy.

        With asynchronous replication nothing is reported, because a commit that was already sent can still be lost.
        """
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


def _transfer_of(event: tuple[str, int]) -> int:
    return abs(event[1])


def _has_messages(transfer: int) -> bool:
    return transfer % 2 == 0


class SlotReader(_Published):
    """A consumer that connects to any node, reads briefly, confirms part of what it read, and disconnects abruptly.

    It also confirms individual rows, can disconnect mid-transaction, and can resume from the position of its last row.
    """

    def __init__(self) -> None:
        super().__init__()
        self._copy: State = {table: Counter() for table in _TABLES}
        self._balances = dict.fromkeys(range(1, ACCOUNTS + 1), 0)
        self._position = 0
        self._tables: dict[int, str] = {}
        self._last_row = self._last_commit = 0
        """The position of the last row, and that of its commit."""
        self._places: dict[int, tuple[int, int]] = {}
        """For each row's stream position (LSN): its transaction's commit position, and its index in that
        transaction.
        """
        self._rows: dict[tuple[int, int], tuple[int, bytes]] = {}
        """The reverse mapping, with the row's message. A replayed transaction must match it."""
        self._announced: set[int] = set()
        """The transfers that also wrote to `sent_events`, whose events the consumer must receive."""
        self._emitted: dict[int, int] = {}
        """The transfer of each non-transactional message, by the position that was returned to its writer."""
        self._heard: dict[int, int] = {}
        """The same mapping, as received by the consumer."""

    async def prepare(self, session: Session) -> None:
        """Create the bank and the slot."""
        await self._publish(session)
        await session.execute("CREATE TABLE IF NOT EXISTS sent_events (name int PRIMARY KEY)")
        if session.catalog.objects.named(Publication, 0, "events") is None:
            await session.execute("CREATE PUBLICATION events FOR TABLE sent_events")
        if not await rows_of(session, "SELECT FROM pg_replication_slots"):
            await session.execute("SELECT pg_create_logical_replication_slot('reader', 'pgoutput')")

    async def _announce(self, name: int, session: Session) -> None:
        if name % 3 == 0:
            self._announced.add(name)
            await session.execute(f"INSERT INTO sent_events VALUES ({name})")
            if _has_messages(name):
                await session.execute(f"SELECT pg_logical_emit_message(true, 'sent', '{name}')")
                [(position,)] = await rows_of(session, f"SELECT pg_logical_emit_message(false, 'sent', '{name}')")
                self._emitted[position] = name
            await session.execute(f"UPDATE sent_events SET name = -name WHERE name = {name}")
            await session.execute(f"DELETE FROM sent_events WHERE name = {-name}")

    async def step(self, client: Client) -> None:
        """Read the slot if this is the first client, and write otherwise.

        The reader sometimes stays away for longer than old row versions are normally retained.
        """
        if client.number:
            await self._write(client)
            return
        start_lsn, new_rows_max = client.random.choice((self._position, self._last_row)), client.random.randint(1, 200)
        await client.attempt(partial(self._read, start_lsn, new_rows_max, client.random.uniform(0, 1.5)))
        await asyncio.sleep(client.random.choice((0, 0, 0, 4)))

    async def _read(self, asked: int, patience: float, seconds: float, session: Session) -> None:
        """Read from a position for `seconds`, or until `patience` new rows have arrived."""
        assert session.instance.upstreams is not None, "the node serves"
        above = f"SELECT FROM pg_replication_slots WHERE restart_lsn > '{pgoutput.lsn_text(self._last_row)}'"
        if self._last_row and self._last_commit >= self._position and await rows_of(session, above):
            self.wrong.append("restart_lsn is above a row that is still to be confirmed")
        try:
            with closing(await session.instance.upstreams.connect(session.database, "")) as upstream:
                await self._stream(upstream, asked, len(self._rows) + patience, _now() + seconds)
        except NetworkError as error:
            if error.sqlstate in _FORBIDDEN_SQLSTATES:
                self.wrong.append(f"the consumer was told {error}")

    async def _stream(self, upstream: Upstream, asked: int, rows_max: float, end: float) -> None:
        options = "proto_version '1', publication_names 'sent,events', messages 'true'"
        await upstream.rows(f"START_REPLICATION SLOT reader LOGICAL {pgoutput.lsn_text(asked)} ({options})")
        txn_messages: list[bytes] = []
        commit = 0
        while _now() < end and len(self._rows) < rows_max:
            for message in await upstream.receive(end - _now()) or ():
                kind = None if message[0] == pgoutput.KEEPALIVE else message[pgoutput.DATA_HEADER]
                if kind == pgoutput.RELATION:
                    relation = pgoutput.read_relation(message)
                    self._tables[relation.oid] = relation.name
                elif kind == pgoutput.BEGIN:
                    commit, txn_messages = pgoutput.read_begin(message), []
                    if commit < asked:
                        self.wrong.append(f"the transaction at {commit} has come, though {asked} was asked for")
                elif kind == pgoutput.COMMIT:
                    self._commit(pgoutput.read_commit(message)[0], txn_messages)
                elif kind == pgoutput.MESSAGE and not pgoutput.read_emitted(message)[0]:
                    self._receive_emitted(message)
                elif kind is not None:
                    self._place(message, commit, len(txn_messages))
                    txn_messages.append(message)
                    if len(self._rows) >= rows_max:
                        break
            confirmed = max(self._position, self._last_row + 1)
            upstream.send(pgoutput.status(confirmed, confirmed, 0, answer=False))
            await asyncio.sleep(0.02)  # be slower than the sender

    def _receive_emitted(self, message: bytes) -> None:
        _, position, _, content = pgoutput.read_emitted(message)
        if position > self._position:  # so an out-of-order message counts as missed
            self._position, self._heard[position] = position, int(content)

    def _missed(self) -> list[str]:
        return [f"the message at {at} is missing" for at, name in self._emitted.items() if self._heard.get(at) != name]

    def _place(self, message: bytes, commit: int, offset: int) -> None:
        position = pgoutput.read_data_header(message)[0]
        self._last_row, self._last_commit = position, commit
        row = position, message[pgoutput.DATA_HEADER :]
        if commit - RESERVED < position < commit:  # several rows share this position, and a replay may change it
            row = commit, row[1][:1]
        elif self._places.setdefault(position, (commit, offset)) != (commit, offset):
            self.wrong.append(f"two rows have the position {position}")
        if (first := self._rows.setdefault((commit, offset), row)) != row:
            self.wrong.append(f"a replay of the transaction at {commit} has {row} for {first}")

    def _commit(self, position: int, messages: list[bytes]) -> None:
        if position <= self._position:
            return
        events: list[tuple[str, int]] = []
        expected: list[tuple[str, int]] = []
        for message in messages:
            if message[pgoutput.DATA_HEADER] == pgoutput.TRUNCATE:
                self._copy["sent_rounds"].clear()
                continue
            if message[pgoutput.DATA_HEADER] == pgoutput.MESSAGE:
                events.append(("M", int(pgoutput.read_emitted(message)[3])))
                continue
            change = pgoutput.read_change(message)
            table, row = self._tables[change.relation], tuple(int(str(one)) for one in change.new or change.old or ())
            if table == "sent_events":
                events.append((chr(change.kind), row[0]))
                continue
            self._copy[table][row] += 1
            self._balances |= {row[0]: row[1]} if change.kind == pgoutput.UPDATE else {}
            if table == "sent_moves" and row[0] in self._announced:
                expected += [("I", row[0]), *[("M", row[0])] * _has_messages(row[0]), ("U", -row[0]), ("D", -row[0])]
        self._copy["sent_accounts"] = Counter(self._balances.items())
        if sorted(events, key=_transfer_of) != sorted(expected, key=_transfer_of):
            self.wrong.append(f"the transaction at {position} has the events {events} for {expected}")
        if sum(self._balances.values()) != 0:
            self.wrong.append(f"the transaction at {position}, after {self._position}, leaves {self._balances}")
        self._position = position

    async def judge(self, session: Session) -> list[str]:
        """Check that the consumer's copy converges to the tables."""
        source, end = await _state(session), _now() + CATCH_UP_SECONDS
        self._copy["sent_accounts"] = Counter(self._balances.items())
        while (self._copy != source or self._missed()) and _now() < end:
            before = self._position
            await self._read(before, math.inf, 2, session)
            if self._position > before:  # a long backlog is slow to read if statements are often preempted
                end = _now() + CATCH_UP_SECONDS
        self.wrong += self._missed()
        return self._anomalies(session, source, self._copy)


class Subscriber(_Published):
    """Creates a subscription during the writes and faults, so that they also affect its initial copy."""

    async def prepare(self, session: Session) -> None:
        """Create the bank, and the same tables in another database."""
        await self._publish(session)
        if session.catalog.database_named(MIRROR) is None:
            await session.execute(f"CREATE DATABASE {MIRROR}")
        await _in_mirror(_create_tables, session)
        if not await rows_of(session, "SELECT FROM pg_replication_slots"):
            await session.execute("SELECT pg_create_logical_replication_slot('sent', 'pgoutput')")

    async def step(self, client: Client) -> None:
        """The first client subscribes and then reads the other database. The second also rewrites a table."""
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
        """Check that the other database converges.

        The initial copy can take several rounds, and is timed separately.
        """
        while not await _in_mirror(_is_copied, session):
            await _in_mirror(self._look, session)
            await asyncio.sleep(0.5)
        source, end = await _state(session), _now() + CATCH_UP_SECONDS
        while (copy := await _in_mirror(_state, session)) != source and _now() < end:
            await _in_mirror(self._look, session)
            await asyncio.sleep(0.5)
        await _in_mirror(_disable, session)
        return self._anomalies(session, source, copy)


async def _disable(session: Session) -> None:
    """Disable the subscription. Otherwise it keeps committing, and the final check for leftover locks would fail."""
    await session.execute("ALTER SUBSCRIPTION sent DISABLE")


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
        if error.sqlstate != "42710":  # an earlier attempt with an unknown outcome succeeded
            raise


async def _in_mirror(work: Any, source_session: Session) -> Any:
    session = Session(source_session.instance, user=source_session.user, database=MIRROR)
    return await followed_by(work(session), session.close)
