"""A statement chooses its partitions when it runs, and pays only for those."""

from __future__ import annotations

import operator
import weakref
from random import Random

import pytest

from shardforge.ids import TableId
from shardforge.node import Node
from shardforge.sql.catalog import partitioning
from shardforge.sql.catalog.partitioning import PartitionBound, PartitionColumn, Partitioning, PartitionMap
from shardforge.sql.session.plan_cache.outline import ChosenPlans
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from tests.inprocess import failure, run, run_prepared, run_script, session_of
from tests.unit.sql.test_linear_statements import calls

LOCKED = "SELECT relation::regclass::text FROM pg_locks WHERE locktype = 'relation' AND relation > 16000 ORDER BY 1"
TREE = """
CREATE TABLE t (day int, kind text, n int DEFAULT 0, PRIMARY KEY (day, kind)) PARTITION BY RANGE (day);
CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (10) TO (20);
CREATE TABLE t2 (n int, kind text NOT NULL, day int NOT NULL) PARTITION BY LIST (kind);
CREATE TABLE t2a PARTITION OF t2 FOR VALUES IN ('a', 'c');
CREATE TABLE t2b PARTITION OF t2 FOR VALUES IN ('b');
ALTER TABLE t ATTACH PARTITION t2 FOR VALUES FROM (20) TO (30);
CREATE TABLE t3 PARTITION OF t FOR VALUES FROM (30) TO (40);
CREATE TABLE rest PARTITION OF t DEFAULT;
INSERT INTO t VALUES (11, 'a', 1), (21, 'a', 2), (21, 'b', 3), (31, 'a', 4), (99, 'a', 5);
"""
CASES = (
    ("SELECT n FROM t WHERE day = 11", [(1,)], "t t1"),
    ("SELECT n FROM t WHERE day = 21 AND kind = 'b'", [(3,)], "t t2b"),
    ("SELECT n FROM t WHERE day IN (11, 31) ORDER BY 1", [(1,), (4,)], "t t1 t3"),
    ("SELECT n FROM t WHERE day >= 20 AND day < 30 AND kind > 'b'", [], "rest t t2a"),
    ("SELECT b.n FROM t a JOIN t b USING (day) WHERE a.day = 31", [(4,)], "t t3"),
    ("INSERT INTO t VALUES (12, 'x'), (22, 'c') RETURNING day", [(12,), (22,)], "t t1 t2 t2a"),
    ("INSERT INTO t VALUES (21, 'b') ON CONFLICT (day, kind) DO UPDATE SET n = 7 RETURNING n", [(7,)], "t t2 t2b"),
    ("INSERT INTO t SELECT g, 'c' FROM generate_series(19, 20) g RETURNING day", [(19,), (20,)], "t t1 t2 t2a"),
    (
        "INSERT INTO t SELECT g, 'b' FROM unnest('{21}'::int[]) g"
        " ON CONFLICT (day, kind) DO UPDATE SET n = 8 RETURNING n",
        [(8,)],
        "t t2 t2b",
    ),
    ("INSERT INTO t SELECT day + 1, kind FROM t1 RETURNING day", [(12,)], "rest t t1 t2 t2a t2b t3"),
    ("UPDATE t SET n = n + 1 WHERE day = 21 AND kind = 'a' RETURNING n", [(3,)], "t t2 t2a"),
    ("UPDATE t SET day = 32 WHERE day = 11 RETURNING tableoid::regclass::text", [("t3",)], "t t1 t3"),
    ("UPDATE t SET day = day + 50 WHERE day = 11 RETURNING day", [(61,)], "rest t t1 t2 t2a t2b t3"),
    ("DELETE FROM t WHERE day = 99 RETURNING n", [(5,)], "rest t"),
)


async def test_a_statement_locks_only_the_partitions_that_it_needs(session: Session) -> None:
    await run_script(session, TREE)
    for sql, rows, locked in CASES * 2:  # the second time, the cache has the plan
        await run(session, "BEGIN")
        assert await run(session, sql) == rows, sql
        assert " ".join(name for (name,) in await run(session, LOCKED)) == locked, sql
        await run(session, "ROLLBACK")


async def test_a_prepared_statement_follows_the_partitions(session: Session, other: Session) -> None:
    await run_script(session, TREE)
    query = session.prepare("SELECT tableoid::regclass::text FROM t WHERE day = $1 AND kind = $2")

    async def holders(day: int, kind: str) -> list[str]:
        rows, _ = await run_prepared(session, query, (day, kind))
        await session.finish_implicit()
        return [name for (name,) in rows]

    assert [await holders(21, "z"), await holders(11, "a")] == [[], ["t1"]]
    assert (await failure(session, "INSERT INTO t VALUES (21, 'z')")).sqlstate == "23514"
    await run(other, "CREATE TABLE t2z PARTITION OF t2 FOR VALUES IN ('z')")
    await run(session, "INSERT INTO t VALUES (21, 'z')")
    assert await holders(21, "z") == ["t2z"]
    await run_script(other, "BEGIN; DROP TABLE t1; SELECT * FROM t WHERE day = 11; ROLLBACK")
    assert await holders(11, "a") == ["t1"]
    await run_script(
        other,
        "ALTER TABLE t DETACH PARTITION t3; UPDATE t3 SET day = 41;"
        "ALTER TABLE t ATTACH PARTITION t3 FOR VALUES FROM (40) TO (50)",
    )
    assert [await holders(31, "a"), await holders(41, "a")] == [[], ["t3"]]


