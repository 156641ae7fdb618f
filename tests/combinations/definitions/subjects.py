"""What definitions name, and the DDL that may confuse those names later.

A term is a condition over $n, $v and $row, or a query. Terms and changes stand one a line.
In the three rows of a table, n is 1, 2 and 3, and v has the subject's values.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class Named(NamedTuple):
    """An object. Its namesake behaves otherwise: it lies on the user's search path, and takes a name that gets free."""

    kind: str
    name: str
    body: str
    namesake_body: str
    signature: str = ""

    def made(self, *, namesake: bool) -> str:
        return f"CREATE {self.kind} {self.name} {self.namesake_body if namesake else self.body}"

    def changes(self) -> list[str]:
        it, reuse = f"{self.kind} {self.name}{self.signature}", self.made(namesake=True)
        freeing = [f"DROP {it} CASCADE"]
        if self.kind != "OPERATOR":
            freeing += [f"ALTER {it} RENAME TO {self.name}_old", f"ALTER {it} SET SCHEMA hidden"]
        return [f"DROP {it}", *freeing, *(f"{one}; {reuse}" for one in freeing)]


class Subject(NamedTuple):
    terms: str
    changes: str
    objects: Sequence[Named | str] = ()
    """A text is a statement that makes something without a namesake."""
    type: str = "int"
    values: tuple[str, str, str] = ("1", "2", "3")


def _function(name: str, parameters: str, result: str, value: str, namesake_value: str) -> Named:
    head = f"({parameters}) RETURNS {result} LANGUAGE sql IMMUTABLE AS"
    signature = ", ".join(one.split(" DEFAULT")[0] for one in parameters.split(", "))
    return Named("FUNCTION", name, f"{head} 'SELECT {value}'", f"{head} 'SELECT {namesake_value}'", f"({signature})")


def _overload(head: str, value: str = "-7") -> str:
    result = "bool" if value in ("true", "false") else "int"
    return f"CREATE FUNCTION {head} RETURNS {result} LANGUAGE sql IMMUTABLE AS 'SELECT {value}'"


def _operator(name: str, left: str, right: str, function: str) -> Named:
    body = f"(LEFTARG = {left}, RIGHTARG = {right}, FUNCTION = {function})".replace("LEFTARG = NONE, ", "")
    return Named("OPERATOR", name, body, body, f" ({left}, {right})")


def _closer(name: str, left: str, right: str) -> str:
    """A later operator that fits the operands better than the chosen one."""
    made = _operator(name, left, right, "never").made(namesake=False)
    return f"{_overload(f'never({left}, {right})', 'false')}; {made}"


def _relation(kind: str, name: str, columns: str) -> Named:
    query = f"AS SELECT {columns} FROM generate_series"
    return Named(kind, name, f"{query}(1, 2) i", f"{query}(2, 4) i")


_TWICE = _function("twice", "x bigint", "bigint", "x * 2", "x")
_MOOD = Named("TYPE", "mood", "AS ENUM ('sad', 'calm', 'glad')", "AS ENUM ('glad', 'calm', 'sad')")
_PAIR = Named("TYPE", "pair", "AS (x int, y int)", "AS (y int, x int)")
_ITEM = _relation("TABLE", "item", "i AS k, i * 10 AS price, 0 AS unused")
_PART = _relation("TABLE", "part", "i AS k, 5 - i AS weight")
_NEAR = [_function("near", "a bigint, b bigint", "bool", "a = b", "a <> b"), _operator("===", "int8", "int8", "near")]
_LOOSE = Named(
    "COLLATION", "loose", "(provider = icu, locale = 'und-u-ks-level2', deterministic = false)", "(locale = 'C')"
)
# PostgreSQL keeps what it has folded or inlined, so only a stable function in PL/pgSQL is replaced.
_RATE = "() RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN {};END'"

