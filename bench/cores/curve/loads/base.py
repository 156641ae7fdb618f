"""What a load of the curve consists of."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from random import Random

from bench.cores.connection import Connection


class Load(ABC):
    """One load on one cluster. A *tenant* is a value of its shard key, such as an account, a shop or a warehouse."""

    tenants_a_shard = 40
    clients_a_process = 32
    priming_transactions = 3
    """After so many transactions, a process has planned all statements."""
    tables: str
    rows: str
    """The statements that add the rows of the tenants in the array `{tenants}`."""
    declarations = ""
    """The statements with which a user would remove the load's bottlenecks."""
    invariant: str
    """A query that returns true after `{done}` transactions."""

    def __init__(self, tenants: Sequence[int]) -> None:
        """`tenants` are those of the whole cluster, in ascending order."""
        self.tenants = tenants

    async def create(self, connection: Connection) -> None:
        """Create the tables, and the rows that all tenants share."""
        await connection.run(self.tables)

    async def fill(self, connection: Connection, tenants: Sequence[int]) -> None:
        """Add the rows of some tenants."""
        await connection.run(self.rows.format(tenants=f"ARRAY{list(tenants)}"))

    async def prime(self, connection: Connection, chance: Random, tenant: int) -> int:
        """Fill the caches of the connection's process. Return the number of transactions that this took."""
        for _ in range(self.priming_transactions):
            await self.transact(connection, chance, tenant)
        return self.priming_transactions

    @abstractmethod
    async def transact(self, connection: Connection, chance: Random, tenant: int) -> None:
        """Run one transaction of a tenant."""

    async def check(self, connection: Connection, done: int) -> None:
        """Raise AssertionError unless the rows are what `done` transactions must have left."""
        query = self.invariant.format(done=done)
        if await connection.fetchval(query) is not True:
            raise AssertionError(f"the rows are wrong: {query}")
