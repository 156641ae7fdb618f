"""Random queries over wide and mixed values keep near `sql.work_memory`, and answer as they do with ample memory."""

import random
import tracemalloc

import pytest

from shardforge.sql.execute import cursors
from shardforge.storage import spill
from tests.inprocess import run, running_node, session_of

SEED = 1
ROWS = 256
WIDTH = 64_000
"""Of a value. All values of a source take 16 MB."""
MEMORY = 500_000
PEAK_MAX = 9_000_000
"""Beside its work memory, a statement has the batches under way and the buffers of its files."""

TEXT = f"repeat(md5(k::text), {WIDTH // 32})"
KINDS = {
    "text": (TEXT, "left({}, 32)"),
    "jsonb": (f"jsonb_build_object('a', jsonb_build_array(k, {TEXT}))", "({} -> 'a' ->> 0)"),
    "text[]": (f"ARRAY[NULL, {TEXT}]", "left(({})[2], 32)"),
    "pair": (f"ROW(k, {TEXT})::pair", "({}).number"),
    "bytea": (f"convert_to({TEXT}, 'UTF8')", "substr({}, 1, 32)"),
}
"""How a wide value is made of the number `k`, and how a short one that tells it is made of that."""

ORDERED = {
    "sort": "SELECT v, g FROM {a} ORDER BY v {direction}, g",
    "sort with ties": "SELECT v, g FROM {a} ORDER BY g % 7 {direction}",
    "first rows": "SELECT v, g FROM {a} ORDER BY g % 97 {direction} LIMIT 200",
    "distinct on": "SELECT DISTINCT ON (v) v, g FROM {a} ORDER BY v, g {direction}",
    "window": "SELECT lag(v, 2) OVER w, rank() OVER w + count(v) OVER w FROM {a} WINDOW w AS (ORDER BY g {direction})",
    "partitions": "SELECT first_value(v) OVER (PARTITION BY g % 3 ORDER BY v {direction}), g FROM {a}",
    "recursion": "WITH RECURSIVE r (v, n) AS (SELECT v, 0 FROM {a} UNION SELECT v, 1 - n FROM r) SELECT * FROM r",
}
UNORDERED = {
    "distinct": "SELECT DISTINCT v, 0 FROM {a}",
    "wide keys": "SELECT v, count(*) FROM {a} GROUP BY v",
    "wide states": "SELECT any_value(v), g FROM {a} GROUP BY g",
    "filtered states": "SELECT any_value(v) FILTER (WHERE g > 9), g FROM {a} GROUP BY g",
    "growing states": "SELECT (array_agg(ROW(v)::one))[2].v, g % 100 FROM {a} GROUP BY g % 100",
    "collected by few": "SELECT mode() WITHIN GROUP (ORDER BY v), count(DISTINCT v) FROM {a} GROUP BY g % 3",
    "collected by many": "SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY v), count(*) FROM {a} GROUP BY g % 100",
    "percentile": "SELECT percentile_disc(0.9) WITHIN GROUP (ORDER BY v {direction}), count(*) FROM {a}",
    "hypothetical": "SELECT any_value(v), dense_rank(NULL) WITHIN GROUP (ORDER BY v) FROM {a}",
    "except": "SELECT v, 0 FROM {a} EXCEPT SELECT v, 0 FROM {b} WHERE g < 3",
    "set operation": "SELECT v, 0 FROM {a} {operation} SELECT v, 0 FROM {b}",
    "join": "SELECT a.v, b.g FROM {a} {join} JOIN {b} ON a.v = b.v",
}


def source(random_: random.Random, value: str, name: str) -> str:
    """Rows with a number `g` and a value `v`. Some values are NULL, and some come twice."""
    keys, period = random_.randrange(ROWS * 9 // 10, ROWS), random_.choice([7, 8, 16])
    numbered = f"SELECT g, g * 7919 % {keys} AS k FROM generate_series(1, {ROWS}) g"
    return f"(SELECT g, CASE WHEN g % {period} > 0 THEN {value} END AS v FROM ({numbered}) n OFFSET 0) {name}"


def random_query(random_: random.Random, name: str) -> tuple[str, list[str]]:
    """A query with the operator of this name, and the statements that make its types."""
    kind = random_.choice(list(KINDS))
    value, short = KINDS[kind]
    inner = (ORDERED | UNORDERED)[name].format(
        a=source(random_, value, "a"),
        b=source(random_, value, "b"),
        direction=random_.choice(["", "DESC", "NULLS FIRST"]),
        operation=random_.choice(["UNION", "INTERSECT", "INTERSECT ALL", "EXCEPT ALL"]),
        join=random_.choice(["INNER", "LEFT", "FULL"]),
    )
    types = ["CREATE TYPE pair AS (number int, text text)", f"CREATE TYPE one AS (v {kind})"]
    return f"SELECT {short.format('v')}, n FROM ({inner} OFFSET 0) q (v, n)", types


@pytest.mark.parametrize("name", [*ORDERED, *UNORDERED])
async def test_a_query_keeps_near_its_memory(name, monkeypatch):
    monkeypatch.setattr(cursors, "BATCH_ROWS", 8)  # one batch of the source must not be all of it
    monkeypatch.setattr(spill, "on_thread", lambda function, *args: function(*args))  # quicker on a busy machine
    query, types = random_query(random.Random(f"{SEED} {name}"), name)
    async with running_node() as node:
        session = session_of(node)
        for statement in types:
            await run(session, statement)
        wanted = await run(session, query)
        session.context().work_memory = MEMORY
        tracemalloc.start()
        try:
            found = await run(session, query)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    if name in UNORDERED:
        wanted, found = sorted(wanted, key=repr), sorted(found, key=repr)
    assert found == wanted, query
    assert peak < PEAK_MAX, query
