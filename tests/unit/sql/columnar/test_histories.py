"""Whatever has happened to a table and to the queries of it, columns give what rows give."""

import asyncio
import itertools
import os
import random
from dataclasses import replace

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk import choice
from shardforge.sql.columnar import keeper
from tests.inprocess import MEMORY, run, run_text, running_node, session_of
from tests.peers import run as run_on
from tests.slow import slow_after

CONFIG = replace(MEMORY, columns=replace(MEMORY.columns, rows_min=20, wait_ms=60_000))
SEEDS = int(os.environ.get("COLUMNS_SEEDS", "3"))
STEPS = 120
KEYS = 150
TYPES = ("int", "bigint", "smallint", "text", "varchar(9)", "char(6)", "numeric(9,2)", "numeric(12,2)", "numeric")


class History:
    """One session that changes a table, and one that keeps a snapshot of it for a while."""

    def __init__(self, node, seed):
        self.node, self.random = node, random.Random(seed)
        self.writer, self.reader = session_of(node), session_of(node)
        self.names = (f"c{number}" for number in itertools.count())

    async def columns(self, session):
        listed = "SELECT attname FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 1 AND NOT attisdropped"
        return sorted(name for (name,) in await run(session, listed))

    async def compare(self, session):
        columns = await self.columns(session)
        chosen = self.random.sample(columns, self.random.randint(0, len(columns)))
        query = f"SELECT count(id), sum(id){''.join(f', count({c}), min({c}), max({c})' for c in chosen)} FROM t"
        by_columns = await run_text(session, query)
        await run(session, "SET shardforge.columnar = off")
        assert by_columns == await run_text(session, query), query
        await run(session, "SET shardforge.columnar = on")

    async def write(self):
        r = self.random
        low, column = r.randrange(KEYS), r.choice(await self.columns(self.writer))
        high, value = low + r.choice((0, 3, 30)), r.choice(("NULL", f"'{r.randrange(999)}'"))
        statements = (
            f"INSERT INTO t (id) SELECT generate_series({low}, {high + 9}) ON CONFLICT DO NOTHING",
            f"UPDATE t SET {column} = {value} WHERE id BETWEEN {low} AND {high}",
            f"DELETE FROM t WHERE id BETWEEN {low} AND {high}",
        )
        await run(self.writer, r.choice(statements))

    async def define(self):
        r, columns = self.random, await self.columns(self.writer)
        column, kind, default = r.choice(columns), r.choice(TYPES), r.choice(("NULL", f"'{r.randrange(99)}'"))
        changes = [
            f"ADD COLUMN {next(self.names)} {kind} DEFAULT {default}",
            f"ALTER COLUMN {column} DROP DEFAULT, ALTER COLUMN {column} TYPE {kind} USING {column}::numeric::int",
            f"ALTER COLUMN {column} SET DEFAULT {default}",
            f"RENAME COLUMN {column} TO {next(self.names)}",
            f"DROP COLUMN {column}" if len(columns) > 1 else f"ADD COLUMN {next(self.names)} {kind}",
        ]
        await run(self.reader, "ROLLBACK")  # it would hold its lock on the table
        await run(self.writer, f"ALTER TABLE t {r.choice(changes)}")

    async def block(self):
        await run(self.writer, "BEGIN")
        for _ in range(self.random.randint(1, 3)):
            await self.random.choice((self.write, self.write, self.define))()
            await self.compare(self.writer)
        await run(self.writer, self.random.choice(("COMMIT", "ROLLBACK")))

    async def snapshot(self):
        await run(self.reader, "ROLLBACK")
        await run(self.reader, "BEGIN ISOLATION LEVEL REPEATABLE READ")
        await run(self.reader, "SELECT FROM t WHERE id = 0")

    async def impatience(self):
        session = session_of(self.node)
        query = asyncio.ensure_future(run(session, "SELECT sum(id) FROM t"))
        for _ in range(self.random.randrange(12)):
            await asyncio.sleep(0)
        query.cancel()
        (ended,) = await asyncio.gather(query, return_exceptions=True)
        assert isinstance(ended, list | asyncio.CancelledError | DatabaseError)
        await session.close()

    async def live(self):
        await run(self.writer, "CREATE TABLE t (id int PRIMARY KEY, a int, b text)")
        await run(self.writer, f"INSERT INTO t SELECT g, g % 7, g % 9 FROM generate_series(1, {KEYS}) g")
        steps = [self.write] * 6 + [self.impatience] * 2 + [self.define, self.block, self.snapshot]
        for _ in range(STEPS):
            await self.random.choice(steps)()
            if self.random.random() < 0.4:
                await self.compare(self.random.choice((self.writer, self.reader)))


@pytest.mark.parametrize("seed", slow_after(1, range(SEEDS)))
def test_columns_agree_with_rows_after_writes_definitions_and_cancelled_queries(seed, monkeypatch):
    monkeypatch.setattr(keeper, "TICK_SECONDS", 0.02)
    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.05)
    if seed % 3:  # a worker fills the table, which rests often and is compared with its rows again
        monkeypatch.setattr(choice, "COLUMNS_ROWS", 1)
        monkeypatch.setattr(keeper, "ASKED_SECONDS", 0.0)

    async def whole():
        async with running_node(CONFIG) as node:
            await History(node, seed).live()
            assert node.telemetry.columnar_queries_total > STEPS // 8

    run_on("uvloop", whole)
