"""Updates of one account, and transfers between two."""

from __future__ import annotations

from random import Random

from bench.cores.connection import Connection
from bench.cores.curve.loads.base import Load

_ADD = "UPDATE account SET balance = balance + $1 WHERE id = $2"


class Update(Load):
    """One UPDATE by key, outside a transaction block."""

    tenants_a_shard = 400
    tables = "CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL, note text) WITH (shard_key = 'id')"
    rows = "INSERT INTO account SELECT g, 0, md5(g::text) FROM unnest({tenants}) g"
    invariant = "SELECT sum(balance) = {done} FROM account"

    async def transact(self, connection: Connection, chance: Random, tenant: int) -> None:
        await connection.execute(_ADD, 1, tenant)


class Transfer(Update):
    """Two UPDATEs in a block, usually in different shards. The amounts differ, so that a lost transfer shows."""

    async def transact(self, connection: Connection, chance: Random, tenant: int) -> None:
        low, high = sorted((tenant, chance.choice(self.tenants)))  # one order of locks, so no deadlock
        await connection.execute("BEGIN")
        await connection.execute(_ADD, -1, low)
        await connection.execute(_ADD, 2, high)
        await connection.execute("COMMIT")
