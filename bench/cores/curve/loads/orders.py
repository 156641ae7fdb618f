"""Orders of a multi-tenant application, with keys that include the tenant and with an ORM's keys."""

from __future__ import annotations

from random import Random

from bench.cores.connection import Connection
from bench.cores.curve.loads.base import Load

EACH = 10
"""The customers of a tenant, and its items."""
CURRENCIES = 3

_CURRENCY = f"""
    CREATE TABLE currency (id serial PRIMARY KEY, rate int NOT NULL);
    INSERT INTO currency SELECT g, g FROM generate_series(1, {CURRENCIES}) g;"""


class Order(Load):
    """Nine statements in one tenant, with a serial id, a unique index, and a foreign key to a shared table."""

    tables = f"""{_CURRENCY}
        CREATE TABLE customer (tenant_id int, id int, name text, owes int, PRIMARY KEY (tenant_id, id))
            WITH (shard_key = 'tenant_id');
        CREATE TABLE item (tenant_id int, id int, name text, stock int, PRIMARY KEY (tenant_id, id))
            WITH (shard_key = 'tenant_id');
        CREATE TABLE orders (
            tenant_id int, id bigserial, customer_id int NOT NULL, currency_id int NOT NULL REFERENCES currency,
            token text NOT NULL, made timestamptz DEFAULT now(), PRIMARY KEY (tenant_id, id), UNIQUE (tenant_id, token),
            FOREIGN KEY (tenant_id, customer_id) REFERENCES customer
        ) WITH (shard_key = 'tenant_id');
        CREATE INDEX ON orders (tenant_id, customer_id, id);
        CREATE TABLE line (
            tenant_id int, order_id bigint, item_id int, pieces int, PRIMARY KEY (tenant_id, order_id, item_id),
            FOREIGN KEY (tenant_id, order_id) REFERENCES orders, FOREIGN KEY (tenant_id, item_id) REFERENCES item
        ) WITH (shard_key = 'tenant_id')"""
    rows = ";".join(
        f"INSERT INTO {table} SELECT t, t * {EACH} + g, md5(g::text), 0"
        f" FROM unnest({{tenants}}) t, generate_series(1, {EACH}) g"
        for table in ("customer", "item")
    )
    declarations = "ALTER SEQUENCE orders_id_seq CACHE 1000; ALTER TABLE currency SET (sharding = 'replicated')"
    invariant = """
        SELECT sum(owes) = {done} AND (SELECT -sum(stock) FROM item) = {done} AND (SELECT count(*) FROM line) = {done}
            AND (SELECT count(DISTINCT id) FROM orders) = {done}
        FROM customer"""

    async def transact(self, connection: Connection, chance: Random, tenant: int) -> None:
        customer, item = (tenant * EACH + chance.randint(1, EACH) for _ in range(2))
        currency = chance.randint(1, CURRENCIES)
        await connection.execute("BEGIN")
        await connection.execute("SELECT name, owes FROM customer WHERE tenant_id = $1 AND id = $2", tenant, customer)
        await connection.execute("SELECT rate FROM currency WHERE id = $1", currency)
        await connection.execute(
            "SELECT id, made FROM orders WHERE tenant_id = $1 AND customer_id = $2 ORDER BY id DESC LIMIT 3",
            tenant,
            customer,
        )
        await connection.execute("UPDATE item SET stock = stock - 1 WHERE tenant_id = $1 AND id = $2", tenant, item)
        order = await connection.fetchval(
            "INSERT INTO orders (tenant_id, customer_id, currency_id, token) VALUES ($1, $2, $3, $4) RETURNING id",
            tenant,
            customer,
            currency,
            chance.randbytes(8).hex(),
        )
        await self._add_line(connection, tenant, order, item)
        await self._charge(connection, tenant, customer)
        await connection.execute("COMMIT")

    async def _add_line(self, connection: Connection, tenant: int, order: int, item: int) -> None:
        await connection.execute("INSERT INTO line VALUES ($1, $2, $3, 1)", tenant, order, item)

    async def _charge(self, connection: Connection, tenant: int, customer: int) -> None:
        await connection.execute(
            "UPDATE customer SET owes = owes + 1 WHERE tenant_id = $1 AND id = $2", tenant, customer
        )


class OrmOrder(Order):
    """The same order in an ORM's tables, with the shard keys that `shardforge advise` proposes for them.

    Every primary key is a serial `id`, and every foreign key refers to one, so each INSERT also writes a global index.
    Queries name the tenant, but the customer is saved by its id alone. The secondary indexes are those of `Order`.
    """

    tables = f"""{_CURRENCY}
        CREATE TABLE tenant (id serial PRIMARY KEY, name text) WITH (shard_key = 'id');
        CREATE TABLE customer (tenant_id int NOT NULL REFERENCES tenant, id serial PRIMARY KEY, name text, owes int)
            WITH (shard_key = 'tenant_id');
        CREATE TABLE item (tenant_id int NOT NULL REFERENCES tenant, id serial PRIMARY KEY, name text, stock int)
            WITH (shard_key = 'tenant_id');
        CREATE TABLE orders (
            tenant_id int NOT NULL REFERENCES tenant, id bigserial PRIMARY KEY,
            customer_id int NOT NULL REFERENCES customer, currency_id int NOT NULL REFERENCES currency,
            token text NOT NULL, made timestamptz DEFAULT now(), UNIQUE (tenant_id, token)
        ) WITH (shard_key = 'tenant_id');
        CREATE INDEX ON orders (tenant_id, customer_id, id);
        CREATE TABLE line (
            tenant_id int NOT NULL REFERENCES tenant, id bigserial PRIMARY KEY,
            order_id bigint NOT NULL REFERENCES orders, item_id int NOT NULL REFERENCES item, pieces int
        ) WITH (shard_key = 'tenant_id')"""
    rows = f"INSERT INTO tenant SELECT t, md5(t::text) FROM unnest({{tenants}}) t; {Order.rows}"
    declarations = f"{Order.declarations}; ALTER SEQUENCE line_id_seq CACHE 1000"

    async def _add_line(self, connection: Connection, tenant: int, order: int, item: int) -> None:
        await connection.execute(
            "INSERT INTO line (tenant_id, order_id, item_id, pieces) VALUES ($1, $2, $3, 1) RETURNING id",
            tenant,
            order,
            item,
        )

    async def _charge(self, connection: Connection, tenant: int, customer: int) -> None:
        await connection.execute("UPDATE customer SET owes = owes + 1 WHERE id = $1", customer)
