"""Databases: copies of templates, who may connect, and what sessions begin with."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.server.authentication import Attempt
from shardforge.sql.session.process import NO_ORIGIN
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, session_of

TEMPLATE = (
    "CREATE EXTENSION citext",
    "CREATE TYPE mood AS ENUM ('sad', 'ok')",
    "CREATE DOMAIN small AS int CHECK (value < 9000)",
    "CREATE TABLE thing (id serial PRIMARY KEY, n small UNIQUE, m mood DEFAULT 'ok', t citext)",
    "CREATE TABLE part (thing int REFERENCES thing, note text)",
    "CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 * 2'",
    "CREATE INDEX ON thing (twice(n))",
    "CREATE VIEW happy AS SELECT id FROM thing WHERE m = 'ok'",
    "INSERT INTO thing (n, t) SELECT g, 'T' || g FROM generate_series(1, 3000) g",  # more than one batch
    "INSERT INTO part VALUES (7, 'seven'), (8, 'eight')",
    "CREATE TYPE feeling AS (m mood, n small)",
    "CREATE TYPE day AS (morning feeling, later feeling[])",
    "CREATE TABLE diary (d day CHECK ((d).morning.n > 0))",
    "CREATE INDEX ON diary (((d).morning.m))",
    "INSERT INTO diary VALUES (ROW(('sad', 1), ARRAY[('ok', 2)::feeling]))",
    "CREATE TABLE many (id int PRIMARY KEY)",
    "INSERT INTO many SELECT generate_series(1, 2345)",
)


def begin(node: Node, database: str) -> Session:
    """A session as a client gets it."""
    assert node.instance is not None, "running"
    role = node.instance.catalog.role_named("shardforge")
    return node.sessions.begin(node.instance, role, Attempt(NO_ORIGIN, "shardforge", database), {})


def shown(node: Node, database: str) -> tuple[str, str]:
    settings = begin(node, database).settings
    return settings.show("search_path"), settings.show("work_mem")


async def test_a_new_database_has_all_that_its_template_has(node: Node) -> None:
    for statement in TEMPLATE:
        await run(session_of(node, database="template1"), statement)
    await run(session_of(node), "CREATE DATABASE copy")
    await run(session_of(node), "CREATE DATABASE second TEMPLATE copy")
    copy, second = session_of(node, database="copy"), session_of(node, database="second")
    await run(copy, "DELETE FROM part")
    await run(copy, "DROP TABLE thing CASCADE")
    await run(copy, "ALTER TYPE mood ADD VALUE 'new'")
    for session in (second, session_of(node, database="template1")):
        assert await run(session, "SELECT count(*), max(n) FROM thing") == [(3000, 3000)]
        assert await run(session, "SELECT id FROM thing WHERE n = 77") == [(77,)]
        assert await run(session, "SELECT id FROM thing WHERE twice(n) = 6000") == [(3000,)]
        assert await run(session, "SELECT count(*), max(id) FROM many") == [(2345, 2345)]
        assert await run(session, "SELECT t FROM thing WHERE twice(n) = 100 AND t = 't50'") == [("T50",)]
        diary = "SELECT (d).morning::text, (d).later::text FROM diary WHERE (d).morning.m = 'sad'"
        assert await run(session, diary) == [("(sad,1)", '{"(ok,2)"}')]
        assert (await failure(session, "UPDATE diary SET d.morning.n = 0")).sqlstate == "23514"
        assert await run(session, "SELECT count(*) FROM happy") == [(3000,)]
        assert await run(session, "SELECT note FROM part ORDER BY thing") == [("seven",), ("eight",)]
        assert await run(session, "INSERT INTO thing (n) VALUES (5000) RETURNING id") == [(3001,)]
        assert (await failure(session, "INSERT INTO thing (n) VALUES (9000)")).sqlstate == "23514"
        assert (await failure(session, "INSERT INTO part VALUES (9999)")).sqlstate == "23503"
        assert (await failure(session, "INSERT INTO thing (m) VALUES ('new')")).sqlstate == "22P02"


async def test_templates_and_closed_databases_are_kept(node: Node, session: Session) -> None:
    assert (await failure(session, "CREATE DATABASE template1")).sqlstate == "42P04"
    assert (await failure(session, "DROP DATABASE template1")).sqlstate == "42809"
    assert (await failure(session, "CREATE DATABASE a TEMPLATE nothing")).sqlstate == "3D000"
    await run(session, "CREATE DATABASE a ALLOW_CONNECTIONS false IS_TEMPLATE true")
    for closed in ("template0", "a"):
        with pytest.raises(QueryError, match="not currently accepting connections"):
            begin(node, closed)
    await run(session, "ALTER DATABASE a ALLOW_CONNECTIONS true IS_TEMPLATE false")
    await begin(node, "a").close()
    await run(session, "DROP DATABASE a")


async def test_sessions_begin_with_the_settings_of_their_role_and_database(node: Node, session: Session) -> None:
    await run(session, "CREATE DATABASE a")
    await run(session, "ALTER DATABASE a SET search_path = s, public")
    await run(session, "ALTER DATABASE a SET work_mem = '5MB'")
    await run(session, "ALTER ROLE shardforge SET work_mem = '6MB'")
    assert shown(node, "a") == ("s, public", "6MB")
    await run(session, "ALTER ROLE shardforge IN DATABASE a SET work_mem = '7MB'")
    assert shown(node, "a") == ("s, public", "7MB")
    assert shown(node, "postgres") == ('"$user", public', "6MB")
    await run(session, "ALTER DATABASE a RESET ALL")
    assert shown(node, "a") == ('"$user", public', "7MB")
