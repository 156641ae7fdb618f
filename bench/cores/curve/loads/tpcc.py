"""TPC-C, with the tables, rows, transactions and consistency conditions of `bench.tpcc`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from random import Random

from bench.cores.connection import Connection
from bench.cores.curve.loads.base import Load
from bench.tpcc.consistency import broken_conditions
from bench.tpcc.loading import Row, item_rows, warehouse_rows
from bench.tpcc.schema import INDEXES, Scale, create_tables
from bench.tpcc.terminals import DECK
from bench.tpcc.transactions import Action, NewOrder, UnknownItemError, Work
from bench.tpcc.values import Values

ITEMS = 300
CUSTOMERS = 3


class Tpcc(Load):
    """The five transactions at READ COMMITTED, without think time or foreign keys. A tenant is a warehouse.

    The rows of a hundred processes must be loaded by one core. So there are 300 items instead of 100,000, and a
    district has 3 customers and initial orders instead of 3,000. Each transaction chooses its warehouse anew.
    """

    tenants_a_shard = 2
    clients_a_process = 16
    declarations = "ALTER TABLE item SET (sharding = 'replicated')"

    def __init__(self, tenants: Sequence[int]) -> None:
        super().__init__(tenants)
        self._scale = Scale(len(tenants), ITEMS, CUSTOMERS)
        self._loaded = Values(Random(1))
        self._values = Values(Random(2), load=self._loaded.last_constant)
        self._deck: list[str] = []

    async def create(self, connection: Connection) -> None:
        await connection.run("BEGIN")
        await create_tables(connection, sharded=True)
        await connection.run(";".join([*INDEXES, "COMMIT"]))
        await _insert(connection, "item", item_rows(self._loaded, self._scale))

    async def fill(self, connection: Connection, tenants: Sequence[int]) -> None:
        tables = defaultdict(list)
        for warehouse in tenants:
            for table, rows in warehouse_rows(self._loaded, self._scale, warehouse):
                tables[table] += rows
        for table, rows in tables.items():
            await _insert(connection, table, rows)

    async def prime(self, connection: Connection, chance: Random, tenant: int) -> int:
        """Run each kind of transaction, and orders that read every item and use every district's statement."""
        work, districts = self._work(chance, tenant), self._scale.districts
        actions: list[Action] = [getattr(work, kind)() for kind in dict.fromkeys(DECK) for _ in range(2)]
        for district in range(1, districts + 1):
            lines = [(tenant, item, 1) for item in range(district, ITEMS + 1, districts)]
            actions.append(NewOrder(tenant, district, 1, lines))
        for action in actions:
            await _run(connection, action)
        return len(actions)

    async def transact(self, connection: Connection, chance: Random, tenant: int) -> None:
        if not self._deck:
            self._deck = chance.sample(DECK, len(DECK))
        await _run(connection, getattr(self._work(chance, tenant), self._deck.pop())())

    def _work(self, chance: Random, warehouse: int) -> Work:
        return Work(self._values, self._scale, warehouse, chance.randint(1, self._scale.districts), self.tenants)

    async def check(self, connection: Connection, done: int) -> None:
        if broken := await broken_conditions(connection, self._scale):
            raise AssertionError(f"consistency conditions are broken: {broken}")


async def _run(connection: Connection, action: Action) -> None:
    await connection.execute("BEGIN")
    try:
        await action.run(connection)
    except UnknownItemError:
        await connection.execute("ROLLBACK")
    else:
        await connection.execute("COMMIT")


async def _insert(connection: Connection, table: str, rows: Iterable[Row]) -> None:
    rows = list(rows)
    parameters = ", ".join(f"${number}" for number in range(1, len(rows[0]) + 1))
    await connection.executemany(f"INSERT INTO {table} VALUES ({parameters})", rows)
