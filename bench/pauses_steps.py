"""Statements for `bench.pauses` that are long by their many small steps: loops, recursion, and lists of names."""

from __future__ import annotations

from typing import Any

import psycopg

from bench.pauses_statements import Long, sql


def _steps(connection: psycopg.Connection[Any]) -> None:
    connection.execute("DROP TABLE IF EXISTS steps; CREATE TABLE steps (id int PRIMARY KEY, n int)")
    connection.execute("INSERT INTO steps SELECT g, 0 FROM generate_series(1, 5000) g")
    twice = "SELECT CASE i WHEN 0 THEN 1 ELSE twice(i - 1) + twice(i - 1) END"
    connection.execute(f"CREATE OR REPLACE FUNCTION twice(i int) RETURNS int LANGUAGE sql AS '{twice}'")


def _many(form: str, count: int, between: str = ", ") -> str:
    """The form for each number `n` from 1 on, and the one before it, `m`."""
    return between.join(form.format(n=number + 1, m=number) for number in range(count))


def _undone(name: str, text: str) -> Long:
    return Long(name, sql(f"BEGIN; {text}; ROLLBACK"), ("steps",))


def _objects(connection: psycopg.Connection[Any]) -> None:
    connection.execute("DROP SCHEMA IF EXISTS objects CASCADE; CREATE SCHEMA objects")
    for n in range(2_000):
        connection.execute(
            f"CREATE TYPE objects.e{n} AS ENUM ('a'); CREATE FUNCTION objects.f{n}(objects.e{n}) RETURNS int RETURN 1"
        )


SETUP = {"steps": _steps, "objects": _objects}

STATEMENTS = [
    _undone("a function in SQL, 30,000 calls of itself", "SELECT twice(14)"),
    _undone("DO with 20,000 upserts", "DO $$BEGIN FOR i IN 1..20000 LOOP INSERT INTO steps VALUES (i, 0) ON CONFLICT (id) DO UPDATE SET n = 1; END LOOP; END$$"),
    _undone("DO with a body of 20,000 statements", f"DO $$DECLARE x int; BEGIN {_many('x := {n};', 20_000, ' ')} END$$"),
    _undone("a script of 5,000 savepoints", _many("SAVEPOINT s{n}; UPDATE steps SET n = 1 WHERE id = {n}", 5_000, "; ")),
    _undone("18 WITH queries that double each other", f"WITH c0 AS (SELECT 1), {_many('c{n} AS (SELECT * FROM c{m} UNION ALL SELECT * FROM c{m})', 18)} SELECT count(*) FROM c18"),
    _undone("an enum of 20,000 labels", "CREATE TYPE labels AS ENUM (" + _many("'v{n}'", 20_000) + ")"),
    _undone("a view of 5,000 OR", f"CREATE VIEW ors AS SELECT * FROM steps WHERE {_many('n = {n}', 5_000, ' OR ')}; SELECT pg_get_viewdef('ors')"),
    _undone("MERGE with 2,000 WHEN", f"MERGE INTO steps USING (SELECT 1 AS g) s ON id = g {_many('WHEN MATCHED AND n = {m} THEN UPDATE SET n = {n}', 2_000, ' ')}"),
    _undone("DROP of 20,000 missing tables", f"DROP TABLE IF EXISTS {_many('missing{n}', 20_000)}"),
    Long("GRANT and DROP of 2,000 functions and types", sql("REVOKE ALL ON ALL FUNCTIONS IN SCHEMA objects FROM PUBLIC; COMMIT; DROP SCHEMA objects CASCADE"), ("objects",), ("objects",)),
    Long("100,000 notifications", sql("LISTEN many; COMMIT; SELECT count(pg_notify('many', g::text)) FROM generate_series(1, 100000) g")),
]  # fmt: skip
