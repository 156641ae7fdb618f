"""A clause is obeyed or refused, wherever its statement stands."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.parse import parse
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, run_prepared, run_script, running_node, session_of

SCHEMA = """CREATE TABLE t (a int PRIMARY KEY, b text); CREATE TABLE f (a int CONSTRAINT key REFERENCES t);
    CREATE UNIQUE INDEX ON t (b); CREATE DOMAIN d AS int; CREATE ROLE ann; CREATE SEQUENCE s;
    CREATE PROCEDURE p(int) LANGUAGE sql AS 'SELECT 1'"""
INDENTED = "xmlserialize(DOCUMENT '<a><b/></a>' AS text INDENT)"
UNSUPPORTED = {
    "ALTER TABLE t ADD FOREIGN KEY (a, PERIOD b) REFERENCES t (a, PERIOD b)": "PERIOD in a foreign key",
    "ALTER TABLE t ADD UNIQUE (a, b WITHOUT OVERLAPS)": "WITHOUT OVERLAPS",
    "ALTER TABLE t ADD c int OPTIONS (width '1')": "OPTIONS of a column",
    "ALTER DEFAULT PRIVILEGES GRANT SELECT ON LARGE OBJECTS TO ann": "ALTER DEFAULT PRIVILEGES ON LARGE OBJECTS",
    **dict.fromkeys(
        (
            "GRANT ALL ON pg_class TO ann",
            "GRANT SELECT ON pg_class TO ann WITH GRANT OPTION",
            "REVOKE SELECT ON pg_class FROM ann, PUBLIC",
        ),
        'GRANT or REVOKE on the system catalog "pg_class"',
    ),
    "GRANT SELECT ON pg_authid TO ann": 'GRANT or REVOKE on the system catalog "pg_authid"',
    "SELECT json_scalar(1)": "JSON_SCALAR",
    f"SELECT {INDENTED}": "INDENT in XMLSERIALIZE",
}
WRONG = {
    "CALL p(DISTINCT 1)": "42809",
    "CALL p(1 ORDER BY 1)": "42809",
    "CLUSTER (QUICK) t USING t_pkey": "42601",
    "CREATE INDEX ON t (a) INCLUDE (b DESC)": "42P17",
    'CREATE INDEX ON t (a) INCLUDE (b COLLATE "C")': "42P17",
    "CREATE FUNCTION g() RETURNS int LANGUAGE sql STRICT CALLED ON NULL INPUT AS 'SELECT 1'": "42601",
    "CREATE SEQUENCE n SEQUENCE NAME m": "42601",
    "CREATE TABLE n (a int UNIQUE NOT DEFERRABLE INITIALLY DEFERRED)": "42601",
    "CREATE TYPE other.public.n AS (a int)": "0A000",
    "CREATE VIEW n WITH (other.security_barrier) AS SELECT 1": "22023",
    "DO 'BEGIN END' 'BEGIN END'": "42601",
    "DROP ROLE CURRENT_USER": "22023",
    "EXPLAIN (ANALYZE maybe) SELECT 1": "42601",
    "GRANT ann (a) TO shardforge": "0LP01",
    "ALTER DEFAULT PRIVILEGES GRANT SELECT (a) ON TABLES TO ann": "0LP01",
    'INSERT INTO t VALUES (1) ON CONFLICT (b COLLATE "POSIX") DO NOTHING': "42P10",
    "INSERT INTO t VALUES (1) ON CONFLICT (b text_pattern_ops) DO NOTHING": "42P10",
    """SELECT * FROM json_to_record('{}') r (a int COLLATE "C")""": "42804",
}
FUNCTION = "CREATE FUNCTION g() RETURNS text"
PLACES = [
    "SELECT 1; SELECT {}",
    "PREPARE q AS SELECT {}",
    "EXPLAIN SELECT {}",
    "COPY (SELECT {}) TO STDOUT",
    "CREATE VIEW v AS SELECT {}",
    "ALTER TABLE t ALTER b SET DEFAULT {}",
    "CREATE POLICY own ON t USING (b = {})",
    "CREATE RULE r AS ON INSERT TO f DO SELECT {}",
    "INSERT INTO t VALUES " + ", ".join(f"({n}, 'text')" for n in range(2000)) + " RETURNING {}",
    FUNCTION + " RETURN {}",
    FUNCTION + " LANGUAGE sql AS $$SELECT {}$$",
    "SET check_function_bodies = off; " + FUNCTION + " LANGUAGE sql AS $$SELECT {}$$; SELECT g()",
    "SET check_function_bodies = off; " + FUNCTION + " LANGUAGE sql AS $$TABLE t; SELECT {}$$; SELECT g()",
    FUNCTION + " LANGUAGE plpgsql AS $$BEGIN RETURN {}; END$$; SELECT g()",
    "DO $$BEGIN PERFORM {}; END$$",
    "DO $$BEGIN CALL p(length({})); END$$",
    "DO $$BEGIN EXECUTE $text$SELECT {}$text$; END$$",
    "DO $$DECLARE c CURSOR FOR SELECT {}; BEGIN OPEN c; END$$",
]


@async_fixture
async def session() -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, SCHEMA)
        yield session


async def test_clauses_that_are_not_supported_are_refused_by_name(session: Session) -> None:
    for text, words in UNSUPPORTED.items():
        error = await failure(session, text)
        assert (error.sqlstate, error.message) == ("0A000", f"{words} is not supported"), text


async def test_clauses_that_postgresql_refuses_are_refused(session: Session) -> None:
    assert {text: (await failure(session, text)).sqlstate for text in WRONG} == WRONG


async def test_a_clause_is_refused_wherever_it_stands(session: Session) -> None:
    for place in PLACES:
        with pytest.raises(DatabaseError, match="INDENT in XMLSERIALIZE"):
            await run_script(session, place.replace("{}", INDENTED))
        await session.fail()


async def test_a_routine_may_have_such_a_clause_in_a_branch_that_is_not_taken(session: Session) -> None:
    body = f"BEGIN IF false THEN RETURN {INDENTED}; END IF; RETURN 'other'; END"
    await run(session, f"{FUNCTION} LANGUAGE plpgsql AS $${body}$$")
    assert await run(session, "SELECT g()") == [("other",)]


async def test_definitions_that_were_stored_unchecked_are_still_read(session: Session) -> None:
    for statement in parse(f"CREATE VIEW v AS SELECT {INDENTED}; CREATE MATERIALIZED VIEW m AS SELECT {INDENTED}"):
        await run_prepared(session, session.prepare_parsed(statement))
        await session.finish_implicit()
    await run(session, "REFRESH MATERIALIZED VIEW m")
    assert await run(session, "TABLE v UNION ALL TABLE m") == [("<a><b/></a>",)] * 2


async def test_a_column_definition_list_gives_its_collations(session: Session) -> None:
    await run_script(
        session,
        """CREATE COLLATION german (provider = icu, locale = 'de'); CREATE VIEW v AS SELECT a FROM
        json_to_recordset('[{"a": "Z"}, {"a": "a"}]') r (a text COLLATE german) ORDER BY a;
        ALTER COLLATION german RENAME TO deutsch""",
    )
    assert await run(session, "TABLE v") == [("a",), ("Z",)]
    assert "r(a text COLLATE deutsch)" in (await run(session, "SELECT pg_get_viewdef('v')"))[0][0]


async def test_a_collation_or_a_class_chooses_among_the_indexes_of_on_conflict(session: Session) -> None:
    await run_script(
        session,
        """CREATE COLLATION blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE UNIQUE INDEX ON t (b COLLATE blind); INSERT INTO t VALUES (1, 'Ann')""",
    )
    insert = "INSERT INTO t VALUES (2, '{}') ON CONFLICT (b {}) DO NOTHING RETURNING a"
    assert await run(session, insert.format("ANN", "COLLATE blind")) == []
    assert await run(session, insert.format("Ann", 'COLLATE "default" varchar_ops')) == []
    assert (await failure(session, insert.format("ANN", 'COLLATE "default"'))).sqlstate == "23505"
