"""SQL/JSON where PostgreSQL 18 cannot tell the answer. Its own answers are in golden/routines/postgresql_18."""

from __future__ import annotations

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script, run_text, session_of

OWN = """CREATE VIEW earlier AS SELECT json_value('1', '$'), json_exists('1', '$'), json_array(1), json_arrayagg(1);
    CREATE FUNCTION json_value(doc json, key text) RETURNS text IMMUTABLE RETURN 'own ' || (doc ->> key);
    CREATE FUNCTION JSON_EXISTS /* ( */ (doc json, a text, b text = 'é)') RETURNS text RETURN a || b;
    CREATE FUNCTION json_array(VARIADIC n int[] = '{}') RETURNS int RETURN cardinality(n);
    CREATE FUNCTION json_table(n int) RETURNS SETOF int LANGUAGE sql AS 'SELECT generate_series(1, n)';
    CREATE AGGREGATE json_arrayagg(int) (sfunc = int4pl, stype = int);
    CREATE TABLE t (doc json CHECK (json_value(doc, 'a') <> ''), json_value text); INSERT INTO t VALUES ('{"a": 1}');
    CREATE VIEW later AS SELECT json_value(doc, 'a'), json_exists(doc, 'x', 'y') FROM t;
    CREATE FUNCTION inside() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN json_exists('1', 'p', 'q'); END$$"""


async def test_functions_of_programs_for_postgresql_15_keep_their_names(session: Session) -> None:
    answers = {
        "SELECT json_value(doc, 'a'), json_value(key => 'a', doc => doc), json_value FROM t": ["own 1", "own 1", None],
        "SELECT json_exists('1', 'a'), json_exists('1', json_exists('1', ')', 'b'), 'c')": ["aé)", ")bc"],
        "SELECT json_array(), json_array(5, 6), json_array(VARIADIC '{5}'), inside()": ["0", "2", "1", "pq"],
        "SELECT json_arrayagg(n) FILTER (WHERE n > 1), json_arrayagg(DISTINCT 1) FROM json_table(3) n": ["5", "1"],
        "SELECT json_value(doc, '$.a' RETURNING int), json_array(1 NULL ON NULL) FROM t": ["1", "[1]"],
        "SELECT pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conname = 't_doc_check'": [
            "CHECK (json_value(doc, 'a'::text) <> ''::text)"
        ],
    }
    await run_script(session, OWN)
    assert {text: (await run_text(session, text))[0][0] for text in answers} == answers
    await run_script(session, "ALTER TABLE t RENAME doc TO body; SET search_path = ''")
    assert await run(session, "SELECT *, json_array(2) FROM public.earlier, public.later") == [
        ("1", True, "[1]", "[1]", "own 1", "xy", "[2]")
    ]
    await run_script(session, "RESET search_path; DROP FUNCTION json_table")
    assert (await failure(session, "DROP FUNCTION json_value(json, text)")).sqlstate == "2BP01"


async def test_a_syntax_error_in_sql_json_keeps_its_place(node: Node) -> None:
    for text in ("SELECT json_value('1', '$' RETURNING int oops)", "SELECT json_value(1) FROM t a oops"):
        error = await failure(session_of(node), text)
        assert (error.sqlstate, error.position) == ("42601", text.index("oops") + 1)


async def test_an_index_serves_a_query_function_unless_its_keys_could_change(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (id int PRIMARY KEY, doc jsonb); CREATE DOMAIN d AS int;
        INSERT INTO t SELECT n, json_object('n': n) FROM generate_series(1, 300) n;
        CREATE INDEX by_n ON t (json_value(doc, '$.n' RETURNING int)); ANALYZE t""",
    )
    query = "SELECT id FROM t WHERE json_value(doc, '$.n' RETURNING int) = 7 AND doc IS JSON OBJECT"
    plan = "\n".join(line for (line,) in await run(session, f"EXPLAIN {query}"))
    assert "using by_n" in plan
    assert "(t.doc IS JSON OBJECT)" in plan
    assert await run(session, query) == [(7,)]
    for rest in ("'$' RETURNING timestamptz", "'$' RETURNING d", "'$' RETURNING date[]", "'$.datetime()'"):
        assert (await failure(session, f"CREATE INDEX ON t (json_value(doc, {rest}))")).sqlstate == "0A000"
