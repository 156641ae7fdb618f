"""Sales of shops."""

from __future__ import annotations

from random import Random

from bench.cores.connection import Connection
from bench.cores.curve.loads.base import Load

PRODUCTS = 20


class Sale(Load):
    """Five statements in one shop, with a join, a trigger, a serial id and a deferred foreign key."""

    tables = """
        CREATE TABLE product (
            shop int, id int, name text NOT NULL, stock int NOT NULL, changed timestamptz, PRIMARY KEY (shop, id)
        ) WITH (shard_key = 'shop');
        CREATE TABLE sale (
            shop int, id bigserial, product int NOT NULL, pieces int NOT NULL, PRIMARY KEY (shop, id),
            FOREIGN KEY (shop, product) REFERENCES product DEFERRABLE INITIALLY DEFERRED
        ) WITH (shard_key = 'shop');
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.changed = now(); RETURN NEW; END $$;
        CREATE TRIGGER stamp BEFORE UPDATE ON product FOR EACH ROW EXECUTE FUNCTION stamp()"""
    rows = f"""
        INSERT INTO product SELECT s, p, md5((s * p)::text), 0
            FROM unnest({{tenants}}) s, generate_series(1, {PRODUCTS}) p;
        INSERT INTO sale (shop, product, pieces) SELECT s, p, 0 FROM unnest({{tenants}}) s, generate_series(1, 10) p"""
    declarations = "ALTER SEQUENCE sale_id_seq CACHE 1000"
    invariant = """
        SELECT (SELECT -sum(stock) FROM product) = {done} AND sum(pieces) = {done} AND count(DISTINCT id) = count(*)
        FROM sale"""

    async def transact(self, connection: Connection, chance: Random, tenant: int) -> None:
        product = chance.randint(1, PRODUCTS)
        await connection.execute("BEGIN")
        await connection.execute(
            "SELECT s.id, s.pieces, p.name FROM sale s JOIN product p ON (p.shop, p.id) = (s.shop, s.product)"
            " WHERE s.shop = $1 ORDER BY s.id DESC LIMIT 10",
            tenant,
        )
        await connection.execute("UPDATE product SET stock = stock - 1 WHERE shop = $1 AND id = $2", tenant, product)
        await connection.execute(
            "INSERT INTO sale (shop, product, pieces) VALUES ($1, $2, 1) RETURNING id", tenant, product
        )
        await connection.execute("COMMIT")