async def test_ever_new_lists_end_in_one_plan_with_the_same_answers(node: Node, session: Session) -> None:
    await _create(session, "p", "LIST", 10)
    await run(session, "INSERT INTO p SELECT n, 0 FROM generate_series(0, 9) n")
    assert node.instance is not None
    for low in range(10):
        for high in range(low + 1, 10):
            found = await run(session, "SELECT day FROM p WHERE day IN ($1, $2)", (high, low))
            assert found == [(low,), (high,)]
    assert node.instance.telemetry.plans_made_for["partitions"] < 35


async def test_plans_make_room_and_end_with_their_outline(node: Node, session: Session) -> None:
    assert node.instance is not None
    node.instance.plans.partitions = ChosenPlans(2)
    await _create(session, "p", "RANGE", 4)
    for day in 0, 1, 2, 3, 0:
        await run(session, "INSERT INTO p VALUES ($1, 0) ON CONFLICT DO NOTHING", (day,))
    outline = weakref.ref(session.prepare("INSERT INTO p VALUES ($1, 0) ON CONFLICT DO NOTHING").outline)
    assert len(outline().plans) == len(outline().numbers) == 2
    await _create(session, "p", "RANGE", 5, first=4)
    await run(session, "INSERT INTO p VALUES ($1, 0) ON CONFLICT DO NOTHING", (4,))
    assert outline() is None
    assert await run(session, "SELECT count(*) FROM p") == [(5,)]


async def _create(session: Session, table: str, strategy: str, count: int, first: int = 0) -> None:
    if not first:
        await run(session, f"CREATE TABLE {table} (day int PRIMARY KEY, n int) PARTITION BY {strategy} (day)")
    for n in range(first, count):
        bound = {"LIST": f"IN ({n})", "RANGE": f"FROM ({n}) TO ({n + 1})"}.get(strategy)
        values = bound or f"WITH (MODULUS {count}, REMAINDER {n})"
        await run(session, f"CREATE TABLE {table}_{n} PARTITION OF {table} FOR VALUES {values}")


async def _use(session: Session, table: str) -> None:
    await run(session, f"INSERT INTO {table} VALUES (1, 0) ON CONFLICT (day) DO UPDATE SET n = 1")
    await run(session, f"UPDATE {table} SET n = n + 1 WHERE day = 1")
    assert await run(session, f"SELECT n FROM {table} WHERE day = 1") == [(1,)]
    await run(session, f"DELETE FROM {table} WHERE day = 1")


@pytest.mark.parametrize("strategy", ["RANGE", "LIST", "HASH"])
async def test_statements_by_key_cost_the_same_among_few_and_many_partitions(node: Node, strategy: str) -> None:
    session, costs = session_of(node), []
    for table, count in ("few", 3), ("many", 40):
        await _create(session, table, strategy, count)
        await _use(session, table)
        cached = await calls(_use(session, table), "shardforge.sql")
        await run(session, f"DROP TABLE {table}_{int(strategy == 'HASH')}")  # the row is in another one
        costs.append((cached, await calls(_use(session, table), "shardforge.sql")))
    assert all(many <= 1.2 * few for few, many in zip(*costs, strict=True)), costs


@pytest.mark.parametrize("strategy", [partitioning.RANGE, partitioning.LIST, partitioning.HASH])
def test_every_row_that_passes_lies_in_a_chosen_partition(strategy: str) -> None:
    draw, parent = Random(7), TableId(1)
    columns = (PartitionColumn(1, type_oid=oids.INT4),) * (1 if strategy == partitioning.LIST else 2)
    encode, first = partitioning.bound_encoder(columns), partitioning.bound_encoder(columns[:1])
    edges = [b"", first([1]), encode([3, 2][: len(columns)]), first([3]) + b"\xff", first([6]), first([8])]
    bounds = [
        PartitionBound(parent, "", False, (first([n]), first([n + 6])), edges[n], edges[n + 1], 5, n)
        for n in (0, 1, 2, 4)
    ]
    bounds += [PartitionBound(parent, "", default=True)] * (strategy != partitioning.HASH)
    known = PartitionMap(Partitioning(strategy, columns), enumerate(bounds))
    rows = {(a, b): known.find((a, b)[: len(columns)]) for a in range(10) for b in range(5)}
    compare = (operator.lt, operator.le, operator.eq, operator.ge, operator.gt)
    narrowed = 0
    for _ in range(600):
        tests = [
            partitioning.Test(draw.randrange(len(columns)), draw.choice((1, 2, 3, 3, 3, 4, 5)), draw.random() < 0.3)
            for _ in range(draw.randint(1, 3))
        ]
        lists = [draw.sample(range(10), 2 if test.many else 1) for test in tests]
        pairs = list(zip(tests, lists, strict=True))
        chosen = set(known.holders(tests, [items if test.many else items[0] for test, items in pairs]))
        narrowed += len(chosen) < len(bounds)
        for row, holder in rows.items():
            if all(any(compare[test.strategy - 1](row[test.column], one) for one in items) for test, items in pairs):
                assert holder is None or holder in chosen, (pairs, row)
    assert narrowed > 50
