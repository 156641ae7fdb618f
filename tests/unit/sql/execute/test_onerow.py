"""Statements about one row by its key: what they do at once is what the operators do."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from shardforge.errors import DatabaseError, QueryError
from shardforge.node import Node
from shardforge.scheduler.yielding import takes_long
from shardforge.server.pgwire.output import Output
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_each, session_of
from tests.peers import until
from tests.wire import SYNC, Wire, bind, execute, parse, query, with_node

TABLES = """
CREATE TABLE {t} (
    id int PRIMARY KEY, v int CHECK (v < 900), w int NOT NULL DEFAULT 7, twice int GENERATED ALWAYS AS (v * 2) STORED
);
CREATE TABLE {t}_log (v int, at timestamptz DEFAULT now());
CREATE INDEX ON {t}_log (v);
CREATE TABLE {t}_keyed (id int PRIMARY KEY, code int UNIQUE, v int);
CREATE INDEX ON {t}_keyed ((v / 2)) WHERE code > 0;
"""
STATEMENTS = (
    "INSERT INTO {t} (id, v) VALUES ($1, $2)",
    "INSERT INTO {t} VALUES ($1, $2, NULL)",
    "INSERT INTO {t}_log VALUES ($1 + $2)",
    "UPDATE {t} SET v = v + $2 WHERE id = $1",
    "UPDATE {t} SET v = $2, w = w + 1 WHERE id = $1 AND w < 9",
    "UPDATE {t} SET v = 1 / (v - $2) WHERE id = $1",
    "DELETE FROM {t} WHERE id = $1",
    "DELETE FROM {t} WHERE id = $1 AND v > $2",
    "SELECT v, w, twice FROM {t} WHERE id = $1 AND v <> $2",
    "UPDATE {t} SET v = $2 WHERE id = $1 RETURNING twice, 10 / v",
    "INSERT INTO {t}_keyed VALUES ($1, nullif($2, 2), $1) RETURNING code + $2, tableoid IS NULL",
    "UPDATE {t}_keyed SET code = nullif($2, 2) WHERE id = $1",
    "UPDATE {t}_keyed SET v = $2 WHERE id = $1 RETURNING *",
    "DELETE FROM {t}_keyed WHERE id = $1 RETURNING *",
    "SELECT id FROM {t}_keyed WHERE code = $2 AND $1 < 9",
    "SELECT id FROM {t}_keyed WHERE v / 2 = least($1, $2) AND code > 0 ORDER BY id",
)
CONTROL = ("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s")


async def outcome(session: Session, text: str, params: list[int]) -> Any:
    """Rows and tag, or the error, of one statement as a connection runs it."""
    session.begin_statement(text)
    try:
        prepared = session.prepare(text, [23] * len(params))
        assert prepared is not None
        result = await session.fetch_all(await session.run(prepared, params))
        await session.finish_implicit()
    except DatabaseError as error:
        await session.fail()
        return error.sqlstate, error.message.replace("slow", "fast"), error.detail
    return result


@pytest.mark.parametrize("seed", range(4))
async def test_at_once_is_as_by_the_operators(node: Node, session: Session, seed: int) -> None:
    rng = random.Random(seed)
    for table in ("fast", "slow"):
        await run_each(session, *filter(str.strip, TABLES.format(t=table).split(";")))
    fast, slow = session_of(node), session_of(node)
    await run(slow, "SET shardforge.fast_paths_off = on")
    tags = set()
    for _ in range(200):
        params = []
        if fast.status == "E" and rng.random() < 0.7:
            text = "ROLLBACK"
        elif rng.random() < 0.25:
            text = rng.choice(CONTROL)
        else:
            text = rng.choice(STATEMENTS)
            params = [rng.randrange(6), rng.choice((0, 1, 2, 400, 2**31 - 1))]
        one = await outcome(fast, text.format(t="fast"), params)
        other = await outcome(slow, text.format(t="slow"), params)
        assert one == other, text
        tags.add(one[1])
        assert fast.status == slow.status
    await fast.close()
    await slow.close()
    for of in ("", "_log", "_keyed"):
        rows = [await run(session, f"SELECT * FROM {t}{of}") for t in ("fast", "slow")]
        kept = [sorted(row[:1] if of == "_log" else row for row in found) for found in rows]
        assert kept[0] == kept[1]
    assert tags >= {"INSERT 0 1", "UPDATE 1", "DELETE 1"}


async def test_which_statements_run_at_once(session: Session) -> None:
    for text in (
        "CREATE TABLE p (id int PRIMARY KEY, name text, n int)",
        "CREATE INDEX ON p (name)",
        "CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p, n int)",
        "CREATE TABLE plain (id int PRIMARY KEY, n int)",
        "CREATE SEQUENCE s",
    ):
        await run(session, text)
    for text, expected in {
        "UPDATE p SET n = 1 WHERE id = 1": True,
        "UPDATE p SET name = 'x' WHERE id = 1": True,
        "UPDATE p SET id = 2 WHERE id = 1": False,
        "UPDATE p SET n = 1": False,
        "UPDATE p SET n = 1 WHERE id = ANY (ARRAY[1, 2])": False,
        "UPDATE p SET n = nextval('s') WHERE id = 1": False,
        "UPDATE p SET n = 1 WHERE id = 1 RETURNING n": True,
        "UPDATE p SET n = 1 WHERE id = 1 RETURNING nextval('s')": False,
        "UPDATE c SET n = 1 WHERE id = 1": True,
        "UPDATE c SET p = 1 WHERE id = 1": False,  # a foreign key to check
        "DELETE FROM p WHERE id = 1": False,
        "DELETE FROM c WHERE id = 1": True,
        "DELETE FROM plain WHERE id = 1": True,
        "INSERT INTO plain VALUES (1, 2)": True,
        "INSERT INTO plain VALUES (1, 2), (3, 4)": False,
        "INSERT INTO plain VALUES (1, nextval('s'))": False,
        "INSERT INTO plain VALUES (1, 2) ON CONFLICT DO NOTHING": False,
        "INSERT INTO plain VALUES (1, 2) RETURNING id": True,
        "INSERT INTO plain SELECT 1, 2": False,
        "INSERT INTO p VALUES (1, 'x', 2)": True,
        "INSERT INTO c VALUES (1, 1, 2)": False,
    }.items():
        prepared = session.prepare(text)
        assert prepared is not None
        assert prepared.executable is not None
        assert (prepared.executable.one_row is not None) == expected, text


async def test_a_locked_row_is_waited_for(node: Node, one: Session, other: Session) -> None:
    await run(one, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(one, "INSERT INTO t VALUES (1, 10)")
    await run(one, "BEGIN")
    await run(one, "UPDATE t SET v = v + 1 WHERE id = 1")
    prepared = other.prepare("UPDATE t SET v = v * 2 WHERE id = 1")
    assert prepared is not None
    other.begin_statement(prepared.text)
    assert other.try_run(prepared, ()).waits
    waiting = asyncio.ensure_future(run(other, prepared.text))
    assert node.instance is not None
    await until(lambda: node.services.leaders.waits)
    await run(one, "COMMIT")
    await waiting
    assert await run(one, "SELECT v FROM t WHERE id = 1") == [(22,)]


async def test_a_read_at_once_sees_what_its_transaction_and_others_have_done(one: Session, other: Session) -> None:
    await run(one, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(one, "INSERT INTO t VALUES (1, 10), (2, 20)")
    read = "SELECT v FROM t WHERE id = 1"
    for level, second in (("READ COMMITTED", 11), ("REPEATABLE READ", 10)):
        await run(one, "UPDATE t SET v = 10 WHERE id = 1")
        await run(one, f"BEGIN ISOLATION LEVEL {level}")
        assert await run(one, read) == [(10,)]
        await run(other, "UPDATE t SET v = 11 WHERE id = 1")
        assert await run(one, read) == [(second,)]
        await run(one, "DELETE FROM t WHERE id = 2")
        assert await run(one, "SELECT v FROM t WHERE id = 2") == []
        await run(one, "ROLLBACK")
    assert await run(one, "SELECT v FROM t WHERE id = 2") == [(20,)]


async def test_a_read_only_transaction_refuses(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(session, "BEGIN READ ONLY")
    assert (await failure(session, "UPDATE t SET v = 1 WHERE id = 1")).sqlstate == "25006"
    assert (await failure(session, "SELECT v FROM t WHERE id = 1")).sqlstate == "25P02"


@pytest.mark.interpreted
@pytest.mark.parametrize("fails", [False, True])
def test_a_change_runs_once_whatever_becomes_of_its_row(monkeypatch: pytest.MonkeyPatch, fails: bool) -> None:
    add_rows, failures = Output.add_rows, [QueryError("cannot be sent", "22P05")] * fails

    def slow_or_failing(*arguments: Any, **options: Any) -> None:
        takes_long()
        if failures:
            raise failures.pop()
        add_rows(*arguments, **options)

    async def test(node: Node) -> None:
        returned = "ROW(v)" if fails else "v"  # an integer cannot fail, so it is sent after the commit
        session, update = session_of(node), f"UPDATE t SET v = v + 1 WHERE id = 1 RETURNING {returned}"
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
        await run(session, "INSERT INTO t VALUES (1, 0)")
        await run(session, update)
        monkeypatch.setattr(Output, "add_rows", slow_or_failing)
        async with await Wire.connect(node) as wire:
            answer = await wire.ask(parse(update), bind(), execute(rows=1), SYNC)
            assert any("22P05" in message for message in answer) is fails
            await wire.ask(query(update))
        assert await run(session, "SELECT v FROM t") == [(2 if fails else 3,)]

    with_node(test)
