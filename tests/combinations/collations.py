"""Run random queries over collated texts on ShardForge and on PostgreSQL, and print each that differs.

    python -m tests.combinations.collations --count 20000
    python -m tests.combinations.collations --first 1234 --count 1

A query takes a column, carries its values through some expressions, routines and relations, and then compares them.
Some ways keep the collation and some drop it. No answer shows which of several equal texts stands for them.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import closing

from tests.combinations.compare import Server, main
from tests.combinations.schemas import ANY_CASE, Dice


def _plpgsql(head: str, body: str) -> str:
    return f"CREATE FUNCTION {head} LANGUAGE plpgsql STABLE AS $$ {body} $$"


DEFINITION = (
    ANY_CASE,
    "CREATE COLLATION numbers (provider = icu, locale = 'und-u-kn-true')",
    "CREATE DOMAIN loose AS text COLLATE any_case",
    "CREATE TYPE pair AS (n int, x text COLLATE any_case)",
    "CREATE TABLE word (id int PRIMARY KEY, a text COLLATE any_case, b varchar(9) COLLATE any_case,"
    ' c text COLLATE numbers, d text COLLATE "C", e text, f loose)',
    "CREATE INDEX ON word (a)",
    "CREATE INDEX ON word (c)",
    "INSERT INTO word SELECT id, x, upper(x), x, x, x, x"
    " FROM unnest('{a9,A9,a10,b,B,b,A10,c,NULL}'::text[]) WITH ORDINALITY s (x, id)",
    "CREATE VIEW shown AS SELECT * FROM word",
    "CREATE FUNCTION words() RETURNS SETOF word LANGUAGE sql STABLE AS 'SELECT * FROM word'",
    "CREATE FUNCTION same(t anyelement) RETURNS anyelement LANGUAGE sql IMMUTABLE AS 'SELECT t'",
    "CREATE FUNCTION twice(t anyelement, OUT x anyelement, OUT y text) LANGUAGE sql AS 'SELECT t, t::text'",
    "CREATE FUNCTION is_less(t text, u text) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT t < u'",
    "CREATE FUNCTION greater(t text, u text) RETURNS text LANGUAGE sql STRICT AS 'SELECT greatest(t, u)'",
    "CREATE AGGREGATE greatest_of (text) (sfunc = greater, stype = text)",
    _plpgsql("more_words() RETURNS SETOF word", "BEGIN RETURN QUERY SELECT * FROM word; END"),
    _plpgsql("passed(t text) RETURNS text", "BEGIN RETURN t; END"),
    _plpgsql("in_variable(t text, u text) RETURNS bool", "DECLARE v text := t; BEGIN RETURN v = u; END"),
    _plpgsql("in_column(t text, u text) RETURNS bool", "DECLARE v word.e%TYPE := t; BEGIN RETURN v = 'b'; END"),
    _plpgsql("in_query(t text, u text) RETURNS bool", "BEGIN RETURN EXISTS (SELECT FROM word WHERE e = t); END"),
    _plpgsql("in_record(t text, u text) RETURNS bool", "DECLARE r record; BEGIN SELECT t INTO r; RETURN r.t = u; END"),
    _plpgsql("in_row(t text, u text) RETURNS bool", "DECLARE r record := (t, 1); BEGIN RETURN r.f1 = 'b'; END"),
    _plpgsql(
        "in_text(t text, u text) RETURNS bool",
        "DECLARE v bool; BEGIN EXECUTE 'SELECT $1 = $2' INTO v USING t, u; RETURN v; END",
    ),
)
_TABLES = (
    *("word", "word", "shown", "words()", "more_words()", "(SELECT (w).* FROM (SELECT w FROM word w) s)"),
    *("unnest(ARRAY(SELECT w FROM word w))", "jsonb_populate_recordset(NULL::word, (SELECT jsonb_agg(w) FROM word w))"),
)
_VALUES = (
    *("{} || ''", "coalesce({}, NULL)", "CASE WHEN id > 0 THEN {} END", "nullif({}, 'C')", "substr({}, 1)"),
    *("{}::varchar", "{}::text::loose", "({}) COLLATE any_case", "({}) COLLATE numbers", "(SELECT {})"),
    *("(ARRAY[{}])[1]", "(ROW({}, 1)).f1", "((1, {})::pair).x", "same({})", "passed({})", "(same(ARRAY[{}]))[1]"),
    *("to_jsonb({}) ->> 0", "concat({}, NULL)", "(twice({}::text)).x", "(array_remove(ARRAY[{}], 'C'))[1]"),
)
_RELATIONS = (
    "SELECT id, x FROM {} s OFFSET 0",
    "WITH c AS MATERIALIZED (SELECT * FROM {} s) SELECT * FROM c",
    "WITH RECURSIVE c AS (SELECT * FROM {} s UNION SELECT * FROM c) SELECT * FROM c",
    "SELECT id, max(x) x FROM {} s GROUP BY id",
    "SELECT id, greatest_of(x) x FROM {} s GROUP BY id",
    "SELECT id, x FROM {} s GROUP BY id, x",
    "SELECT DISTINCT id, x FROM {} s",
    "SELECT id, lag(x) OVER (ORDER BY id) x FROM {} s",
    "SELECT id, x FROM {} s UNION ALL SELECT 20, 'B'",
    "SELECT id, x FROM {} s EXCEPT SELECT 4, 'B'",
    "SELECT id, u x FROM {} s, unnest(ARRAY[x]) u",
    "SELECT id, unnest(array_agg(x)) x FROM {} s GROUP BY id",
    "SELECT id, t.x FROM {} s, twice(s.x) t",
    "SELECT id, t.y x FROM {} s, twice(s.x) t",
    "SELECT id, v.x FROM {} s, LATERAL (VALUES (s.x)) v (x)",
    "SELECT (s).id, (s).x FROM (SELECT s FROM {} s OFFSET 0) t",
    "SELECT id, x FROM {} s FULL JOIN (SELECT 1 id) o USING (id)",
)
_TESTS = (
    *("x = {}", "x <> {}", "x < {}", "x >= {}", "x IN ({}, 'C')", "x <> ALL (ARRAY[{}])", "x BETWEEN 'A9' AND {}"),
    *("x IS DISTINCT FROM {}", "(x, 1) = ({}, 1)", "(x, id) > ({}, 4)", "CASE x WHEN {} THEN true END"),
    *("ARRAY[x::text] = ARRAY[{}]", "ARRAY[x::text] && ARRAY[{}]", "ARRAY[x::text] < ARRAY[{}]"),
    *("array_position(ARRAY[x::text], {}) = 1", "greatest(x, {}) = 'b'", "x IN (SELECT {} FROM word)"),
    *("is_less(x, {})", "in_variable(x, {})", "in_column(x, {})", "in_query(x, {})", "in_record(x, {})"),
    *("in_row(x, {})", "in_text(x, {})", "x NOT IN (SELECT e FROM word WHERE e = {})"),
)
_USES = (
    "SELECT array_agg(id ORDER BY x, id) FROM {} s",
    "SELECT array_agg(id ORDER BY ROW(x, id)) FROM {} s",
    "SELECT id FROM {} s ORDER BY x DESC, id LIMIT 3",
    "SELECT lower(min(x)), lower(max(x)), lower(greatest_of(x)) FROM {} s",
    "SELECT count(DISTINCT x), count(DISTINCT (x, 1)), count(DISTINCT ARRAY[x]) FROM {} s",
    "SELECT lower(array_agg(DISTINCT x)::text), lower(string_agg(DISTINCT x, ' ')) FROM {} s",
    "SELECT lower(mode() WITHIN GROUP (ORDER BY x)), rank('b') WITHIN GROUP (ORDER BY x) FROM {} s",
    "SELECT lower(x), sum(id) FROM {} s GROUP BY x",
    "SELECT lower(x), id > 4, sum(id) FROM {} s GROUP BY ROLLUP (x, id > 4)",
    "SELECT sum(id) FROM {} s GROUP BY x HAVING x = 'B'",
    "SELECT sum(id) FROM (SELECT id, ROW(x, 1) r FROM {} s) t GROUP BY r",
    "SELECT DISTINCT ON (x) id FROM {} s ORDER BY x, id",
    "SELECT count(*) FROM (SELECT DISTINCT x FROM {} s) t",
    "SELECT id, count(*) OVER (PARTITION BY x), rank() OVER (ORDER BY x) FROM {} s",
    "SELECT s.id, w.id FROM {} s LEFT JOIN word w ON w.e = s.x",
    "SELECT id FROM word w WHERE EXISTS (SELECT FROM {} s WHERE s.x = w.e AND s.id > 4)",
    "SELECT id FROM word WHERE e IN (SELECT x FROM {} s WHERE id < 5)",
    "WITH RECURSIVE r AS (SELECT x::text FROM {} s UNION SELECT upper(x) FROM r) SELECT count(*) FROM r",
    "SELECT pg_collation_for(x) FROM {} s WHERE id = 3",
    "SELECT to_jsonb(s), x || d, jsonb_build_array(x, a, c) FROM {} s JOIN word USING (id)",
    *(
        f"SELECT lower(x) FROM (SELECT x FROM {{}} s {operation} SELECT e FROM word WHERE id IN (2, 4, 8)) t"
        for operation in ("UNION", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL")
    ),
)


def query(seed: int) -> str:
    """The query of one seed."""
    dice = Dice(f"collations {seed}")
    rows = f"(SELECT id, {dice.choice('aaabbcdef')} x FROM {dice.choice(_TABLES)} t)"
    for _ in range(dice.randint(0, 3)):
        carried = f"SELECT id, {dice.choice(_VALUES).format('x')} x FROM {{}} s"
        rows = f"({(carried if dice.chance(50) else dice.choice(_RELATIONS)).format(rows)})"
    if dice.chance(50):
        return dice.choice(_USES).format(rows)
    return f"SELECT id FROM {rows} s WHERE {dice.choice(_TESTS).format(repr(dice.choice(['b', 'B', 'a10'])))}"


def compare(postgres_dsn: str, shardforge_dsn: str, seeds: Sequence[int]) -> Counter[str]:
    """Print the differences of some seeds."""
    counts: Counter[str] = Counter()
    with closing(Server(postgres_dsn)) as postgres, closing(Server(shardforge_dsn)) as shardforge:
        servers = {"PostgreSQL": postgres, "ShardForge": shardforge}
        for server in servers.values():
            server.create(DEFINITION)
        for seed in seeds:
            theirs, ours = (server.answers(["BEGIN", query(seed)], "ROLLBACK")[-1] for server in servers.values())
            counts["combinations"] += 1
            counts[theirs.status if theirs.status.startswith("ERROR") else "without error"] += 1
            if ours != theirs:
                counts["differences"] += 1
                print(f"-- Seed {seed}, after the DEFINITION of tests/combinations/collations.py\n{query(seed)};")
                for (name, server), answer in zip(servers.items(), (theirs, ours), strict=True):
                    print(f"-- {name}: {answer.status} {' '.join(answer.rows)} {server.message}", flush=True)
    return counts


if __name__ == "__main__":
    sys.exit(main(compare, __doc__))
