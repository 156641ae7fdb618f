"""The cluster is a standby through every fault, and is promoted: each state that it shows was one of the first cluster.

The first cluster runs beforehand, in a world of its own. It takes numbered transactions with transfers and DDL, and
makes and merges backups, some of them full ones or after a gap. Its place is then replayed, backup by backup.
A read must give what the same query gave there after the transaction of that number, and never an earlier number.
The operator changes the delay, and promotes the standby to a moment, at once, or with all. No client may write before.
The promoted cluster must have the transactions up to its moment, repeat no number, and keep no rows of dropped tables.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final

from shardforge.backup.archive import Archive, Backup, timeline_of
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.merging import merge
from shardforge.backup.standby import record as records
from shardforge.backup.standby.roles import Roles
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.shard.state.descriptor import KEY_SPACE_START, META_START
from shardforge.sim.clients import Client, rows_of
from shardforge.sim.cluster import SimNode, end_all
from shardforge.sim.workloads.backups import MemoryPlace, memory_archive
from shardforge.sim.world import World
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.numbers import Numbers
from shardforge.txn.coordinator import Isolation

PLACE: Final = "/recorded"
ACCOUNTS: Final = 6
BACKUPS: Final = 10
KEEP_SECONDS: Final = 60.0
LOOK_SECONDS: Final = 0.1
SCHEMA: Final = (
    "CREATE TABLE steps AS SELECT 0 AS n",
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)",
    f"INSERT INTO accounts SELECT id, 100 FROM generate_series(1, {ACCOUNTS}) id",
    "CREATE TABLE trail (n int PRIMARY KEY, ticket serial UNIQUE, source int) WITH (sharding = 'range')",
    "CREATE TABLE extra AS SELECT 0 AS a",
    "CREATE TEMPORARY TABLE scratch () INHERITS (extra)",
    "INSERT INTO scratch VALUES (1)",
)
DDL: Final = (
    ("CREATE INDEX ON trail (source)",),
    ("ALTER TABLE accounts ADD COLUMN c# int DEFAULT #",),
    ("ALTER TABLE trail ALTER COLUMN source TYPE bigint USING source + 1",),
    ("TRUNCATE ONLY extra", "INSERT INTO extra VALUES (#)"),
    ("DROP TABLE extra CASCADE", "CREATE TABLE extra AS SELECT a FROM generate_series(#, # + 20) a"),
    ("CREATE ROLE r#", "GRANT SELECT ON accounts TO r#"),
)
"""`#` is the number of the transaction."""
STATE: Final = (
    "SELECT (SELECT n FROM steps), (SELECT string_agg(a::text, '' ORDER BY id) FROM accounts a),"
    " (SELECT string_agg(t::text, '' ORDER BY n) FROM trail t WHERE source > 0), (SELECT sum(a) FROM ONLY extra),"
    " (SELECT count(*) FROM pg_roles)"
)


class Recording:
    """The life of a first cluster."""

    def __init__(self) -> None:
        self.archive = memory_archive()
        self.backups: list[Backup] = []
        """The backups as they were made."""
        self.places: list[dict[str, bytes]] = []
        """The objects at the place after each backup."""
        self.states: list[tuple[Any, ...]] = []
        """The answer to `STATE` after each transaction."""
        self.begun: list[Timestamp] = []
        self.ended: list[Timestamp] = []
        """A timestamp before each transaction's commit, and one after it."""

    async def make(self, seed: int) -> None:
        """Run the first cluster, and end it."""
        world = World(seed)
        node = SimNode(world, 1, 1)
        node.start()
        try:
            while node.instance is None or not node.serves:  # noqa: ASYNC110 - a node tells nobody
                await asyncio.sleep(LOOK_SECONDS)
            await node.begin(self._live(node.session(), world.random))
        finally:
            await end_all([node])

    async def _live(self, session: Session, random: Random) -> None:
        cluster, place = LocalCluster(session.instance), self.archive.place
        await self._commit(session, SCHEMA)
        for _ in range(BACKUPS):
            for _ in range(random.randint(1, 4)):
                await self._commit(session, _statements(len(self.states), random))
            await asyncio.sleep(random.uniform(0, 1))  # so a delay may end between two backups
            chance = random.random()
            if chance < 0.1:  # the changes were not kept, so there is a gap
                await cluster.release(self.archive.header.place)
            self.backups.append(await create(cluster, self.archive, full=chance < 0.25, keep_seconds=KEEP_SECONDS))
            await merge(self.archive)
            self.places.append({name: await place.get(name) or b"" for name in await place.names()})

    async def _commit(self, session: Session, statements: tuple[str, ...]) -> None:
        oracle = session.coordinator.oracle
        for statement in ("BEGIN", *statements):
            await session.execute(statement)
        self.begun.append(await oracle.next())
        await session.execute("COMMIT")
        self.ended.append(await oracle.next())
        self.states += await rows_of(session, STATE)


