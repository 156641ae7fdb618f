"""Locks on spans bound a transaction's memory, and change none of its answers."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from shardforge.errors import DatabaseError
from shardforge.shard.locks import key_spans
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.sql.bulk import choice
from shardforge.sql.copy import bulk
from tests.inprocess import MEMORY, failure, run, run_each, running_node, session_of
from tests.slow import slow_after
from tests.unit.sql.bulk.test_copy import copied
from tests.unit.txn.test_streamed import at_rest, leaders, store_of

TABLE = "CREATE TABLE t (a int PRIMARY KEY, b int, c int UNIQUE)"


def node_with(strategy="hash", **sql):
    sharding = replace(MEMORY.sharding, strategy=strategy, initial_shard_count=2)
    return running_node(replace(MEMORY, sharding=sharding, sql=replace(MEMORY.sql, **sql)))


def test_few_spans_cover_all_keys_and_leave_other_tables_out(monkeypatch):
    monkeypatch.setattr(key_spans, "SPANS_MAX", 16)
    random, spans = Random(1), KeySpans()
    tables = b"r\x00\x00\x01\x00", b"r\x00\x00\x03\x00"
    keys = [random.choice(tables) + bytes(random.choices(b"\0a\xff", k=random.randrange(70))) for _ in range(3000)]
    for start in range(0, len(keys), 10):
        spans.add(keys[start : start + 10])
        assert len(spans.bounds) <= 16
    assert all(map(spans.covers, keys))
    assert spans.first_in(b"r\x00\x00\x02", b"r\x00\x00\x03") is None


async def test_no_table_grows_with_the_rows():
    async with node_with(transaction_stream_size=100_000, transaction_row_locks=300) as node:
        session, coordinator = session_of(node), store_of(node).coordinator
        await run(session, TABLE)
        fill = "INSERT INTO t SELECT g, 0, g * 7919 % 10007 FROM generate_series(1, 4000) g"
        for change in (fill, "UPDATE t SET b = 1", "DELETE FROM t"):
            await run_each(session, "BEGIN", change, "DELETE FROM t WHERE a < 0")
            transaction = session.transaction()
            streamed = [holder.streamed for leader in leaders(node) for holder in leader.streams.values()]
            tables = [transaction.locks, transaction.streamed.keys, *streamed, *(one.locks for one in leaders(node))]
            assert max(map(len, tables)) < 500
            assert coordinator.memory.used < 200_000
            await run(session, "COMMIT")
            assert all(len(one.pending.by_key) + len(one.garbage) < 500 for one in leaders(node))
            await at_rest(node)


async def test_a_copy_beside_rows_leaves_only_its_first_ones_to_files(monkeypatch):
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 1000)
    lines = "".join(f"{row * 37 % 1009}\t1\t{row}\n" for row in range(1, 1001))
    async with node_with(transaction_stream_size=1, transaction_row_locks=200) as node:
        session = session_of(node)
        await run(session, TABLE)
        await run(session, "INSERT INTO t VALUES (0, 0, 0)")
        for again in (100, 700):  # in a file, and in a span
            with pytest.raises(DatabaseError, match="duplicate key"):
                await copied(session_of(node), "COPY t FROM STDIN", f"{lines}-1\t1\t{again}\n", 500)
        await copied(session, "COPY t FROM STDIN", lines, 500)
        assert await run(session, "SELECT count(*), sum(c) FROM t") == [(1001, 500_500)]
        await at_rest(node)
        assert await run(session, "SELECT a FROM t WHERE c IN (100, 700) ORDER BY c") == [(673,), (675,)]


async def test_keys_that_a_serializable_transaction_has_read_are_still_checked():
    async with node_with(transaction_stream_size=1, transaction_row_locks=2) as node:
        session = session_of(node)
        begin, fill = "BEGIN ISOLATION LEVEL SERIALIZABLE", "INSERT INTO t SELECT generate_series(100, 120)"
        await run_each(session, TABLE, begin, "SELECT b FROM t WHERE a IN (1, 2, 3)", fill, "INSERT INTO t VALUES (99)")
        assert not session.transaction().reads.keys
        await run(session_of(node), "INSERT INTO t VALUES (2)")
        assert (await failure(session, "COMMIT")).sqlstate == "40001"


def statements(random):
    yield from (TABLE, "CREATE INDEX ON t (b)", "CREATE TABLE child (a int REFERENCES t ON DELETE CASCADE)")
    for _ in range(5):
        yield f"BEGIN ISOLATION LEVEL {random.choice(['READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'])}"
        for _ in range(16):
            key, step = random.randrange(60), random.randrange(1, 6)
            insert = f"INSERT INTO t SELECT g, {key}, -g FROM generate_series({key % 7}, 60, {step}) g ON CONFLICT"
            some = random.choice([f"a = {key}", f"a % {step} = 0", f"c = -{key}", f"b < {key}", f"a IN (3, {key})"])
            chosen = random.choice([
                f"{insert} DO NOTHING RETURNING *",
                f"{insert} (a) DO UPDATE SET b = t.b + 1 RETURNING *",
                f"INSERT INTO t SELECT {key}, 0, -{key} WHERE NOT EXISTS (SELECT FROM t WHERE a = {key})",
                f"INSERT INTO child SELECT a FROM t WHERE {some}",
                f"UPDATE t SET b = b + 1 WHERE {some}",
                f"UPDATE t SET c = -c WHERE {some} RETURNING *",
                f"DELETE FROM t WHERE {some} RETURNING *",
                f"SELECT * FROM t WHERE {some} FOR {random.choice(['UPDATE', 'KEY SHARE', 'UPDATE NOWAIT'])}",
                f"SELECT * FROM t WHERE {some} ORDER BY a DESC LIMIT 5",
            ])  # fmt: skip
            yield from ("SAVEPOINT s", chosen, "ROLLBACK TO s", "RELEASE s") if random.random() < 0.15 else (chosen,)
        yield from (random.choice(["COMMIT", "COMMIT", "ROLLBACK"]), "TABLE t", "TABLE child")


@pytest.mark.parametrize("seed", slow_after(1, range(4)))
async def test_random_statements_answer_as_with_row_locks(seed):
    strategy, small = ("hash", "range")[seed % 2], {"transaction_stream_size": 1, "transaction_row_locks": 1 + seed}
    async with node_with(strategy) as plain, node_with(strategy, **small) as escalating:
        one, other = session_of(plain), session_of(escalating)
        for statement in statements(Random(seed)):
            assert sorted(await run(other, statement)) == sorted(await run(one, statement)), statement
        await at_rest(escalating)
