"""What versions cannot tell is published too: rows that come and go, changed keys, and an order that can be applied."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import asyncpg
import pytest

from shardforge.sql.catalog.replication import journal
from shardforge.sql.ddl.tables import alter_table
from shardforge.sql.replication import pgoutput
from shardforge.storage import mvcc
from tests.inprocess import MEMORY, running_node
from tests.unit.sql.replication.streams import CREATE, sent

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE, n int)"
PARTED = (
    "CREATE TABLE t (id int PRIMARY KEY, v text, n int) PARTITION BY RANGE (id);"
    "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE high PARTITION OF t DEFAULT"
)


class Source:
    def __init__(self, node, client):
        self.node, self.client, self.run = node, client, client.execute

    async def transactions(self, **how):
        return await sent(self.node.address[1], self.client, **how)

    async def told(self, **how):
        """Each transaction in short: the kind of each change, the old key if it is sent, and the new `id` and `v`."""
        return [", ".join(map(_short, one.changes)) for one in await self.transactions(**how)]

    def pieces(self):
        """How many keys of the journal are stored."""
        spans = journal.spans(self.node.instance.catalog.current("shardforge").database.id)
        engines = [replica.machine.engine for replica in self.node.host.replicas]
        return len({key for engine in engines for span in spans for key, _ in engine.scan(*mvcc.versions_of(*span))})


def _short(change):
    old = [f"[{change.old[0]}]"] if change.old else []
    return " ".join([chr(change.kind), *old, *filter(None, (change.new or ())[:2])])


@asynccontextmanager
async def source(tables=TABLE, published="FOR TABLE t", config=MEMORY):
    async with running_node(config) as node:
        client = await asyncpg.connect(host="127.0.0.1", port=node.address[1], user="shardforge", database="shardforge")
        try:
            await client.execute(f"{tables}; CREATE PUBLICATION p {published}")
            await client.execute(CREATE)
            yield Source(node, client)
        finally:
            client.terminate()


@pytest.mark.parametrize("layout", ["", "WITH (sharding = 'range')", "WITH (shard_key = 'id')"])
async def test_each_change_of_a_row_is_sent(layout):
    told = {
        "INSERT INTO t VALUES (1, 'a'); DELETE FROM t WHERE id = 1": "I 1 a, D [1]",
        "INSERT INTO t VALUES (1, 'a'); UPDATE t SET v = 'b' WHERE id = 1; DELETE FROM t": "I 1 a, U 1 b, D [1]",
        "INSERT INTO t VALUES (1, 'a'); DELETE FROM t; INSERT INTO t VALUES (1, 'b')": "I 1 a, D [1], I 1 b",
        "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (1, 'c')": "D [1], I 1 c",
        "UPDATE t SET id = 2": "U [1] 2 c",
        "UPDATE t SET n = 1; UPDATE t SET n = 2 WHERE id = 2; UPDATE t SET id = 3": "U 2 c, U 2 c, U [2] 3 c",
        "INSERT INTO t VALUES (3) ON CONFLICT (id) DO UPDATE SET id = 4; INSERT INTO t VALUES (3, 'd')": (
            "U [3] 4 c, I 3 d"
        ),
        "UPDATE t SET id = id + 1": "U [4] 5 c, U [3] 4 d",
        "BEGIN; INSERT INTO t VALUES (6, 'e'); SAVEPOINT s; DELETE FROM t; INSERT INTO t VALUES (6, 'never');"
        "ROLLBACK TO s; MERGE INTO t USING (VALUES (6)) s (id) ON t.id = s.id WHEN MATCHED THEN DELETE; COMMIT": (
            "I 6 e, D [6]"
        ),
        "INSERT INTO t VALUES (7, 'f'); ALTER TABLE t ADD m int DEFAULT 1; DELETE FROM t WHERE id = 7": "I 7 f, D [7]",
        "INSERT INTO t VALUES (8, repeat('x', 5000)); DELETE FROM t WHERE id = 8": f"I 8 {'x' * 5000}, D [8]",
    }
    async with source(f"{TABLE} {layout}") as made:
        for text in told:
            await made.run(text)
        assert dict(zip(told, await made.told(), strict=True)) == told


async def test_an_outbox_without_a_key_gives_its_events_as_they_were_inserted_and_in_their_order():
    outbox = (
        "CREATE TABLE t (id int, v text); CREATE FUNCTION sweep() RETURNS trigger LANGUAGE plpgsql AS"
        " $$BEGIN UPDATE t SET v = 'done'; DELETE FROM t; RETURN NULL; END$$;"
        "CREATE TRIGGER sweep AFTER INSERT ON t EXECUTE FUNCTION sweep()"
    )
    async with source(outbox, "FOR TABLE t WHERE (id <> 3) WITH (publish = 'insert')") as made:
        await made.run(";".join(f"INSERT INTO t VALUES ({n}, 'new')" for n in range(1, 6)))
        assert await made.told() == ["I 1 new, I 2 new, I 4 new, I 5 new"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("INSERT INTO t VALUES (1, 'a'), (2, 'b'); DELETE FROM t WHERE id = 1; TRUNCATE t", "I 1 a, D [1], I 2 b"),
        ("TRUNCATE t; INSERT INTO t VALUES (1, 'a'), (2, 'b'); DELETE FROM t WHERE id = 1", "I 1 a, D [1], I 2 b"),
        ("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1); UPDATE u SET id = 2", "I 1, U [1] 2"),
        ("INSERT INTO t VALUES (1, 'a'); ALTER TABLE t ALTER n TYPE text; UPDATE t SET id = 2", "I 1 a, U [1] 2 a"),
        ("INSERT INTO t VALUES (1, 'a'); UPDATE t SET id = 2; ALTER TABLE t ALTER n TYPE text", "I 1 a, U [1] 2 a"),
        (
            "ALTER TABLE t ADD m int; INSERT INTO t VALUES (1); DELETE FROM t; TRUNCATE t; INSERT INTO t VALUES (2)",
            "I 1, D [1], I 2",
        ),
    ],
)
async def test_steps_go_with_the_storage_that_they_were_made_in(text, told):
    async with source(published="FOR ALL TABLES WITH (publish = 'insert, update, delete')") as made:
        await made.run(text)
        assert await made.told() == [told]


async def test_steps_pass_partitions_and_row_filters_as_other_changes_do():
    async with source(PARTED, "FOR TABLE t WHERE (id <> 3) WITH (publish_via_partition_root)") as made:
        moves = "; ".join(f"UPDATE t SET id = {key}" for key in (2, 3, 4, 14))
        await made.run(f"INSERT INTO t VALUES (1, 'a'); {moves}; DELETE FROM t")
        assert await made.told() == ["I 1 a, U [1] 2 a, D [2], I 4 a, D [4], I 14 a, D [14]"]


@pytest.mark.parametrize("locks_max", [0, 1])
async def test_a_streamed_transaction_and_a_copy_have_their_steps(locks_max):
    config = replace(MEMORY, sql=replace(MEMORY.sql, transaction_stream_size=1, transaction_row_locks=locks_max))
    async with source(published="FOR TABLE t WITH (publish = 'insert')", config=config) as made:
        await made.run("BEGIN; INSERT INTO t SELECT g, g FROM generate_series(1, 300) g; DELETE FROM t")
        await made.client.copy_records_to_table("t", records=[(n, f"again {n}", 0) for n in range(1, 301)])
        await made.run("DELETE FROM t WHERE id > 100; COMMIT")
        [told] = await made.told()
        assert sorted(told.split(", ")) == sorted(f"I {n} {v}{n}" for n in range(1, 301) for v in ("", "again "))


async def test_a_publication_that_comes_amid_a_transaction_gets_its_rows_right():
    async with source(f"{TABLE}; INSERT INTO t VALUES (1, 'a'), (2, 'b')", "") as made:
        other = await asyncpg.connect(host="127.0.0.1", port=made.node.address[1], user="shardforge")
        await made.run("BEGIN; UPDATE t SET v = 'c' WHERE id = 1; UPDATE t SET v = 'a' WHERE id = 2")
        await other.execute("ALTER PUBLICATION p ADD TABLE t")
        await made.run("UPDATE t SET id = 3 WHERE id = 1; COMMIT")
        await other.close()
        [one] = await made.transactions()
        assert applied({"1": "a", "2": "b"}, one.changes) == {"2": "a", "3": "c"}


async def test_a_statement_that_was_prepared_before_the_publication_has_its_steps():
    async with source(published="") as made:
        statements = [
            await made.client.prepare(f"{text} $1") for text in ("INSERT INTO t SELECT", "DELETE FROM t WHERE id =")
        ]
        for text in ("SELECT", "ALTER PUBLICATION p ADD TABLE t"):
            await made.run(text)
            async with made.client.transaction():
                for statement in statements:
                    await statement.fetch(1)
        assert await made.told() == ["I 1, D [1]"]


async def test_nothing_is_stored_for_other_tables_and_for_single_changes():
    churn = "INSERT INTO {0} VALUES (1); UPDATE {0} SET id = 2; DELETE FROM {0}"
    async with source(f"{TABLE}; CREATE TABLE other (id int PRIMARY KEY)") as made:
        await made.run(churn.format("other"))
        for text in ("INSERT INTO t VALUES (1, 'a')", "UPDATE t SET n = 1, id = id, v = v", "DELETE FROM t"):
            await made.run(text)
        assert made.pieces() == 0
        await made.run(churn.format("t"))
        assert made.pieces() == 2


def applied(table, changes):
    """`id` -> `v` after some changes, which are checked row by row as a subscriber of PostgreSQL does."""
    for kind, _, old, new in changes:
        if kind != pgoutput.INSERT:
            del table[(old or new)[0]]
        if new is not None:
            assert new[0] not in table
            assert new[1] not in table.values()
            table[new[0]] = new[1]
    return table


@pytest.mark.parametrize("actions", ["insert, update, delete", "insert, update", "update"])
async def test_random_transactions_can_be_applied_row_by_row(actions):
    chance = random.Random(actions)
    forms = {
        "insert": ["INSERT INTO t VALUES ({0}, '{1}')"],
        "update": [
            "UPDATE t SET id = {0} WHERE id = {1}",
            "UPDATE t SET v = '{0}' WHERE id = {1}",
            "UPDATE t SET n = {0} WHERE id >= {1}",
            "UPDATE t SET id = id + 1 WHERE id BETWEEN {0} AND 8",
            "UPDATE t SET v = v::int - 1 WHERE id < {0}",
            "UPDATE t SET v = 'x' WHERE v = '{0}'; UPDATE t SET v = '{0}' WHERE v = '{1}';"
            "UPDATE t SET v = '{1}' WHERE v = 'x'",
        ],
        # Rows that exchange their values in one statement need deletes.
        "delete": [
            "DELETE FROM t WHERE id = {0}",
            "UPDATE t SET id = 9 - id",
            "UPDATE t SET id = id - 1, v = v::int + 1",
        ],
    }
    usable = [form for action in actions.split(", ") for form in forms[action]]
    filled = f"{TABLE}; INSERT INTO t SELECT g, g FROM generate_series(1, 5) g"
    async with source(filled, f"FOR TABLE t WITH (publish = '{actions}')") as made:
        for _ in range(25):
            await made.run("BEGIN")
            for form in chance.choices(usable, k=5):
                with suppress(asyncpg.UniqueViolationError):
                    await made.run(f"SAVEPOINT s; {form.format(*chance.sample(range(10), 2))}; SAVEPOINT s")
                await made.run("ROLLBACK TO s")
            await made.run("COMMIT")
        changes = [change for one in await made.transactions() for change in one.changes]
        assert {chr(change.kind) for change in changes} == {action[0].upper() for action in actions.split(", ")}
        copy = applied({str(n): str(n) for n in range(1, 6)}, changes)
        assert copy == dict(await made.client.fetch("SELECT id::text, v FROM t"))


async def test_partitions_that_change_their_layout_send_each_change_once(monkeypatch):
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)
    async with source(PARTED) as made:
        for sql in (
            "INSERT INTO t VALUES (1, 'a'), (11, 'b')",
            "ALTER TABLE t SET (shard_key = 'id')",
            "ALTER TABLE t DETACH PARTITION low; CREATE TABLE brought (LIKE t); INSERT INTO brought VALUES (2, 'c')",
            "ALTER TABLE t ATTACH PARTITION brought FOR VALUES FROM (0) TO (10)",
            "UPDATE t SET v = 'd'",
        ):
            await made.run(sql)
        assert [sorted(one.split(", ")) for one in await made.told()] == [["I 1 a", "I 11 b"], ["U 11 d", "U 2 d"]]


async def test_a_row_that_changes_its_shard_key_is_one_update_by_its_primary_key():
    async with source(f"{TABLE} WITH (shard_key = 'n')") as made:
        await made.run("INSERT INTO t VALUES (1, 'a', 1)")
        for tenant in (2, 1, "NULL"):
            await made.run(f"UPDATE t SET n = {tenant}")
        await made.run("DELETE FROM t; INSERT INTO t VALUES (1, 'b', 2)")
        await made.run("UPDATE t SET n = 1; UPDATE t SET n = 2, v = 'c'")
        assert await made.told() == ["I 1 a", *["U 1 a"] * 3, "D [1], I 1 b", "U 1 b, U 1 c"]
