"""Whatever gives a column other values tests its constraints again. PostgreSQL's answers are in `changed_values.sql`.

Here are the ways of large tables, and the statements that PostgreSQL 15 lacks or does not test.
"""

from __future__ import annotations

import pytest

from shardforge.sql.bulk import choice, jobs
from shardforge.sql.ddl.backfill import rewrite
from shardforge.sql.ddl.tables import alter_table
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script, running_node, session_of

TABLES = """
CREATE TABLE target (n int PRIMARY KEY);
CREATE TABLE t (
    id int PRIMARY KEY, checked int CHECK (checked / 2 < 20), once int UNIQUE DEFERRABLE,
    apart int, EXCLUDE (apart WITH =), referring int REFERENCES target
);
INSERT INTO target SELECT generate_series(1, 39);
INSERT INTO t SELECT n, n, n, n, n FROM target
"""
BREAKING = {
    "t ALTER checked TYPE int USING checked + 1": "23514",
    "t ALTER once TYPE int USING least(once, 38)": "23505",
    "t ALTER apart TYPE int USING least(apart, 38)": "23P01",
    "t ALTER referring TYPE int USING referring + 1": "23503",
    "target ALTER n TYPE int USING n + 1": "23503",
}


@pytest.mark.interpreted
async def test_a_rewrite_beside_writers_tests_every_constraint(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 10)
    monkeypatch.setattr(rewrite, "BATCH_BESIDE_WRITERS", 50)
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, TABLES)
        for command, sqlstate in BREAKING.items():
            assert (await failure(session, f"ALTER TABLE {command}")).sqlstate == sqlstate, command
        assert await run(session, "SELECT count(*) FROM t WHERE id = ALL (ARRAY[checked, once, apart])") == [(39,)]


@pytest.mark.interpreted
async def test_rows_that_workers_have_copied_are_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    gathered, gather = [], jobs.Copying.gather
    monkeypatch.setattr(choice, "DDL_ROWS", 100)
    monkeypatch.setattr(jobs.Copying, "gather", lambda job: gathered.append(job) or gather(job))
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, n int CHECK (length(to_hex(-n)) = 8))")
        await run(session, "INSERT INTO t SELECT g, g FROM generate_series(1, 300) g")
        assert (await failure(session, "ALTER TABLE t ALTER n TYPE bigint")).sqlstate == "23514"
        assert gathered


async def test_a_new_expression_of_a_generated_column_is_tested(session: Session) -> None:
    rules = {"CHECK (g < 3)": "23514", "UNIQUE (g) DEFERRABLE": "23505", "EXCLUDE (g WITH =)": "23P01"}
    for number, (rule, sqlstate) in enumerate(rules.items()):
        await run(session, f"CREATE TABLE t{number} (a int, g int GENERATED ALWAYS AS (a) STORED, {rule})")
        await run(session, f"INSERT INTO t{number} VALUES (1), (2)")
        error = await failure(session, f"ALTER TABLE t{number} ALTER g SET EXPRESSION AS (a * 0 + 3)")
        assert error.sqlstate == sqlstate, rule


async def test_other_attributes_of_a_composite_type_are_tested(session: Session) -> None:
    rules = {
        "UNIQUE (p)": ("DROP ATTRIBUTE b", "23505"),
        "UNIQUE (p) DEFERRABLE": ("DROP ATTRIBUTE b", "23505"),
        "CHECK (p IS NOT NULL)": ("ADD ATTRIBUTE c int", "23514"),
    }
    await run(session, "CREATE TYPE pair AS (a int, b int)")
    for rule, (change, sqlstate) in rules.items():
        await run_script(session, f"CREATE TABLE t (p pair, {rule}); INSERT INTO t VALUES ('(1,1)'), ('(1,2)')")
        assert (await failure(session, f"ALTER TYPE pair {change}")).sqlstate == sqlstate, rule
        await run(session, "DROP TABLE t")
    await run_script(
        session,
        """CREATE DOMAIN whole AS pair CHECK (VALUE IS NOT NULL);
        CREATE TABLE t (p whole);
        INSERT INTO t VALUES ('(1,1)')""",
    )
    assert (await failure(session, "ALTER TYPE pair ADD ATTRIBUTE c int")).sqlstate == "23514"
