"""ORDER BY a distance of pg_trgm with LIMIT reads few rows, and gives what a sort of all rows gives."""

import random

import pytest

from shardforge.sql.execute.spilling import accounts
from tests.inprocess import failure, run, run_script
from tests.unit.sql.plan.test_index_operators import answer_and_read

ROWS = 1500
DISTANCES = ("{0} <-> {1}", "{1} <-> {0}", "{0} <->> {1}", "{1} <<-> {0}", "{0} <->>> {1}", "{1} <<<-> {0}")


async def fill(session, sharding, index):
    """Two tables with the same rows, of which `t` has the index. Returns the texts."""
    draw = random.Random(1)
    words = ["".join(draw.choices("abcdefghÄİ", k=draw.randint(1, 7))) for _ in range(900)]
    texts = [" ".join(draw.sample(words, draw.randint(0, 3))) for _ in range(ROWS)]
    rows = ", ".join(f"({number}, '{text}')" for number, text in enumerate(texts))
    await run_script(
        session,
        f"""CREATE EXTENSION pg_trgm; CREATE EXTENSION btree_gin;
        CREATE TABLE t (id int PRIMARY KEY, name varchar(40)) WITH (sharding = '{sharding}');
        INSERT INTO t VALUES {rows}, (-1, NULL), (-2, 'xylophone'); CREATE TABLE plain AS TABLE t;
        CREATE INDEX ON t USING {index}; ANALYZE t""",
    )
    return texts


@pytest.mark.parametrize(
    ("sharding", "index", "operand"),
    [
        ("range", "gist (name gist_trgm_ops)", "name"),
        ("hash", "gin (id, lower(name) gin_trgm_ops)", "lower(name)"),
    ],
)
async def test_the_nearest_texts_are_those_of_a_sort(session, sharding, index, operand):
    texts, draw = await fill(session, sharding, index), random.Random(2)
    await run(session, "BEGIN")
    for table in ("t", "plain"):
        await run_script(session, f"DELETE FROM {table} WHERE id = 1; UPDATE {table} SET name = 'xylo' WHERE id = 2")
    for number, text in enumerate(["''", "NULL", "'xylophon'", "'zz'", *(f"'{one[1:]}'" for one in texts[:14])]):
        distance = DISTANCES[number % len(DISTANCES)].format(operand, text)
        condition = draw.choice(["true", "id % 7 = 0", "id % 1000 = -1"])
        ending = draw.choice([", id DESC LIMIT 4", ", id LIMIT 3 OFFSET 20", " FETCH FIRST 2 ROWS WITH TIES"])
        query = f"SELECT id, {distance} FROM {{}} WHERE {condition} ORDER BY 2{ending}"
        found, wanted = [sorted(await run(session, query.format(table))) for table in ("t", "plain")]
        assert found == wanted, query


async def test_few_rows_are_read_for_the_nearest_texts(session):
    text = max(await fill(session, "range", "gist (name gist_trgm_ops)"), key=len)
    for distance in DISTANCES:
        query = "SELECT name FROM t ORDER BY " + distance.format("name", f"'{text[:-1]}'") + " LIMIT 1"
        found, read = await answer_and_read(session, query)
        assert (found, 0 < read < 20) == (text, True), (query, read)
    assert await run(session, "SELECT idx_scan FROM pg_stat_user_indexes WHERE indexrelname = 't_name_idx'") == [(6,)]
    inside = "SELECT name FROM {} ORDER BY name <<-> 'a xylophone solo', id LIMIT 1"  # the index does not bound this
    assert await run(session, inside.format("t")) == await run(session, inside.format("plain"))


async def test_no_tie_is_lost_and_no_row_comes_twice(session):
    await fill(session, "range", "gist (name gist_trgm_ops)")
    await run_script(session, "INSERT INTO t VALUES (2000, 'xq aaaaaxy'), (2001, 'xz'); DELETE FROM t WHERE id = -2")
    assert await run(session, "SELECT id FROM t ORDER BY name <->> 'xy', id DESC LIMIT 1") == [(2001,)]
    assert await run(session, "SELECT id FROM t ORDER BY name <->> 'xy', id LIMIT 3") == [(2000,), (2001,), (0,)]


async def test_an_operand_does_not_fail_where_no_row_passes(session):
    await fill(session, "range", "gist (name gist_trgm_ops)")
    await run_script(session, "ALTER TABLE t ADD at point; CREATE INDEX ON t USING gist (at); ANALYZE t")
    for distance in ("name <-> (10 / x)::text", "at <-> point(10 / x, 0)"):
        query = f"SELECT (SELECT 1 FROM t WHERE {{}} ORDER BY {distance} LIMIT 1) FROM (VALUES (0), (2)) v(x)"
        assert await run(session, query.format("x <> 0")) == [(None,), (1,)]
        assert (await failure(session, query.format("true"))).sqlstate == "22012"


@pytest.mark.interpreted
async def test_the_table_is_read_if_the_counts_have_no_room(session, monkeypatch):
    text = max(await fill(session, "range", "gist (name gist_trgm_ops)"), key=len)
    monkeypatch.setattr(accounts, "KEPT_BYTES_MAX", 10_000)
    found, read = await answer_and_read(session, f"SELECT name FROM t ORDER BY name <-> '{text}' LIMIT 1")
    assert (found, read) == (text, ROWS + 2)


async def test_schemas_that_share_a_plan_search_their_own_indexes(session):
    await run(session, "CREATE EXTENSION pg_trgm")
    for schema in ("one", "two"):
        await run_script(
            session,
            f"""CREATE SCHEMA {schema}; SET search_path = {schema}, public;
            CREATE TABLE t AS SELECT '{schema} ' || n AS name FROM generate_series(1, 300) n;
            CREATE INDEX ON t USING gist (name gist_trgm_ops); ANALYZE t""",
        )
    for schema in ("one", "two"):
        await run(session, f"SET search_path = {schema}, public")
        found, read = await answer_and_read(session, "SELECT name FROM t ORDER BY name <-> '123' LIMIT 1")
        assert (found, 0 < read < 20) == (f"{schema} 123", True)
