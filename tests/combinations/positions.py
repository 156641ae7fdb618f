"""The statements of `effects.py`, with each position in which they can call a function.

`<name:argument>` is a value, `<name=argument>` one that changes nothing, and `<name?argument>` a condition.
`<name&argument>` is a condition that may stand beside one of the `GUARDS`, and `<name!argument>` one that seldom fails.
The tables `t` and `u` have the keys 1 to `{n}`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

SLOT: Final = re.compile(r"<(?P<name>[a-z_]+)(?P<kind>[:=?&!])(?P<argument>[^<>]+)>")
GUARDS: Final = (
    "{} <> 2",
    "{} NOT IN (SELECT g.id FROM u g WHERE g.a = 2)",
    "{} <> ALL (SELECT g.id FROM u g WHERE g.a < 2)",
    "({0} = 3 OR {0} IN (SELECT g.id FROM u g WHERE g.a = 1))",
    "{} <> (SELECT min(g.id) FROM u g)",
    "EXISTS (SELECT FROM u g WHERE g.a = 9)",
    "(SELECT g.a FROM u g WHERE g.id = {}) <> 1",
)
"""Conditions whose turn PostgreSQL decides by their cost alone. It makes no join of them."""


class Template(NamedTuple):
    """A statement, and the definitions that it needs."""

    name: str
    text: str
    setup: str = ""
    is_ordered: bool = True
    """Whether all plans make the calls in one order. If not, it gets only effects that commute."""
    without: tuple[str, ...] = ()
    """Effects, disguises and `effect_disguise` pairs whose outcome depends on the plan."""
    scales: bool = True
    """Whether its work grows no faster than the tables."""
    needs_block: bool = False


def _movable(name: str, text: str, setup: str = "", without: tuple[str, ...] = (), **fields: bool) -> Template:
    """A statement in which a planner may copy, drop or move a call that claims to be STABLE."""
    return Template(name, text, setup, without=("stable", "snapshot", "shown", *without), **fields)


def _trigger(when: str, condition: str = "true", row: str = "NEW", table: str = "t", body: str = "") -> str:
    body = body or f"INSERT INTO o VALUES ({row}.id, <body:{row}.id>)"
    return (
        f"CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN {body}; RETURN {row}; END $f$;"
        f' CREATE TRIGGER "Fired" {when} ON {table} FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION fired()'
    )


def _child(action: str, more: str = "") -> str:
    return (
        f"CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES t {action}); INSERT INTO c SELECT id, id FROM t; {more}"
    )


def _policy(clauses: str) -> str:
    return f"ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t {clauses}"


def _set_function(language: str, body: str) -> str:
    return f"CREATE FUNCTION f() RETURNS SETOF int LANGUAGE {language} AS $f$ {body} $f$"


_OWN_TABLE: Final = ("total", "neighbor", "highest", "touched")
_INDEXES: Final = "CREATE INDEX ON t (a); CREATE INDEX ON t (b)"
_PARTITIONS: Final = (
    "CREATE TABLE c (LIKE t INCLUDING ALL) PARTITION BY RANGE (id);"
    " CREATE TABLE c1 PARTITION OF c FOR VALUES FROM (1) TO (3);"
    " CREATE TABLE c2 PARTITION OF c FOR VALUES FROM (3) TO (MAXVALUE); INSERT INTO c SELECT id, a, b FROM t"
)
_BOTH: Final = "SELECT id, <list:id> AS v FROM t WHERE <where&t.id>"
_SET_IN_SQL: Final = _set_function("sql", "SELECT <list:id> FROM t WHERE <where?id>")
_QUERIES: Final = (
    Template("select", "SELECT id, <first:id>, <second:id> FROM t WHERE <where&t.id>"),
    Template("select by key", "SELECT <first:id>, <second:id> FROM t WHERE id = 2 AND <where?id>"),
    Template("select by keys", "SELECT id, <list:id> FROM t WHERE id IN (1, 2, 3) AND <where?id>"),
    Template("limit", f"{_BOTH} LIMIT {{limit}}"),
    Template("offset", f"{_BOTH} LIMIT {{limit}} OFFSET 1"),
    Template("for update", f"{_BOTH} FOR UPDATE", without=("touched",)),
    Template("for share", f"{_BOTH} LIMIT {{limit}} FOR SHARE", without=("touched",)),
    _movable("sort", "SELECT id, <list:id> FROM t WHERE <where&t.id> ORDER BY <key:id + 0> % 3, -id LIMIT {limit}"),
    _movable("sort without limit", "SELECT id, <first:id>, <second:id + 1> FROM t WHERE <where?id> ORDER BY -id"),
    _movable(
        "two indexes", "SELECT id, <list:id> FROM t WHERE <where?id> AND a = 1 AND b = 1", _INDEXES, is_ordered=False
    ),
    _movable("index order", "SELECT id, <list:id> FROM t WHERE b < 2 ORDER BY a, id LIMIT {limit}", _INDEXES),
    Template("partitions", "SELECT id, <list:id> FROM c WHERE <where?id> LIMIT {limit}", _PARTITIONS),
    _movable("distinct on", "SELECT DISTINCT ON (<key:id> % 3) id FROM t WHERE <where?id> ORDER BY <key:id> % 3, id"),
    Template("intersect", "SELECT <left:id> % 7 FROM t INTERSECT SELECT <right:id> % 7 FROM u", is_ordered=False),
    Template("distinct", "SELECT DISTINCT <list:id> % 5 FROM t WHERE <where&t.id>"),
    Template(
        "aggregate", "SELECT sum(<first:id>) FILTER (WHERE <filter?id>), max(<second:id>) FROM t WHERE <where?id>"
    ),
    # The type xid has no order. Otherwise PostgreSQL may sort the rows before it computes the arguments.
    Template("group", "SELECT (<key:id> % 3)::text::xid, sum(<argument:id + 1>) FROM t WHERE <where&t.id> GROUP BY 1"),
    _movable("having", "SELECT a, <list:a> FROM t GROUP BY a HAVING <having?count(*)::int>", is_ordered=False),
    Template("window", "SELECT id, sum(<argument:id>) OVER () FROM t WHERE <where?id>", is_ordered=False),
    Template("above a window", "SELECT id, <list:id>, count(*) OVER () FROM t WHERE <where?id>"),
    Template("running window", "SELECT id, <list:id>, sum(<argument:id>) OVER (ORDER BY -id) FROM t", is_ordered=False),
    Template("lag", "SELECT id, lag(<argument:id>, 0) OVER (ORDER BY id) FROM t", is_ordered=False),
    _movable(
        "window under limit",
        "SELECT id, <list:id>, sum(<argument:id>) OVER (PARTITION BY id % 2 ORDER BY id) FROM t LIMIT {limit}",
    ),
    _movable(
        "filtered window",
        "SELECT * FROM (SELECT id, id % 2 AS k, <list:id>, sum(<argument:id>) OVER (PARTITION BY id % 2 ORDER BY id)"
        " FROM t) q WHERE k = 1",
    ),
    # Beside a bare set, PostgreSQL computes the other outputs once more than it has rows.
    Template("set in the list", "SELECT id, <list=id>, generate_series(1, 1 + <argument:id> % 2) FROM t"),
    Template("set in an output", "SELECT id, <list:id>, -generate_series(1, 1 + <argument:id> % 2) FROM t"),
    Template("set under limit", "SELECT id, <list:id>, -unnest(ARRAY[1, 2]) FROM t WHERE <where?id> LIMIT {limit}"),
    Template(
        "over a set",
        "SELECT id, <list:generate_series(id, id + 1)> FROM t",
        without=("inline", "drawn", "recalled", "shown"),
    ),
    Template("from a set", "SELECT i, <list:i> FROM generate_series(1, {n}) i WHERE <where&i> LIMIT {limit}"),
    Template(
        "lateral set", "SELECT id, g, <list:id> FROM t, generate_series(id, id + <argument:id> % 2) g LIMIT {limit}"
    ),
    _movable(
        "rows from",
        "SELECT id, r FROM t, ROWS FROM (generate_series(0, <lateral:id> % 2), unnest(ARRAY[<constant:1>])) r",
    ),
    _movable(
        "function in a subquery", "SELECT id, (SELECT sum(g + t.id) FROM generate_series(0, <inner:1> % 3) g) FROM t"
    ),
    Template("function in the list", "SELECT <above:v> FROM (SELECT f() AS v) q LIMIT {limit}", _SET_IN_SQL),
    Template("function in FROM", "SELECT <above:v> FROM f() v LIMIT {limit}", _SET_IN_SQL),
    Template(
        "return query",
        "SELECT f() LIMIT {limit}",
        _set_function("plpgsql", "BEGIN RETURN QUERY SELECT <list:id> FROM t WHERE <where?id>; END"),
    ),
    _movable("values", "VALUES (<first:1>, <second:2>), (<third:3>, 0), (<first:2>, <second:3>) LIMIT {limit}"),
    Template("union", "SELECT <left:id> FROM t UNION ALL SELECT <right:id> FROM u WHERE <where?id> LIMIT {n} + 1"),
    _movable("subquery", f"SELECT id, v, <above:id> FROM ({_BOTH}) q LIMIT {{limit}}"),
    _movable("filtered subquery", "SELECT * FROM (SELECT id, <list:id> AS v FROM t OFFSET 0) q WHERE <above&q.id>"),
    _movable("entered subquery", "SELECT * FROM (SELECT id, <list:id> AS v FROM t) q WHERE <above?q.id>"),
    _movable(
        "filtered union all",
        "SELECT * FROM v WHERE <above?v.id>",
        "CREATE VIEW v AS SELECT id, <left:id> AS x FROM t UNION ALL SELECT id, <right:id> FROM u",
    ),
    _movable("filtered union", "SELECT * FROM (SELECT id FROM t UNION SELECT id FROM u) q WHERE <above?q.id>"),
    _movable("limited subquery", f"SELECT * FROM ({_BOTH} LIMIT {{limit}}) q WHERE <above?id>"),
    _movable("unused output", f"SELECT count(*) FROM ({_BOTH}) q"),
    _movable("view", "SELECT id, v, <above:id> FROM v LIMIT {limit}", f"CREATE VIEW v AS {_BOTH}"),
    _movable("with", f"WITH q AS MATERIALIZED ({_BOTH}) SELECT id, v, <above:id> FROM q LIMIT {{limit}}"),
    _movable("with twice", f"WITH q AS ({_BOTH}) (TABLE q LIMIT 1) UNION ALL (TABLE q LIMIT {{limit}})"),
    Template(
        "recursion",
        "WITH RECURSIVE r (i, v) AS (SELECT 1, 0 UNION ALL SELECT i + 1, <step:i> FROM r WHERE i < {n})"
        " SELECT i, v, <above:i> FROM r LIMIT {limit}",
    ),
    _movable(
        "joined recursion",
        "WITH RECURSIVE r (i, v) AS (SELECT 1, 0 UNION ALL SELECT i + 1, <step:i> FROM r WHERE i < {n})"
        " SELECT i, v, g FROM r, generate_series(i, i + 1) g LIMIT {limit}",
    ),
    Template(
        "scalar subquery", "SELECT id, <before:id>, (SELECT <inner:u.id> FROM u WHERE u.id = t.id), <after:id> FROM t"
    ),
    _movable("constant subquery", "SELECT id, <before:id>, (SELECT <inner:2>), <after:id> FROM t WHERE <where?id>"),
    _movable("constant condition", "SELECT id, <list:id> FROM t WHERE a <> 1 AND id >= (SELECT <inner:2> % 3)"),
    _movable("key from a subquery", "SELECT id, <list:id> FROM t WHERE id = (SELECT 1 + <inner:2> % 3)"),
    _movable(
        "nested subquery",
        "SELECT id, (SELECT sum(u.a + (SELECT <inner:t.id>)) FROM u WHERE u.id <= 3), <after:id> FROM t",
    ),
    Template(
        "exists",
        "SELECT id, <list:id>, EXISTS (SELECT FROM u WHERE u.id >= t.id AND <inner?u.id>) FROM t",
        scales=False,
    ),
    Template(
        "any", "SELECT id, 1 = ANY (SELECT <inner:u.id> % 2 FROM u WHERE u.id >= t.id), <after:id> FROM t", scales=False
    ),
    Template("all", "SELECT id FROM t WHERE 0 < ALL (SELECT <inner:u.id> % 3 FROM u WHERE u.id >= t.id)", scales=False),
    Template("not in", "SELECT id, <list:id> FROM t WHERE <test:id> NOT IN (SELECT <inner:id> FROM u WHERE a = 1)"),
    _movable(
        "guarded view",
        "SELECT * FROM v WHERE <above&v.id>",
        "CREATE VIEW v AS SELECT id, a FROM t WHERE <view?id>",
        is_ordered=False,
    ),
    _movable("anti join", "SELECT id FROM t WHERE NOT EXISTS (SELECT FROM u WHERE u.id = t.a) AND <where?id>"),
    Template("join", "SELECT t.id, <list:t.id> FROM t JOIN u ON u.id = t.id AND <on?t.id + u.a>"),
    Template(
        "left join",
        "SELECT t.id, u.id, <list:t.id> FROM t LEFT JOIN u ON u.id = t.id AND <on?t.id + u.a>",
        is_ordered=False,
    ),
    Template(
        "join under limit", "SELECT t.id, <list:u.id> FROM t JOIN u USING (id) WHERE <where?t.id + u.a> LIMIT {limit}"
    ),
    _movable("joined subquery", "SELECT * FROM u JOIN (SELECT id, <list:id> FROM t) q USING (id)", is_ordered=False),
    _movable(
        "lateral",
        "SELECT id, v, <list:id> FROM t, LATERAL (SELECT <inner:u.id> AS v FROM u WHERE u.id = t.id OFFSET 0) q"
        " LIMIT {limit}",
    ),
    Template(
        "cursor", f"DECLARE k CURSOR FOR {_BOTH}; FETCH 1 FROM k; MOVE 1 IN k; FETCH {{limit}} FROM k", needs_block=True
    ),
    Template(
        "loop",
        f"DO $do$ DECLARE r record; BEGIN FOR r IN {_BOTH}"
        " LOOP INSERT INTO o VALUES (r.v, <body:r.id>); END LOOP; END $do$",
        is_ordered=False,  # PostgreSQL fetches some rows ahead
    ),
    Template(
        "select into", f"DO $do$ DECLARE r record; BEGIN {_BOTH} INTO r; INSERT INTO o VALUES (r.id, r.v); END $do$"
    ),
    Template("create table as", f"CREATE TABLE c AS {_BOTH}"),
)

_RETURNING: Final = "RETURNING id, <returning:id>"
_INSERT: Final = "INSERT INTO t SELECT id + {n}, <list:id + {n}> FROM u"
_UPDATE: Final = "UPDATE t SET a = <set:id> + 1"
_COPY: Final = "COPY t (id) FROM STDIN"
_UPSERT: Final = "INSERT INTO t SELECT id + 1, <list:id> FROM u ON CONFLICT (id) DO"
_MERGE: Final = (
    "MERGE INTO t USING (SELECT id + 1 AS id FROM u) s ON t.id = s.id WHEN MATCHED AND <when?t.id> THEN"
    " UPDATE SET a = <set:t.id> + 1 WHEN MATCHED THEN DELETE"
)
_CHANGES: Final = (
    Template("insert", f"{_INSERT} WHERE <where&u.id>"),
    Template("insert returning", f"{_INSERT} {_RETURNING}"),
    Template(
        "insert from itself", "INSERT INTO t SELECT id + {n}, <list:id + {n}> FROM t WHERE <where&t.id> LIMIT {limit}"
    ),
    Template("insert a set", "INSERT INTO t (a, id) SELECT <list:id>, -generate_series(2 * id, 2 * id + 1) FROM u"),
    _movable("insert sorted", f"{_INSERT} ORDER BY -id"),
    _movable("insert values", f"INSERT INTO t VALUES (-2, <first:-2>), (-1, <second:-1>), (0, <first:0>) {_RETURNING}"),
    _movable("insert one", f"INSERT INTO t VALUES (0, <first:1>, <second:1>) {_RETURNING}"),
    Template("upsert", f"{_UPSERT} UPDATE SET a = <set:t.id> + 1 WHERE <where?t.id> RETURNING id, <returning:id>"),
    Template("do nothing", f"{_UPSERT} NOTHING {_RETURNING}"),
    Template("update", f"{_UPDATE}, b = <other:id> WHERE <where&t.id>"),
    Template("update returning", f"{_UPDATE} WHERE <where?id> {_RETURNING}"),
    Template("update by key", f"{_UPDATE} WHERE id = 2 AND <where?id> {_RETURNING}"),
    Template("update keys", "UPDATE t SET id = -id, a = <set:id> WHERE <where?id>"),
    Template(
        "update by subquery", "UPDATE t SET a = (SELECT <inner:u.id> + 1 FROM u WHERE u.id = t.id), b = <other:id>"
    ),
    Template("update from", "UPDATE t SET a = <set:t.id> + 1 FROM u WHERE u.id = t.id AND <where?t.id + u.a>"),
    _movable("update by ticket", f"{_UPDATE} WHERE id = (SELECT 1 + <inner:2> % 3)"),
    _movable(
        "update a queue",
        f"{_UPDATE} WHERE id = (SELECT id FROM t q WHERE <inner&q.id> LIMIT 1 FOR UPDATE) {_RETURNING}",
        without=("touched",),
    ),
    Template(
        "update partitions", "UPDATE c SET a = <set:id> WHERE <where?id> RETURNING id, <returning:id>", _PARTITIONS
    ),
    Template("delete", "DELETE FROM t WHERE <where&t.id>"),
    Template("delete returning", f"DELETE FROM t WHERE <where?id> {_RETURNING}"),
    Template(
        "delete using", "DELETE FROM t USING u WHERE u.id = t.id AND <where?t.id + u.a> RETURNING <returning:t.id>"
    ),
    Template("merge", f"{_MERGE} WHEN NOT MATCHED AND <unmatched?s.id> THEN INSERT VALUES (s.id, <insert:s.id>)"),
    _movable(
        "merge a source",
        "MERGE INTO t USING (SELECT id + {n} AS id, <source:id + {n}> AS v FROM u) s ON false"
        " WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.v, <insert:s.id>)",
    ),
    Template(
        "with delete",
        f"WITH q (i, v) AS (DELETE FROM t WHERE <where?id> {_RETURNING}) INSERT INTO o SELECT v, <above:i> FROM q",
    ),
    Template("with update", f"WITH q (i, v) AS ({_UPDATE} {_RETURNING}) SELECT i, v, <above:i> FROM q LIMIT {{limit}}"),
    Template("with insert", f"WITH q (i, v) AS ({_INSERT} {_RETURNING}) SELECT i, v, <above:i> FROM q"),
    Template("unread with", f"WITH q AS ({_UPDATE} WHERE <where?id>) SELECT id, <above:id> FROM u"),
    _movable("with before update", f"WITH q AS (SELECT <inner:1> AS v) {_UPDATE} + v FROM q"),
    # PostgreSQL's COPY buffers its rows unless WHERE is declared volatile. Which of them a volatile reader behind a
    # STABLE function sees therefore depends on the size of the buffer.
    Template("copy where", f"{_COPY} WHERE <where?id>\n{{rows}}", without=("total_stable", "highest_stable")),
    Template(
        "through a view",
        f"UPDATE v SET a = <set:id> + 1 {_RETURNING}",
        "CREATE VIEW v AS SELECT * FROM t WHERE <view!id> WITH CHECK OPTION",
    ),
)

_WRITES: Final = {"insert": _INSERT, "update": _UPDATE, "copy": f"{_COPY}\n{{rows}}", "merge": _MERGE}
_WRITES["upsert"] = f"{_UPSERT} UPDATE SET a = <set:t.id> + 1"
_DELETE: Final = "DELETE FROM t WHERE <where?id>"
_AFTER_POLICY: Final = "WHERE 0 * id + <where?id>"
"""The condition uses a column. Otherwise PostgreSQL may run it before the policy, depending on their costs."""
_DEFAULT: Final = "ALTER TABLE t ALTER b SET DEFAULT <default:2>"
_DEFINITIONS: Final = (
    *(_movable(f"default, {kind}", _WRITES[kind], _DEFAULT) for kind in ("insert", "copy", "upsert")),
    _movable("default, update", f"{_UPDATE}, b = DEFAULT", _DEFAULT),
    *(
        # PostgreSQL's COPY writes a thousand rows at once, unless a default, WHERE or a BEFORE trigger could tell.
        Template(
            f"{name}, {kind}",
            text.replace("STDIN", "STDIN WHERE random() >= 0") if name == "check" else text,
            setup,
            without=_OWN_TABLE if (name, kind) == ("after trigger", "copy") else ("touched",),
        )
        for kind, text in _WRITES.items()
        for name, setup in {
            # The concurrent writer sets `w`, and must cause no effects.
            "check": "ALTER TABLE t ADD CHECK (w IS NOT DISTINCT FROM pg_backend_pid() OR <check!id>) NOT VALID",
            "before trigger": _trigger("BEFORE INSERT OR UPDATE", "<trigger?NEW.id>"),
            "after trigger": _trigger("AFTER INSERT OR UPDATE", "<trigger?NEW.id>"),
        }.items()
    ),
    *(
        Template(
            f"domain, {kind}",
            text,
            "CREATE DOMAIN d AS int; ALTER TABLE t ADD e d;"
            " ALTER DOMAIN d ADD CHECK (<domain!coalesce(VALUE, 2)>) NOT VALID",
            without=_OWN_TABLE if kind == "copy" else ("touched",),
        )
        for kind, text in {
            "insert": "INSERT INTO t (id, a, e) SELECT id + {n}, <list:id>, id + {n} FROM u",
            "update": f"{_UPDATE}, e = id",
            "copy": "COPY t (id, e) FROM STDIN\n{pairs}",
            "cast": "SELECT id::d, <list:id> FROM t LIMIT {limit}",
        }.items()
    ),
    # A function that reads `t` would call the policy again, so these have policies for the change alone.
    *(
        Template(
            f"policy, {kind}",
            text,
            f"{_policy(clauses)}; CREATE POLICY seen ON t FOR SELECT USING (true)",
            without=("touched", "shown"),
        )
        for kind, text, clauses in (
            ("insert", _INSERT, "FOR INSERT WITH CHECK (<check!id>)"),
            ("update", f"{_UPDATE} {_AFTER_POLICY}", "FOR UPDATE USING (<using?id>) WITH CHECK (<check!id>)"),
            ("delete", f"DELETE FROM t {_AFTER_POLICY}", "FOR DELETE USING (<using&t.id>)"),
        )
    ),
    Template(
        "policy, select",
        f"SELECT id, <list:id> FROM t {_AFTER_POLICY} LIMIT {{limit}}",
        _policy("USING (<using?id>)"),
        without=(*_OWN_TABLE, "shown"),
    ),
    *(
        Template(f"{when.lower()} trigger, delete", _DELETE, _trigger(f"{when} DELETE", "<trigger?OLD.id>", "OLD"))
        for when in ("BEFORE", "AFTER")
    ),
    Template(
        "cascade beside a trigger",
        _DELETE,
        _child(
            "ON DELETE CASCADE",
            _trigger("AFTER DELETE", row="OLD", body="INSERT INTO o SELECT count(*), <body:OLD.id> FROM c"),
        ),
        scales=False,
    ),
    Template(
        "cascade after an adoption",
        "DELETE FROM t WHERE id > 1",
        _child(
            "ON DELETE CASCADE",
            _trigger("AFTER DELETE", "<trigger?OLD.id>", "OLD", body="UPDATE c SET p = 1 WHERE id = OLD.id"),
        ),
        scales=False,
    ),
    *(
        Template(
            f"cascade into a trigger {when.lower()}",
            _DELETE,
            _child("ON DELETE CASCADE", _trigger(f"{when} DELETE", "<trigger?OLD.id>", "OLD", "c")),
            scales=False,
        )
        for when in ("BEFORE", "AFTER")
    ),
    Template(
        "cascade into a check",
        "UPDATE t SET id = -id, a = <set:id>",
        _child("ON UPDATE CASCADE", "ALTER TABLE c ADD CHECK (<check!id>) NOT VALID"),
        scales=False,
    ),
    _movable(
        "cascade into a default",
        "DELETE FROM t WHERE id > 2",
        _child("ON DELETE SET DEFAULT", "ALTER TABLE c ALTER p SET DEFAULT 1 + <default:2> % 2"),
        scales=False,
    ),
)

TEMPLATES: Final = (*_QUERIES, *_CHANGES, *_CHANGES, *_DEFINITIONS)
