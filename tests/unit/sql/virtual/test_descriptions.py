"""pg_describe_object has words for every object that pg_depend and pg_shdepend name."""

from __future__ import annotations

from shardforge.sql import pgdata
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script

NAMED = """SELECT classid, objid, objsubid FROM pg_depend UNION SELECT refclassid, refobjid, refobjsubid FROM pg_depend
    UNION SELECT classid, objid, objsubid FROM pg_shdepend UNION SELECT refclassid, refobjid, 0 FROM pg_shdepend
    UNION SELECT tableoid, oid, 0 FROM pg_am"""
WITHOUT_WORDS = f"SELECT * FROM ({NAMED}) o WHERE pg_describe_object(classid, objid, objsubid) IS NULL"
MEMBERS = """SELECT pg_describe_object(classid, objid, 0) FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
    WHERE deptype = 'e' AND extname = 'vector'"""


async def test_the_objects_of_every_extension_are_described(session: Session) -> None:
    for name in pgdata.extensions():
        await run(session, f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE')
    assert await run(session, WITHOUT_WORDS) == []
    assert {
        "access method hnsw",
        "access method ivfflat",
        "cast from vector to real[]",
        "function vector_dims(vector)",
        "operator <->(vector,vector)",
        "operator class vector_l2_ops for access method hnsw",
        "operator family vector_l2_ops for access method ivfflat",
        "type vector",
    } <= {text for (text,) in await run(session, MEMBERS)}


async def test_the_objects_of_users_are_described(session: Session) -> None:
    await run_script(
        session,
        """CREATE ROLE ann; CREATE TYPE pair AS (a int, b text); CREATE TYPE holder AS (inner_pair pair);
        CREATE DOMAIN small AS int CHECK (VALUE < 9); CREATE TYPE span AS RANGE (subtype = int);
        CREATE FUNCTION first_of(pair) RETURNS int LANGUAGE sql RETURN $1.a;
        CREATE CAST (pair AS int) WITH FUNCTION first_of;
        CREATE TABLE t (id serial PRIMARY KEY, n small); CREATE PUBLICATION changes FOR TABLE t;
        ALTER PUBLICATION changes OWNER TO ann; GRANT SELECT (n) ON t TO ann;
        ALTER DEFAULT PRIVILEGES FOR ROLE ann IN SCHEMA public GRANT SELECT ON TABLES TO PUBLIC""",
    )
    assert await run(session, WITHOUT_WORDS) == []
    found = await run(session, f"SELECT pg_describe_object(classid, objid, objsubid) FROM ({NAMED}) o")
    assert {
        "cast from pair to integer",
        "column inner_pair of composite type holder",
        "default privileges on new relations belonging to role ann in schema public",
        "publication changes",
    } <= {text for (text,) in found}
