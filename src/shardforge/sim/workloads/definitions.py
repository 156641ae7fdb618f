"""Checks that no session uses an outdated catalog after DDL that does not block readers (rule R9).

Each DDL transaction also changes rows, and any session that sees those rows must also see the new definition. For
example, one transaction makes the function f() return 7, and stores 7 in the table `versions`. A concurrent query that
reads 7 there must not get 6 from f().
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from shardforge.errors import DatabaseError
from shardforge.sim.clients import LEVELS, Client, rows_of, succeeds
from shardforge.sql.session.session import Session

STAY_SECONDS: Final = 0.1
"""How long a session stays connected, to check that its database is not dropped under it."""
LONG_SECONDS: Final = 8.0
"""The timeout for a session that stays open while others start and finish."""
ITEMS: Final = 8
USERS: Final = 3
PAUSE_SECONDS: Final = 3.0
"""The maximum pause between DDL changes. They are rare, because each makes all nodes replan their statements."""
COMMIT_SECONDS: Final = 0.02


class Kind(NamedTuple):
    """A kind of object whose definition contains an increasing number, which is also stored in `versions`."""

    change: Sequence[str]
    """The statements that set the number to `{n}`. The previous number is `{m}`."""
    probe: str
    """An expression that returns the number in the definition."""


KINDS: Final = {
    "function": Kind(["CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN {n}; END'"], "f()"),
    "view": Kind(["CREATE OR REPLACE VIEW v AS SELECT {n} AS number"], "(SELECT number FROM v)"),
    "enum": Kind(["ALTER TYPE label ADD VALUE '{n}'"], "enum_last(NULL::label)::text::int"),
    "type": Kind(
        ["ALTER TYPE pair RENAME ATTRIBUTE a{m} TO a{n}"], "substring(to_json(ROW(0)::pair)::text FROM '[0-9]+')::int"
    ),
    "table": Kind(
        ["DROP TABLE made", "CREATE TABLE made ()", "COMMENT ON TABLE made IS '{n}'"],
        "obj_description(to_regclass('made'), 'pg_class')::int",
    ),
    "grant": Kind(
        ["CREATE ROLE r{n}", "GRANT SELECT ON items TO r{n}"],
        "has_table_privilege('r' || n, 'items', 'select')::int * n",
    ),
    "sequence": Kind(["ALTER SEQUENCE s RESTART {n}000000"], "nextval('s') / 1000000"),
    "trigger": Kind(
        ["CREATE OR REPLACE TRIGGER stamp BEFORE UPDATE ON stamps FOR EACH ROW EXECUTE FUNCTION stamp({n})"],
        "stamped()",
    ),
}
_OBJECTS: Final = (
    "CREATE TABLE versions (kind text PRIMARY KEY, n int)",
    "INSERT INTO versions VALUES " + ", ".join(f"('{kind}', 0)" for kind in (*KINDS, "parts", "kin")),
    "CREATE TABLE items (id int PRIMARY KEY, a int)",
    f"INSERT INTO items SELECT g, g FROM generate_series(1, {ITEMS}) g",
    "CREATE TABLE parts (part int, touched int) PARTITION BY LIST (part)",
    "CREATE TABLE parts_0 PARTITION OF parts FOR VALUES IN (0)",
    "INSERT INTO parts VALUES (0, 0)",
    "CREATE TABLE kin (part int, touched int)",
    "CREATE TABLE kin_0 () INHERITS (kin)",
    "INSERT INTO kin_0 VALUES (0, 0)",
    "CREATE TYPE label AS ENUM ('0')",
    "CREATE TYPE pair AS (a0 int)",
    "CREATE TABLE made ()",
    "COMMENT ON TABLE made IS '0'",
    "CREATE ROLE r0",
    "CREATE SEQUENCE s",
    "CREATE TABLE stamps AS SELECT 0 AS n",
    "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := TG_ARGV[0]; RETURN NEW; END'",
    "CREATE FUNCTION stamped() RETURNS int LANGUAGE sql AS 'UPDATE stamps SET n = 0 RETURNING n'",
    KINDS["function"].change[0].format(n=0),
    KINDS["view"].change[0].format(n=0),
)
_MOVES: Final = {
    "parts": (
        "CREATE TABLE parts_{n} (LIKE parts)",
        "ALTER TABLE parts ATTACH PARTITION parts_{n} FOR VALUES IN ({n})",
        "UPDATE parts SET part = {n}",
    ),
    "kin": (
        "CREATE TABLE kin_{n} (LIKE kin)",
        "ALTER TABLE kin_{n} INHERIT kin",
        "WITH old AS (DELETE FROM kin RETURNING touched) INSERT INTO kin_{n} SELECT {n}, touched FROM old",
    ),
}
"""Statements that move a table's only row to a new partition or child table."""
_DETACHMENTS: Final = {
    "parts": "ALTER TABLE parts DETACH PARTITION parts_{m}",
    "kin": "ALTER TABLE kin_{m} NO INHERIT kin",
}
_REBUILDS: Final = (
    ("LOCK items", "DROP INDEX IF EXISTS items_a", "CREATE INDEX items_a ON items (a)"),
    ("REINDEX TABLE items",),
    ("ALTER TABLE items ALTER a TYPE int USING a + 0",),
    ("TRUNCATE items", _OBJECTS[3]),
)
_USES: Final = (
    "SELECT part FROM {}",
    "SELECT part FROM {} FOR UPDATE",
    "UPDATE {} SET touched = touched + 1 RETURNING part",
)