def _statements(number: int, random: Random) -> tuple[str, ...]:
    source, target = random.sample(range(1, ACCOUNTS + 1), 2)
    statements = (
        *(random.choice(DDL) if random.random() < 0.4 else ()),
        "UPDATE steps SET n = #",
        f"UPDATE accounts SET balance = balance - # WHERE id = {source}",
        f"UPDATE accounts SET balance = balance + # WHERE id = {target}",
        f"INSERT INTO trail (n, source) VALUES (#, {source})",
        "DELETE FROM trail WHERE n = # - 4",
    )
    return tuple(statement.replace("#", str(number)) for statement in statements)


class Standby:
    """Readers of a standby, the backups that appear, and the operator."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self.seen = -1
        """The highest number that a reader has seen."""
        self._first = Recording()
        self._place = MemoryPlace()
        self._shown = 0
        """How many backups the place has."""
        self._wanted_us: int | None = None
        """The moment that the operator asks for, once that is decided."""
        self._at_once = False
        self._begun = False
        self._last: records.Record | None = None

    async def prepare(self, session: Session) -> None:
        """Record the first cluster."""
        self._first = Recording()
        await self._first.make(session.instance.random.getrandbits(32))

    async def _open(self, _place: str = PLACE, _key_file: str = "") -> Archive:
        first = self._first.archive
        return Archive(self._place, first.header, first.codec, first.run, first.token)

    async def step(self, client: Client) -> None:
        """One client is the operator and the first cluster. The others read."""
        if client.number:
            await (
                self._write(client) if self.seen >= 0 and client.random.random() < 0.1 else client.attempt(self._read)
            )
            return
        client.places[PLACE] = self._open
        if self._shown < BACKUPS and client.random.random() < 0.8:
            await self._show_next()
        with suppress(DatabaseError):  # it is asked again, at last by the judge
            if not self._begun or (self._wanted_us is None and client.random.random() < 0.2):
                await client.ask(partial(self._follow, client.random))
            elif self._shown > BACKUPS // 2 and client.random.random() < 0.2:
                await self._choose_moment(client.random)
                await client.ask(self._promote)
        await asyncio.sleep(client.random.uniform(0, 1.5))

    async def _show_next(self) -> None:
        objects = self._first.places[self._shown]
        for name, data in objects.items():
            await self._place.put(name, data)
        await self._place.delete([name for name in await self._place.names() if name not in objects])
        self._shown += 1

    async def _follow(self, random: Random, instance: Instance) -> None:
        """Follow without a delay, or with one that ends amid the backups."""
        first, last = self._first.backups[0].time_us, self._first.backups[-1].time_us
        delay_us = random.choice((0, max(0, instance.clock.wall_us() - random.randint(first, last))))
        await Roles(instance, self._open).follow(PLACE, "", delay_us / 1e6)
        self._begun = True

    async def _promote(self, instance: Instance) -> None:
        await Roles(instance, self._open).promote(self._wanted_us or 0, now=self._at_once)

    async def _write(self, client: Client) -> None:
        if (await client.attempt(lambda session: session.execute("INSERT INTO extra VALUES (0)"))).ok:
            with suppress(DatabaseError):
                if await client.ask(lambda instance: records.read_record(instance.store.coordinator)):
                    self.wrong.append("a client has written to the standby")

    async def _choose_moment(self, random: Random) -> None:
        """The operator wants all backups, none any more, or a moment inside the last one that has appeared."""
        if self._wanted_us is None:
            last = self._first.backups[self._shown - 1]
            self._wanted_us = random.choice((0, random.randint(timeline_of([last]).time_of(last.since), last.time_us)))
            self._at_once = not self._wanted_us and self.seen >= 0 and random.random() < 0.4
        while self._shown < BACKUPS and not self._wanted_us:
            await self._show_next()

    async def _read(self, session: Session) -> None:
        least = self.seen
        if least < 0 and await rows_of(session, "SELECT to_regclass('steps') IS NULL") == [(True,)]:
            return
        [state] = await rows_of(session, STATE)
        number = state[0]
        if number is None or number < least or not self._was_state(number, state):
            self.wrong.append(f"the standby shows {state}, after transaction {least}, as the first cluster never did")
        self.seen = max(self.seen, number or 0)

    def _was_state(self, number: int, state: tuple[Any, ...]) -> bool:
        """Whether an answer is that of a transaction. Amid steps, its roles may be those of a later one (rule R9)."""
        states = self._first.states[number : None if self._last is None else number + 1]
        return bool(states) and state[:-1] == states[0][:-1] and any(state[-1] == later[-1] for later in states)

    async def judge(self, session: Session) -> list[str]:
        """Promote the standby if nobody has, and check what it has."""
        instance, first = session.instance, self._first
        if self._last is None:
            while self._shown < BACKUPS and not self._wanted_us:
                await self._show_next()
            if not self._begun:
                await self._follow(instance.random, instance)
            try:
                await self._promote(instance)
            except DatabaseError as error:
                if error.sqlstate != "22023" or not self._wanted_us:
                    raise
                self._wanted_us = 0  # it has passed the moment
                return await self.judge(session)
            self._last = await records.wait_for_promotion(instance)
        await self._read(session)
        wrong: list[str] = []
        moment = self._last.applied
        if not bisect_right(first.ended, moment) <= self.seen + 1 <= bisect_right(first.begun, moment):
            wrong.append(f"the standby has {self.seen} transactions, which are not those up to its moment")
        wrong += self._wrong_moment(self._last)
        [(ticket,)] = await rows_of(session, "SELECT nextval('trail_ticket_seq')")
        if ticket <= self.seen:
            wrong.append(f"the sequence repeats {ticket}")
        await session.execute("INSERT INTO extra VALUES (0)")
        await session.execute("CREATE TABLE IF NOT EXISTS later AS SELECT 1 AS a")
        await self._read(session)  # a repeated oid or row number would have replaced something
        return self.wrong + wrong + await leftovers(instance)

    def _wrong_moment(self, last: records.Record) -> list[str]:
        backups = self._first.backups
        wanted = timeline_of(backups).timestamp_at(last.promote_to_us) if last.promote_to_us else backups[-1].until
        best = max(min(backup.until, wanted) for backup in backups if backup.since <= wanted)
        return [] if last.applied == best else [f"the standby was promoted at {last.applied}, not at {best}"]


async def leftovers(instance: Instance) -> list[str]:
    """Wait for the purge. Afterwards every stored row must be of a table."""
    coordinator, catalog = instance.store.coordinator, instance.catalog
    while any(await stored_rows(coordinator, codec.DROPPED_PREFIX)):  # noqa: ASYNC110 - the controller tells nobody
        await asyncio.sleep(LOOK_SECONDS)
    keys = Keys([(table, table) for table in catalog.current("shardforge").tables()], Numbers({}))
    reader = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        stored = [key async for chunk in reader.scan(KEY_SPACE_START, META_START) for key, _ in chunk]
    finally:
        await reader.rollback()
    left = [key for key in stored if keys.key(key) is None]
    return [f"{len(left)} rows of no table are left, such as {left[0].hex()}"] if left else []
