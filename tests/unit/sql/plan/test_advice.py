"""EXPLAIN's hint runs as it is pasted, and makes the index that the statement then uses."""

import pytest

from tests.inprocess import run, run_each, run_script


async def hints(session, statement):
    lines = [line.strip() for (line,) in await run(session, f"EXPLAIN {statement}")]
    return [line.removeprefix("Hint: ") for line in lines if line.startswith("Hint: ")]


async def fill(session, table):
    await run_each(
        session,
        f'CREATE TABLE {table} (id int PRIMARY KEY, "order" int, email varchar(40), doc jsonb)',
        f"INSERT INTO {table} SELECT g, g, g, '{{}}' FROM generate_series(1, 2500) g",
        f"ANALYZE {table}",
    )


@pytest.mark.parametrize(
    "table", ["archive.orders", 'archive."Or ""ders"', r'archive.U&"a\+00000A\+00005C"', "pg_temp.orders"]
)
async def test_a_hint_names_its_table_under_any_search_path(session, table):
    await run_each(session, "CREATE SCHEMA archive", 'CREATE TABLE orders ("order" int)')
    await fill(session, table)
    statement = f'SELECT id FROM {table} WHERE "order" = 7'
    [hint] = await hints(session, statement)
    assert hint == f'CREATE INDEX ON {table} ("order"); -- in database shardforge'
    await run_script(session, hint)
    assert await hints(session, statement) == []


async def test_a_hint_names_the_expression_that_is_compared(session):
    await fill(session, "t")
    for condition, keys in {
        "lower(email) = 'a'": "(lower(email))",
        "'x' = doc->'a'->>'k'": "(doc -> 'a' ->> 'k')",
        "doc->'b' = '1'": "(doc -> 'b')",
        "trim(email) = 'a'": "(btrim(email))",
        """upper(email) = 'A' AND "order" > 3""": '(upper(email)), "order"',
    }.items():
        [hint] = await hints(session, f"SELECT id FROM t WHERE {condition}")
        assert hint.startswith(f"CREATE INDEX ON public.t ({keys});")
        await run_script(session, hint)
        plan = str(await run(session, f"EXPLAIN SELECT id FROM t WHERE {condition}"))
        assert ("Index Cond" in plan, "Hint" in plan) == (True, False)
    for condition in ('100 / "order" = 3', "doc->>email = 'x'", """md5(email) = upper(doc->>'z')"""):
        assert await hints(session, f"SELECT id FROM t WHERE {condition}") == []


async def test_a_shared_plan_advises_each_tenant_of_its_own_table(session):
    for schema in ("one", "two"):
        await run_each(session, f"CREATE SCHEMA {schema}", f"SET search_path = {schema}")
        await fill(session, "t")
        await run(session, f'PREPARE {schema} AS SELECT id FROM t WHERE "order" = $1')
        assert (await hints(session, f"EXECUTE {schema}(1)"))[0].startswith(f"CREATE INDEX ON {schema}.t ")
