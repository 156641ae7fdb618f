"""Operator classes of users: what is refused although PostgreSQL takes it, loads, and restores."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.errors import QueryError
from shardforge.node import Node
from tests.inprocess import answer, failure, run, run_script, running_node, session_of
from tests.unit.backup.test_parts import backed_up
from tests.unit.sql.bulk.test_copy import copying
from tests.unit.sql.ddl.test_extensions import DESCRIBED, with_folder, write

FUNCTION = "CREATE OR REPLACE FUNCTION tens(int, bigint) RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT $1 / {}'"
SEATS = f"""
{FUNCTION.format(10)};
CREATE OPERATOR CLASS by_tens FOR TYPE int USING hash AS OPERATOR 1 =, FUNCTION 2 tens;
CREATE TABLE seats (n int PRIMARY KEY) PARTITION BY HASH (n by_tens);
CREATE TABLE seats_0 PARTITION OF seats FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE seats_1 PARTITION OF seats FOR VALUES WITH (MODULUS 2, REMAINDER 1);
INSERT INTO seats SELECT generate_series(0, 19);
"""
OTHERS = """
CREATE OPERATOR CLASS backwards FOR TYPE int USING btree AS OPERATOR 1 >;
CREATE OPERATOR CLASS lacking FOR TYPE int USING hash AS OPERATOR 1 =;
CREATE OPERATOR CLASS unequal FOR TYPE int USING hash AS OPERATOR 1 <, FUNCTION 2 tens;
CREATE FUNCTION dice(int, bigint) RETURNS bigint RETURN random() * 6;
CREATE OPERATOR CLASS by_chance FOR TYPE int USING hash AS FUNCTION 2 dice;
CREATE TABLE halls (n int PRIMARY KEY) PARTITION BY LIST (n);
CREATE TABLE tickets (n int REFERENCES halls);
"""
REFUSED = {
    "CREATE INDEX ON tickets USING hash (n by_tens)": "0A000",
    "CREATE INDEX ON tickets (n backwards)": "0A000",
    "ALTER TABLE tickets ADD EXCLUDE (n backwards WITH =)": "0A000",
    "CREATE TYPE span AS RANGE (subtype = int, subtype_opclass = backwards)": "0A000",
    "CREATE TABLE t (n int) PARTITION BY RANGE (n backwards)": "0A000",
    "CREATE TABLE t (n int) PARTITION BY HASH (n unequal)": "0A000",
    "CREATE TABLE t (n int) PARTITION BY HASH (n lacking)": "42P17",
    "CREATE TABLE t (n int) PARTITION BY HASH (n by_chance)": "42P17",
    "CREATE TABLE t (n int REFERENCES seats)": "0A000",
    "ALTER TABLE halls ATTACH PARTITION seats DEFAULT": "0A000",
    "CREATE OPERATOR CLASS c DEFAULT FOR TYPE json USING hash AS STORAGE json": "0A000",
    "ALTER OPERATOR FAMILY integer_ops USING hash DROP FUNCTION 2 (int)": "0A000",
    "ALTER OPERATOR FAMILY by_tens USING hash DROP FUNCTION 2 (int)": "2BP01",
    "ALTER OPERATOR FAMILY by_tens USING hash DROP OPERATOR 1 (int)": "2BP01",
    "DROP FUNCTION tens": "2BP01",
    "DROP FUNCTION tens CASCADE": "2BP01",
}


async def test_a_class_is_refused_wherever_it_would_not_be_obeyed(node: Node) -> None:
    session = session_of(node)
    await run_script(session, SEATS + OTHERS)
    assert {sql: (await failure(session, sql)).sqlstate for sql in REFUSED} == REFUSED


async def test_the_function_goes_along_with_its_table(node: Node) -> None:
    session = session_of(node)
    await run_script(session, SEATS + "DROP SCHEMA public CASCADE")
    assert await run(session, "SELECT 1 FROM pg_opclass WHERE opcname = 'by_tens'") == []


async def test_a_class_needs_usage_on_its_schema(node: Node) -> None:
    session = session_of(node)
    await run_script(session, f"CREATE SCHEMA s; SET search_path = s; {SEATS} CREATE ROLE ann; SET ROLE ann")
    create = "CREATE TEMP TABLE t (n int) PARTITION BY HASH (n s.by_tens)"
    assert (await failure(session, create)).message == "permission denied for schema s"
    await run_script(session, f"RESET ROLE; GRANT USAGE ON SCHEMA s TO ann; SET ROLE ann; {create}")


async def test_an_operator_is_not_moved_onto_a_built_in_one(node: Node) -> None:
    session = session_of(node)
    await run(session, "CREATE OPERATOR = (leftarg = int, rightarg = int, function = int4ne)")
    for schema, sqlstate in (("pg_catalog", "23505"), ("pg_toast", "0A000")):
        assert (await failure(session, f"ALTER OPERATOR public.= (int, int) SET SCHEMA {schema}")).sqlstate == sqlstate


@pytest.mark.parametrize("key", ["n by_tens", "tens(n, 0)"])
async def test_a_function_with_new_results_damages_no_index(node: Node, key: str) -> None:
    session = session_of(node)
    await run_script(session, SEATS.replace(" PRIMARY KEY", "").replace("n by_tens", key))
    await run_script(session, "CREATE UNIQUE INDEX ON seats_0 (n); CREATE UNIQUE INDEX ON seats_1 (n)")
    await run(session, FUNCTION.format("10 + 3"))
    changes = "UPDATE seats SET n = n + 30", "DELETE FROM seats"
    assert [await answer(session, change) for change in changes] == ["23514"] * 2
    for partition in ("seats_0", "seats_1"):
        await run(session, f"WITH gone AS (DELETE FROM {partition} RETURNING *) INSERT INTO seats TABLE gone")
    assert [len(await run(session, f"{change} RETURNING n")) for change in changes] == [20] * 2


async def test_a_class_is_a_member_of_the_extension_that_makes_it(tmp_path: Path) -> None:
    function, operator_class, tables = SEATS.split(";", 2)
    write(tmp_path, "own", f"{function}; {operator_class}", "relocatable = on\ntrusted = on")
    async with running_node(with_folder(tmp_path)) as node:
        session = session_of(node)
        await run_script(session, "CREATE ROLE ann; GRANT CREATE ON DATABASE shardforge TO ann; SET ROLE ann")
        await run_script(session, f"CREATE EXTENSION own; RESET ROLE; {tables} CREATE SCHEMA s")
        await run(session, "ALTER EXTENSION own SET SCHEMA s")
        for kind in ("class", "family"):
            member = f"OPERATOR {kind} s.by_tens USING hash"
            assert (f"operator {kind} s.by_tens for access method hash",) in await run(session, DESCRIBED)
            await run_script(session, f"ALTER EXTENSION own DROP {member}; ALTER EXTENSION own ADD {member}")
            assert "extension own requires it" in (await failure(session, f"DROP {member} CASCADE")).message
        await run(session, "CREATE DATABASE copied TEMPLATE shardforge")
        for each in (session, session_of(node, database="copied")):
            assert await answer(each, "INSERT INTO seats VALUES (15)") == "23505"
            assert await answer(each, "DROP EXTENSION own") == "2BP01"
            await run_script(each, "DROP EXTENSION own CASCADE; DROP SCHEMA s, public")


async def test_the_function_may_wait(node: Node) -> None:
    session = session_of(node)
    await run_script(session, SEATS + FUNCTION.format("10 FROM pg_sleep(0.001)"))
    for n in (20, 21, 22):
        await run(session, f"INSERT INTO seats VALUES ({n})")
        await run(session, f"UPDATE seats SET n = n + 10 WHERE n = {n}")
        await run(session, f"DELETE FROM seats WHERE n = {n - 10}")
    assert await run(session, "SELECT min(n), max(n) FROM seats_0") == [(13, 32)]


@pytest.mark.slow
async def test_a_load_by_workers_is_routed_and_checked_by_the_function(node: Node) -> None:
    session = session_of(node)
    await run_script(session, SEATS + "SET shardforge.bulk_work = workers")

    async def load(table: str, numbers: range) -> None:
        async with copying(session, f"COPY {table} FROM STDIN") as copy:
            await copy.feed("".join(f"{n}\n" for n in numbers).encode())
            await copy.finish()
        await session.finish_implicit()

    await load("seats", range(20, 200))
    await load("seats_0", range(210, 220))
    assert await run(session, "SELECT n / 10 % 2, count(*) FROM seats_0 GROUP BY 1") == [(1, 110)]
    with pytest.raises(QueryError, match="violates partition constraint"):
        await load("seats_0", range(230, 241))


@pytest.mark.parametrize(
    ("later", "name"),
    [("", "by_tens"), ("DROP OPERATOR FAMILY by_tens USING hash CASCADE", "by_tens"), (FUNCTION.format(1), "by_tens1")],
)
async def test_a_restored_table_keeps_the_class_that_has_placed_its_rows(later: str, name: str) -> None:
    async with backed_up(SEATS, later) as site:
        await site.restore("seats", "copy")
        assert await site.value("SELECT pg_get_partkeydef('copy'::regclass)") == f"HASH (n {name})"
        await run(site.session, "INSERT INTO copy SELECT generate_series(0, 20) ON CONFLICT DO NOTHING")
        assert await site.value("SELECT count(*) FROM copy") == 21


async def test_a_restored_database_has_classes_of_its_own() -> None:
    async with backed_up(SEATS) as site:
        await site.restore(name="other")
        session = session_of(site.node, database="other")
        assert (await failure(session, "INSERT INTO seats VALUES (15)")).sqlstate == "23505"
        await run(session, "DROP OPERATOR FAMILY by_tens USING hash CASCADE")
        assert await run(session, "SELECT to_regclass('seats')") == [(None,)]