class Definitions:
    """Changes small objects infrequently. To keep a run short, clients use an object only while its change commits."""

    def __init__(self) -> None:
        self.wrong: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create all objects in one transaction, and a second database."""
        if (await rows_of(session, "SELECT to_regclass('versions') IS NULL"))[0][0]:
            await _transaction(_OBJECTS, session)
        await _recreate_database(session)

    async def step(self, client: Client) -> None:
        """Run one change, with concurrent sessions that use the object."""
        await asyncio.sleep(client.random.uniform(0, PAUSE_SECONDS))
        chance = client.random.random()
        if chance < 0.2:
            await self._share_snapshot(client)
        elif chance < 0.4:
            await asyncio.gather(client.attempt(_recreate_database), self._log_in(client), self._log_in(client))
        else:
            kind, committing = client.random.choice(list(KINDS if chance < 0.75 else _MOVES)), asyncio.Event()
            users = [asyncio.create_task(self._use_concurrently(client, kind, committing)) for _ in range(USERS)]
            await client.attempt(partial(_change, kind, committing))
            committing.set()
            await asyncio.gather(*users)

    async def _use_concurrently(self, client: Client, kind: str, committing: asyncio.Event) -> None:
        """Use an object at about the time that its change commits."""
        random = client.random
        await committing.wait()
        await asyncio.sleep(random.uniform(0, COMMIT_SECONDS))
        work = partial(self._probe, kind) if kind in KINDS else partial(self._use, random.choice(_USES), kind)
        await client.attempt(partial(_at_level, random.choice([*LEVELS, "", ""]), work))

    async def judge(self, session: Session) -> list[str]:
        """Return the wrong results seen so far, and those in the final state."""
        for kind in KINDS:
            await self._probe(kind, session)
        for table in _MOVES:
            await self._use(_USES[0], table, session)
        return self.wrong

    async def _probe(self, kind: str, session: Session) -> None:
        [(stored, defined)] = await rows_of(
            session, f"SELECT n, {KINDS[kind].probe} FROM versions WHERE kind = '{kind}'"
        )
        if defined is None or defined < stored:
            self.wrong.append(f"an old catalog: {kind} {defined} beside the row of {kind} {stored}")

    async def _use(self, statement: str, table: str, session: Session) -> None:
        if len(found := await rows_of(session, statement.format(table))) != 1:
            self.wrong.append(f"an old catalog: {statement.format(table)} has found {found}")

    async def _share_snapshot(self, client: Client) -> None:
        """Check that an imported snapshot gives correct results after a table or index was rebuilt.

        One session exports the snapshot, a second does the rebuild, and a third imports the snapshot.
        """
        exported: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        over = asyncio.Event()

        async def export(session: Session) -> None:
            await session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            exported.set_result((await rows_of(session, "SELECT pg_export_snapshot()"))[0][0])
            await over.wait()
            await session.execute("COMMIT")

        exporting = asyncio.create_task(client.attempt(export, seconds=LONG_SECONDS))
        either: list[asyncio.Future[Any]] = [exported, exporting]
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if exported.done():
            await client.attempt(partial(_transaction, client.random.choice([_REBUILDS[0], *_REBUILDS])))
            await client.attempt(partial(self._import, exported.result()))
        over.set()
        await exporting

    async def _import(self, snapshot: str, session: Session) -> None:
        await session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        if await succeeds(session, f"SET TRANSACTION SNAPSHOT '{snapshot}'", "22023", "0A000"):
            await session.execute("SET LOCAL enable_seqscan = off")
            if (found := await rows_of(session, "SELECT a FROM items WHERE a = 1")) != [(1,)]:
                self.wrong.append(f"a new index: an imported snapshot has found {found}")
        await session.execute("COMMIT")

    async def _log_in(self, client: Client) -> None:
        async def stay(session: Session) -> None:
            if (await rows_of(session, "SELECT pg_is_in_recovery()"))[0][0]:
                return  # a node without a majority serves stale data
            query = "SELECT oid::int FROM pg_database WHERE datname = current_database()"
            try:
                first = await rows_of(session, query)
                await asyncio.sleep(STAY_SECONDS)
                same = await rows_of(session, query) == first
            except DatabaseError as error:
                if error.sqlstate != "3D000":
                    raise
                same = False
            if not same:
                self.wrong.append("a session has outlived its database")

        await asyncio.sleep(client.random.uniform(0, COMMIT_SECONDS))
        await client.visit(stay, LONG_SECONDS, database="passing")


async def _transaction(statements: Sequence[str], session: Session) -> None:
    for statement in ("BEGIN", *statements, "COMMIT"):
        await session.execute(statement)


async def _at_level(level: str, work: Callable[[Session], Awaitable[None]], session: Session) -> None:
    """Run `work` at an isolation level, or outside a transaction block if `level` is empty."""
    if level:
        await session.execute(f"BEGIN ISOLATION LEVEL {level}")
    await work(session)
    if level:
        await session.execute("COMMIT")


async def _change(kind: str, committing: asyncio.Event, session: Session) -> None:
    await session.execute("BEGIN")
    [(n,)] = await rows_of(session, f"UPDATE versions SET n = n + 1 WHERE kind = '{kind}' RETURNING n")
    for statement in KINDS[kind].change if kind in KINDS else _MOVES[kind]:
        await session.execute(statement.format(n=n, m=n - 1))
    committing.set()
    await session.execute("COMMIT")
    if kind in _MOVES:
        await _transaction([_DETACHMENTS[kind].format(m=n - 1), f"DROP TABLE {kind}_{n - 1}"], session)


async def _recreate_database(session: Session) -> None:
    await succeeds(session, "DROP DATABASE IF EXISTS passing", "55006")
    await succeeds(session, "CREATE DATABASE passing", "42P04")
