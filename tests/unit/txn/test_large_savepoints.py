"""Writes leave memory under savepoints, and while statements must not see them. No answer changes by that."""

from __future__ import annotations

from random import Random

import pytest

from shardforge.errors import DatabaseError
from shardforge.storage.spill import SpillSpace
from shardforge.storage.spill_table import SpillTable
from shardforge.txn.bulk import streaming
from tests.inprocess import run, run_each, session_of
from tests.slow import slow_after
from tests.unit.txn.test_escalation import TABLE, node_with
from tests.unit.txn.test_streamed import at_rest, store_of

ROWS = 2000
ADD = """CREATE FUNCTION add(key int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
    UPDATE t SET b = b + 1 WHERE a = key + 1; INSERT INTO t VALUES (key, 0, -key);
    UPDATE t SET b = b + 1 WHERE a = key; RETURN 1 / (key % 5);
EXCEPTION WHEN unique_violation OR division_by_zero THEN RETURN -1; END $$"""
FILL = f"INSERT INTO t SELECT g, 0, g FROM generate_series(1, {ROWS}) g"


@pytest.mark.parametrize(
    "work",
    [
        [FILL, "SAVEPOINT inside", "UPDATE t SET b = 1", "DELETE FROM t"],
        [FILL, "DECLARE c CURSOR FOR TABLE t", "FETCH c", "UPDATE t SET b = 1"],
        [f"SELECT sum(add(g)) FROM generate_series(1, {ROWS // 2}) g"],
    ],
    ids=["savepoints", "cursor", "handlers"],
)
async def test_no_table_grows_with_the_rows(work):
    async with node_with(transaction_stream_size=100_000, transaction_row_locks=300) as node:
        session, space = session_of(node), store_of(node).coordinator.memory.spill
        await run_each(session, TABLE, ADD, "BEGIN", "INSERT INTO t VALUES (0, 0, 0)", "SAVEPOINT s", *work)
        transaction = session.transaction()
        writes, savepoints = transaction.writes, transaction.savepoints
        tables = [transaction.locks, savepoints.lock_log, savepoints.locked_earlier, writes.values, writes.undo.recent]
        assert max(map(len, tables + [hidden.recent for hidden in writes.all_hidden()])) < 600
        assert space.used
        await run_each(session, "ROLLBACK TO s", "COMMIT")
        await at_rest(node)
        assert await run(session, "TABLE t") == [(0, 0, 0)]
        assert not space.used


def statements(random):
    yield from (TABLE, ADD, "CREATE INDEX ON t (b)")
    for _ in range(3):
        yield from (f"BEGIN ISOLATION LEVEL {random.choice(['READ COMMITTED', 'SERIALIZABLE'])}", "SAVEPOINT s0")
        for _ in range(50):
            key, step, name = random.randrange(30), random.randrange(1, 6), random.randrange(1, 3)
            series = f"generate_series({key % 7}, 30, {step}) g"
            some = random.choice([f"a = {key}", f"a % {step} = 0", f"c = -{key}", f"b < {key}"])
            savepoint = f"SAVEPOINT s{name}"
            chosen = random.choice([
                f"INSERT INTO t SELECT g, {key}, -g FROM {series} ON CONFLICT (a) DO UPDATE SET b = t.b + 1",
                f"INSERT INTO t SELECT g, {key}, -g FROM {series}",
                f"SELECT g, add(g), (SELECT sum(b) FROM t WHERE a <= g) FROM {series}",
                f"UPDATE t SET b = b + 1 WHERE {some}",
                f"DELETE FROM t WHERE {some} RETURNING *",
                f"SELECT * FROM t WHERE {some} FOR UPDATE",
                f"DECLARE c{name} CURSOR FOR SELECT g, (SELECT b FROM t WHERE a = g) FROM {series}",
                f"FETCH 5 FROM c{name}",
                f"CREATE TABLE u{name} AS TABLE t",
                f"TABLE u{name}",
                *(savepoint, savepoint, f"ROLLBACK TO {savepoint}", f"RELEASE {savepoint}"),
            ])  # fmt: skip
            yield chosen
        yield from ("COMMIT", "TABLE t", "SELECT a FROM t WHERE b = 1")


async def answer(session, statement):
    """The statement's rows or its error. It has a savepoint of its own, as with psql's ON_ERROR_ROLLBACK."""
    is_guarded = session.status == "T"
    if is_guarded:
        await run(session, "SAVEPOINT guard")
    try:
        rows = sorted(await run(session, statement))
    except DatabaseError as error:
        await session.fail()
        await run(session, "ROLLBACK TO guard")
        return error.sqlstate
    if is_guarded and session.status == "T" and "SAVEPOINT" not in statement:
        await run(session, "RELEASE guard")
    return rows


@pytest.mark.parametrize("seed", slow_after(1, range(4)))
async def test_random_statements_answer_as_in_memory(seed, monkeypatch):
    monkeypatch.setattr(streaming, "KEYS_A_STEP", 7)
    small = {"transaction_stream_size": (1, 9000)[seed % 2], "transaction_row_locks": (2, 1000, 15)[seed % 3]}
    async with node_with() as plain, node_with(**small) as spilling:
        one, other = session_of(plain), session_of(spilling)
        for statement in statements(Random(seed)):
            assert await answer(other, statement) == await answer(one, statement), statement
        await at_rest(spilling)
        assert store_of(spilling).coordinator.memory.spill.files


def test_a_table_in_a_file_has_no_name_and_keeps_first_values(tmp_path):
    table = SpillTable(SpillSpace(tmp_path, 6 << 20))
    for value in (bytes(1000), b"later"):
        table.add([(b"%d" % key, value) for key in range(5000)])
    assert [table.get(b"7"), table.get(b"x"), list(tmp_path.iterdir())] == [bytes(1000), None, []]
    with pytest.raises(DatabaseError, match="spill_size"):
        table.add([(b"x", bytes(2 << 20))])
