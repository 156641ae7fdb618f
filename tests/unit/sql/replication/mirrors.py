"""A database that publishes, and one that subscribes to it at another node."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from tests.pairs import pair


async def eventually(ask, wanted):
    """Wait until an answer is as wanted. Nothing tells a client that a subscription has applied something."""
    for _ in range(3000):
        if (found := await ask()) == wanted:
            return
        await asyncio.sleep(0.02)
    assert found == wanted


async def rows(client, table):
    return sorted([row[0] for row in await client.fetch(f"SELECT t::text FROM (SELECT * FROM {table} t) t")])


class Mirror:
    def __init__(self, both, source, copy, port):
        """`port` is the source's."""
        self.both, self.source, self.copy = both, source, copy
        self.connection = f"host=127.0.0.1 port={port} user=shardforge dbname=shardforge password=sesame"

    async def at_both(self, text):
        await self.source.execute(text)
        await self.copy.execute(text)

    async def subscribe(self, published="FOR ALL TABLES"):
        await self.source.execute(f"CREATE PUBLICATION p {published}")
        await self.copy.execute(f"CREATE SUBSCRIPTION s CONNECTION '{self.connection}' PUBLICATION p")
        await self.copied()

    async def unsubscribe(self):
        """Leave both sides empty."""
        await self.copy.execute("DROP SUBSCRIPTION IF EXISTS s")
        await self.source.execute("DROP PUBLICATION IF EXISTS p")
        await self.at_both("DROP SCHEMA public CASCADE; CREATE SCHEMA public")

    async def copied(self):
        await eventually(lambda: self.copy.fetchval("SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel"), True)

    async def caught_up(self):
        now = await self.source.fetchval("SELECT pg_current_wal_lsn()::text")
        state = f"SELECT latest_end_lsn >= '{now}', last_error FROM pg_stat_subscription"

        async def ask():
            return tuple(await self.copy.fetchrow(state))

        await eventually(ask, (True, None))

    async def same(self, *tables):
        await self.caught_up()
        for table in tables:
            assert await rows(self.copy, table) == await rows(self.source, table)

    async def stopped(self):
        """Why the subscription has stopped, once it has."""
        await eventually(lambda: self.copy.fetchval("SELECT subenabled FROM pg_subscription"), False)
        return await self.copy.fetchval("SELECT last_error FROM pg_stat_subscription")


@asynccontextmanager
async def mirror(port=None):
    """`port`: that of another server, which is to be the source."""
    async with pair() as both:
        await (await both.connect()).execute("CREATE DATABASE copy")
        port = port or both.port
        yield Mirror(both, await both.connect(port=port), await both.connect(database="copy"), port)