_HIDDEN_OPERATORS = """
    $v = 'ann'
    $v <> 'ann'
    $v IN ('ann', 'cy')
    $v NOT IN ('ann', 'bob'::$type)
    'ann'::$type IN ($v, 'zoe')
    $v = ANY ('{ann,cy}'::$type[])
    $v BETWEEN 'ann' AND 'bob'
    $v NOT BETWEEN SYMMETRIC 'bob' AND 'ann'
    CASE $v WHEN 'ann' THEN true ELSE false END
    NULLIF($v, 'ann') IS NULL
    $v IS DISTINCT FROM 'ann'
    $v IS NOT DISTINCT FROM 'ann'
    ($v, $n) IS DISTINCT FROM ('ann', 1)
    GREATEST($v, 'b')::text = 'b'
    $v LIKE 'a%'
    $v IN (SELECT 'ann'::$type)
    SELECT id FROM sample JOIN (SELECT 'ann'::$type AS v) wanted USING (v)
    SELECT id FROM sample NATURAL LEFT JOIN (SELECT 'ann'::$type AS v, 1 AS hit) wanted WHERE hit = 1
    SELECT id FROM sample ORDER BY v, id LIMIT 3
    SELECT id, rank() OVER (ORDER BY v) FROM sample
    SELECT count(*) FROM (SELECT v FROM sample UNION SELECT 'ann') names
"""
_NAMES = ("Ann", "bob", "CY")

SUBJECTS = {
    "functions": Subject(
        """
        twice($v) = 2
        home.twice(twice($n)) = 4
        twice('1') = $v
        coalesce(twice(NULL), $v) = 1
        taxed($v) = 11
        taxed(tax => 1, net => $v) = 2
        taxed($v, tax => $n) = 4
        counted($v, 5) = $n
        counted(VARIADIC ARRAY[$v, 5]) = $n
        same($v) = 1
        rate() = $v
        sqrt($v) = 1
        SELECT twice(n), rate() FROM sample
        SELECT * FROM steps(2)
        SELECT steps.step, id FROM sample, steps(n)
        SELECT twice FROM twice(2)
        SELECT * FROM ROWS FROM (steps(2), twice(3)) WITH ORDINALITY
        """,
        f"""
        {_overload("twice(x int)")}
        {_overload("twice(x text)")}
        {_overload("twice(x bigint, y int DEFAULT 0)")}
        {_overload("taxed(net int)")}
        {_overload("taxed(tax int, net int, more int DEFAULT 0)")}
        {_overload("counted(a int, b int)")}
        {_overload("same(x int)")}
        {_overload("sqrt(x int)")}
        {_overload("steps(x int)")}
        CREATE OR REPLACE FUNCTION rate{_RATE.format(3)}
        """,
        [
            _TWICE,
            _function("taxed", "net int, tax int DEFAULT 10", "int", "net + tax", "0"),
            _function("counted", "VARIADIC xs int[]", "int", "cardinality(xs)", "1"),
            _function("same", "x anyelement", "anyelement", "x", "x + x"),
            _function("steps", "x bigint", "TABLE (step bigint, top bigint)", "generate_series(1, x), x", "-x, x"),
            Named("FUNCTION", "rate", _RATE.format(1), _RATE.format(2), "()"),
        ],
    ),
    "labels": Subject(
        """
        $v = 'sad'
        $v > 'calm'::mood
        $v IN ('sad', 'glad')
        $v BETWEEN 'sad' AND 'calm'
        $v = ANY ('{sad,glad}')
        ARRAY[$v] <@ ARRAY['sad', 'calm']::mood[]
        CASE $v WHEN 'sad' THEN true ELSE false END
        $v = ('(1,sad)'::diary).felt
        $v = (ROW(1, 'sad')::diary).felt
        $v = (('{"(1,sad)"}'::diary[])[1]).felt
        $v = 'sad'::temper::mood
        $v::text = 'sad'
        $v = enum_first(NULL::mood)
        SELECT 'sad'::mood, '{{sad},{NULL}}'::mood[] AS several, '(1,calm)'::diary
        SELECT v FROM sample UNION SELECT 'sad'
        SELECT * FROM (VALUES ('sad'::mood), ('calm')) moods
        """,
        """
        ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'
        ALTER TYPE mood RENAME VALUE 'sad' TO 'it''s "so, so"'
        ALTER TYPE mood RENAME VALUE 'sad' TO 'low'; ALTER TYPE mood RENAME VALUE 'glad' TO 'sad'
        ALTER TYPE mood RENAME VALUE 'calm' TO 'still'; ALTER TYPE mood ADD VALUE 'calm'
        ALTER TYPE mood ADD VALUE 'dull' BEFORE 'calm'
        ALTER TYPE diary RENAME ATTRIBUTE felt TO feeling
        """,
        [_MOOD, "CREATE TYPE diary AS (page int, felt mood)", "CREATE DOMAIN temper AS mood"],
        "mood",
        ("sad", "calm", "glad"),
    ),
    "columns": Subject(
        """
        $v = 1
        $n < 3 AND $v > 1
        $row IS NOT NULL
        to_jsonb($row) ->> 'v' = '1'
        length(ROW($row.*)::text) = 9 + $n
        ($row).v = 1
        EXISTS (SELECT FROM item WHERE k = $v)
        $n IN (SELECT k FROM cheap)
        SELECT * FROM item
        SELECT * FROM cheap
        SELECT item FROM item
        SELECT (item).* FROM item
        SELECT json_agg(item ORDER BY k)::text FROM item
        SELECT a, price FROM item AS other (a)
        SELECT k % 2 AS bucket, count(*) FROM item GROUP BY bucket
        SELECT k % 2 AS bucket, sum(price) FROM item GROUP BY ROLLUP (bucket)
        SELECT DISTINCT ON (bucket) k / 9 AS bucket, price FROM item ORDER BY bucket, price DESC
        WITH item_old AS (SELECT 1 AS one) SELECT * FROM item, item_old
        """,
        """
        ALTER TABLE item ADD item int DEFAULT 7
        ALTER TABLE item ADD bucket int DEFAULT 7
        ALTER TABLE item ADD v int DEFAULT 7, ADD a int
        ALTER TABLE item RENAME price TO bucket
        ALTER TABLE item RENAME k TO v
        ALTER TABLE item RENAME k TO "Key"; ALTER TABLE item RENAME price TO k
        ALTER TABLE item DROP unused
        ALTER TABLE item DROP unused CASCADE
        ALTER TABLE item DROP price CASCADE
        ALTER TABLE item ALTER price TYPE numeric(5, 1)
        ALTER VIEW cheap RENAME k TO n
        CREATE OR REPLACE VIEW cheap AS SELECT 3 AS k, 4 AS n
        ALTER TABLE $t ALTER v TYPE numeric(5, 1)
        """,
        [_ITEM, _relation("VIEW", "cheap", "i AS k")],
    ),
    "citext": Subject(
        f"""{_HIDDEN_OPERATORS}
        ($v, $n) < ('bob', 3)
        strpos($v, 'a') = 1
        SELECT id FROM sample ORDER BY v USING >, id LIMIT 1
        SELECT max(v) FROM sample
        """,
        """
        ALTER EXTENSION citext SET SCHEMA hidden
        DROP EXTENSION citext
        DROP EXTENSION citext CASCADE
        ALTER TABLE $t ALTER v TYPE text
        """,
        ["CREATE EXTENSION citext"],
        "citext",
        _NAMES,
    ),
    "reg": Subject(
        """
        nextval('counter') < 5000
        nextval('counter'::text) < 5000
        'item'::regclass::text LIKE '%item'
        'item'::regclass::oid > $n::oid
        ('{item,counter}'::regclass[])[$n]::text LIKE '%home%'
        'twice'::regproc::text LIKE '%home.twice'
        'twice(bigint)'::regprocedure::text LIKE '%home.twice(%'
        'mood[]'::regtype::text = 'home.mood[]'
        'home'::regnamespace::text = 'home'
        'loose'::regcollation::text = 'home.loose'
        'member'::regrole::text = current_user
        to_tsvector('speech', repeat('cats ', $n)) @@ 'cat'::tsquery
        cardinality(ts_lexize('words', repeat('the', $n))) = 0
        SELECT k FROM item WHERE tableoid = 'item'::regclass
        SELECT 'item'::regclass, 'mood'::regtype, 'twice'::regproc, 'speech'::regconfig, 'words'::regdictionary
        """,
        _overload("twice(x int)"),
        [
            Named("SEQUENCE", "counter", "START 1", "START 5000"),
            Named("TEXT SEARCH CONFIGURATION", "speech", "(COPY = english)", "(COPY = simple)"),
            Named("TEXT SEARCH DICTIONARY", "words", "(TEMPLATE = simple, STOPWORDS = english)", "(TEMPLATE = simple)"),
            *(_ITEM, _TWICE, _MOOD, _LOOSE, *_NEAR),
        ],
    ),
    "joins": Subject(
        """
        EXISTS (SELECT FROM item JOIN part USING (k) WHERE weight = $v)
        SELECT * FROM item JOIN part USING (k)
        SELECT * FROM item FULL JOIN part USING (k)
        SELECT * FROM item NATURAL JOIN part
        SELECT price, weight FROM item, part WHERE item.k = part.k
        SELECT joined.* FROM (item JOIN part USING (k)) joined
        SELECT to_jsonb(joined) FROM (item JOIN part USING (k)) joined
        SELECT common.k, price FROM item JOIN part USING (k) AS common
        SELECT k, id FROM item JOIN part USING (k) LEFT JOIN sample ON id = weight
        SELECT price, heavy FROM item, LATERAL (SELECT max(weight + price) AS heavy FROM part) most
        SELECT (SELECT min(weight + item.k) FROM part item_old) FROM item
        SELECT home.item.k, away.item.price FROM home.item, away.item
        SELECT k, price FROM item UNION SELECT * FROM part ORDER BY price LIMIT 3
        """,
        """
        ALTER TABLE part ADD price int DEFAULT 10
        ALTER TABLE item ADD weight int DEFAULT 3, ADD id int
        ALTER TABLE item ADD joined int, ADD heavy int, ADD v int
        ALTER TABLE part RENAME weight TO price
        ALTER TABLE part RENAME k TO code
        ALTER TABLE item RENAME k TO code; ALTER TABLE item ADD k int DEFAULT 1
        ALTER TABLE item DROP unused
        ALTER TABLE item DROP unused CASCADE
        ALTER TABLE part DROP k CASCADE
        ALTER TABLE part ALTER k TYPE bigint
        ALTER TABLE item ALTER unused TYPE text
        """,
        [_ITEM, _PART],
    ),
    "operators": Subject(
        f"""{_HIDDEN_OPERATORS}
        $n === 1
        $n OPERATOR(home.===) ANY (ARRAY[1, 3])
        $n === ALL (SELECT 2)
        (!! $n) = 2
        """,
        f"""
        {_closer("===", "int", "int")}
        {_closer("<>", "varchar", "varchar")}
        {_closer(">=", "varchar", "varchar")}
        {_closer("~~", "varchar", "varchar")}
        """,
        [
            _function("alike", "a varchar, b varchar", "bool", "lower(a) = lower(b)", "lower(a) <> lower(b)"),
            _operator("=", "varchar", "varchar", "alike"),
            *(*_NEAR, _TWICE, _operator("!!", "NONE", "bigint", "twice")),
        ],
        "varchar",
        _NAMES,
    ),
    "fields": Subject(
        """
        ($v).x = 1
        y($v) = 2
        $v = '(1,2)'::pair
        (ROW($n, 2)::pair).x = 1
        ('(1,2)'::pair).y = $n
        ((ARRAY[$v])[1]).y = 2
        to_jsonb($v) ->> 'x' = '1'
        ($v).span = 1
        (ROW($n, 2, 3)::item).k = 1
        SELECT (v).* FROM sample
        SELECT ROW(1, 2)::pair, '(3,4)'::pair AS typed
        SELECT * FROM unnest('{"(1,2)"}'::pair[])
        SELECT y FROM jsonb_populate_record(NULL::pair, '{"x": 1, "y": 2}')
        """,
        """
        ALTER TYPE pair RENAME ATTRIBUTE x TO across
        ALTER TYPE pair RENAME ATTRIBUTE x TO z; ALTER TYPE pair RENAME ATTRIBUTE y TO x
        ALTER TYPE pair ADD ATTRIBUTE span int
        ALTER TYPE pair DROP ATTRIBUTE x
        ALTER TYPE pair DROP ATTRIBUTE y CASCADE
        ALTER TABLE item RENAME k TO code
        ALTER TABLE item ADD more int
        ALTER TABLE item DROP price
        """,
        [_PAIR, _ITEM, _function("span", "p pair", "int", "1", "2")],
        "pair",
        ("(1,2)", "(2,1)", "(3,3)"),
    ),
    "times": Subject(
        """
        $v < '2024-02-03 12:00'
        $v < '03/02/2024 12:00'
        $v = ANY ('{"2024-02-03 00:00", epoch, infinity}')
        $v <@ '[01/02/2024,03/02/2024 12:00)'::tstzrange
        $v <@ '[01/02/2024,03/02/2024 12:00)'::period
        $v < ('(1,03/02/2024 12:00)'::visit).came
        $v < timestamp '03/02/2024 12:00'
        $v::date = '03/02/2024'
        $v AT TIME ZONE 'UTC' < '03/02/2024'
        date '03/02/2024' + $n = '2024-02-04'
        $n * interval '-1 2:00' < interval '-23 hours'
        EXTRACT(timezone_hour FROM timetz '12:00') = 8 + $n
        $v > '0044-03-15 BC' AND $v < CURRENT_DATE
        SELECT date '03/02/2024', timestamptz '03/02/2024 12:00', interval '1' year, '{03/02/2024}'::date[] AS days
        """,
        """
        ALTER TABLE $t ALTER v TYPE timestamptz(0)
        ALTER TYPE visit RENAME ATTRIBUTE came TO arrived
        ALTER TYPE period RENAME TO stretch
        DROP TYPE period CASCADE
        """,
        ["CREATE TYPE visit AS (guest int, came timestamptz)", "CREATE TYPE period AS RANGE (subtype = timestamptz)"],
        "timestamptz",
        ("2024-02-03 00:00", "2024-02-03 15:00", "2024-02-20 00:00"),
    ),
    "types": Subject(
        """
        $v::small = 1
        small($v) = 1
        small '2' = $v
        $v = ANY ('{1,3}'::small[])
        pg_typeof($v::small)::text = 'home.small'
        (ROW($v, 2)::pair).x = 1
        ROW($v, 2)::pair::bigint = 4 + $n
        CAST('sad'::mood AS int) = $v
        ($v / 3.0)::numeric(3, 1) = 0.3
        SELECT n::small, NULL::pair, ARRAY[]::mood[] FROM sample
        SELECT * FROM jsonb_to_record('{"a": 2, "b": "sad"}') AS fields (a small, b mood)
        """,
        f"""
        DROP CAST (mood AS int)
        DROP CAST (mood AS int); CREATE CAST (mood AS int) WITH INOUT
        DROP CAST (pair AS bigint) CASCADE
        ALTER DOMAIN small DROP CONSTRAINT bounded
        ALTER DOMAIN small RENAME CONSTRAINT bounded TO limited
        {_overload("small(x int)")}
        """,
        [
            *(_MOOD, _PAIR),
            Named("DOMAIN", "small", "AS int CONSTRAINT bounded CHECK (VALUE < 9)", "AS int CHECK (VALUE < 0)"),
            _function("score", "m mood", "int", "1", "2"),
            _function("area", "p pair", "bigint", "5::bigint", "6::bigint"),
            "CREATE CAST (mood AS int) WITH FUNCTION score(mood)",
            "CREATE CAST (pair AS bigint) WITH FUNCTION area(pair) AS ASSIGNMENT",
        ],
    ),
    "parameters": Subject(
        """
        $v = given
        $v = $d.given
        $n = $1
        EXISTS (SELECT FROM item WHERE k = given AND k = $n)
        SELECT given, k FROM item ORDER BY k LIMIT given - 1
        SELECT k + given AS given FROM item WHERE k < $d.given
        """,
        """
        ALTER TABLE item ADD given int DEFAULT 1, ADD n int
        ALTER TABLE item RENAME price TO given
        ALTER TABLE $t RENAME v TO given
        ALTER TABLE sample ADD given bool
        """,
        [_ITEM],
    ),
    "aggregates": Subject(
        """
        $v = (SELECT total(k) FROM item)
        SELECT total(k) FROM item
        SELECT total(DISTINCT n ORDER BY n) FILTER (WHERE id > 4) FROM sample
        SELECT n FROM sample GROUP BY n HAVING total(id) > 6
        SELECT total(k) OVER earlier FROM item WINDOW earlier AS (ORDER BY price)
        SELECT max(k::varchar), percentile_disc(0.5) WITHIN GROUP (ORDER BY price) FROM item
        """,
        f"""
        CREATE AGGREGATE total(int) (SFUNC = int4smaller, STYPE = int)
        CREATE OR REPLACE AGGREGATE total(bigint) (SFUNC = int8larger, STYPE = bigint)
        {_overload("total(x int)")}
        {_overload("max(x varchar)")}
        """,
        [
            _ITEM,
            _function("plus", "a bigint, b bigint", "bigint", "a + b", "a - b"),
            Named(
                "AGGREGATE",
                "total",
                "(bigint) (SFUNC = plus, STYPE = bigint, INITCOND = 0)",
                "(bigint) (SFUNC = int8mul, STYPE = bigint)",
                "(bigint)",
            ),
        ],
    ),
    "collations": Subject(
        """
        $v = 'ann' COLLATE loose
        $v COLLATE loose IN ('ann', 'cy')
        ($v || '') COLLATE home.loose < 'c'
        $v COLLATE "C" < 'a'
        $v < 'a'
        COLLATION FOR ($v COLLATE loose) = 'home.loose'
        SELECT v COLLATE loose FROM sample
        SELECT id FROM sample ORDER BY v COLLATE loose, id LIMIT 3
        SELECT max(v COLLATE loose) FROM sample
        """,
        "ALTER TABLE $t ALTER v TYPE text COLLATE loose",
        [_LOOSE],
        "text",
        _NAMES,
    ),
    "extensions": Subject(
        """
        $v -> 'colour' = 'red'
        $v ? 'size'
        $v @> 'colour=>red'
        ($v)['colour'] = 'red'
        $v IS DISTINCT FROM hstore('colour', 'red')
        $v::jsonb ? 'size'
        ($v -> 'colour') % 'reds'
        similarity($v::text, 'size') > 0.2
        SELECT key, value FROM sample, each(v)
        SELECT id FROM sample ORDER BY v::text <-> 'size', id LIMIT 1
        """,
        """
        ALTER EXTENSION hstore SET SCHEMA hidden
        ALTER EXTENSION pg_trgm SET SCHEMA hidden
        DROP EXTENSION pg_trgm
        DROP EXTENSION pg_trgm CASCADE
        DROP EXTENSION hstore CASCADE
        """,
        ["CREATE EXTENSION hstore", "CREATE EXTENSION pg_trgm"],
        "hstore",
        ("colour=>red", "colour=>blue", "size=>9"),
    ),
    "constraints": Subject(
        """
        $v * 10 IN (SELECT price FROM item GROUP BY k)
        SELECT k, price, count(*) FROM item GROUP BY k
        SELECT item.*, sum(id) FROM item JOIN sample ON n = k GROUP BY k
        SELECT k, price FROM item GROUP BY k, price
        """,
        """
        ALTER TABLE item DROP CONSTRAINT item_pkey
        ALTER TABLE item DROP CONSTRAINT item_pkey CASCADE
        ALTER TABLE item RENAME CONSTRAINT item_pkey TO item_key
        ALTER INDEX ${d}_key RENAME TO ${d}_index
        ALTER TABLE $t DROP CONSTRAINT ${d}_key
        ALTER TABLE $t DROP CONSTRAINT ${d}_key CASCADE
        """,
        [_ITEM, "ALTER TABLE item ADD PRIMARY KEY (k)"],
    ),
}
