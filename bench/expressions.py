"""The processor time of common expressions for each row, beside PostgreSQL's.

Each expression is computed for all rows of a table, and its values are counted. The time includes the scan, which the
first line shows alone. The table is too small for the columnar copy.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any

import psycopg

from bench.options import parse
from bench.report import Report
from bench.servers import Running, beside_postgres, process_clock

ROUNDS = 5
TABLE = """
CREATE TABLE page (id int PRIMARY KEY, kind varchar(20), line text, at timestamptz, day date, doc jsonb, plain json);
INSERT INTO page
SELECT g, 'k' || g % 30, 'The quick foxes jumped over ' || g || ' sleeping dogs', at, at, doc, doc::json
FROM generate_series(1, {rows}) g,
    LATERAL (SELECT timestamptz '2024-01-01' + g * interval '317 minutes' AS at) a,
    jsonb_build_object('id', g, 'state', 'k' || g % 30, 'tags', jsonb_build_array('a', 't' || g % 7),
        'owner', jsonb_build_object('name', 'n' || g, 'active', g % 2 = 0)) doc;
CREATE TABLE entry (id int PRIMARY KEY, title tsvector, body tsvector);
INSERT INTO entry SELECT g, setweight(to_tsvector('page w' || g), 'A'),
    (SELECT to_tsvector(string_agg('w' || (g * k) % 997, ' ')) FROM generate_series(1, 100) k)
FROM generate_series(1, {rows}) g;
ANALYZE
"""
FAMILIES = {
    ("plain", "page"): ("id", "kind IN ('k1', 'k2', 'k3', 'k4', 'k5', 'k6')"),
    ("search", "entry"): (
        "body @@ to_tsquery('w7 & w9')",
        "(title || body) @@ to_tsquery('w7 & w9')",
        "(title || body) @@ to_tsquery('w7 <-> w14')",
        "body @@ to_tsquery('w71:*')",
        "ts_rank(body, to_tsquery('w7 | w9'))",
        "ts_rank('{0.1,0.2,0.4,1}', title || body, to_tsquery('w7 & w9'))",
        "ts_rank_cd(body, to_tsquery('w7 & w9'))",
        "length(title || body)",
        "setweight(body, 'B') @@ to_tsquery('w7:B')",
        "setweight(body, 'B')::text",
    ),
    ("words", "page"): ("to_tsvector('english', line)", "ts_headline(line, to_tsquery('fox'))"),
    ("dates", "page"): (
        "at > now() - interval '30 days'",
        "at + interval '1 day'",
        "at + interval '1 month'",
        "at::date",
        "at::text",
        "at AT TIME ZONE 'Europe/Berlin'",
        "date_trunc('day', at)",
        "date_trunc('month', at)",
        "extract(year FROM at)",
        "extract(epoch FROM at)",
        "extract(dow FROM day)",
        "age(at, timestamptz '2020-02-03')",
        "to_char(at, 'YYYY-MM-DD HH24:MI')",
    ),
    ("json", "page"): (
        "doc ->> 'state'",
        "doc -> 'owner' ->> 'name'",
        "doc #>> '{owner,name}'",
        "(doc ->> 'id')::int",
        "doc ? 'state'",
        "doc -> 'tags' ?| ARRAY['t1', 't2']",
        """doc @> '{"state": "k7"}'""",
        """doc || '{"seen": true}'""",
        "jsonb_set(doc, '{owner,active}', 'true')",
        "jsonb_build_object('id', id, 'kind', kind)",
        "jsonb_path_exists(doc, '$.owner ? (@.active == true)')",
        "doc::text",
        "plain ->> 'state'",
    ),
}
"""The expressions, by the name of their family and their table."""


def seconds(server: Running, connection: psycopg.Connection[Any], query: str) -> float:
    """The least processor time that the query takes in the process which serves the connection."""
    pid = server.process.pid if server.name == "ShardForge" else connection.info.backend_pid
    times = []
    for _ in range(ROUNDS):
        before = process_clock(pid)
        connection.execute(query)
        times.append(process_clock(pid) - before)
    return min(times)


def main() -> None:
    options = parse(__doc__, rows=2000, only=([None, *dict(FAMILIES.keys())], "one family of expressions"))
    with beside_postgres() as servers, ExitStack() as stack:
        sides = [(server, stack.enter_context(server.connect())) for server in servers]
        for _, connection in sides:
            connection.execute(TABLE.format(rows=options.rows))
        print("Microseconds for each row")
        report = Report("expressions", servers, width=66)
        for (family, table), expressions in FAMILIES.items():
            for expression in expressions if options.only in (None, family) else ():
                times = [seconds(*side, f"SELECT count({expression}) FROM {table}") for side in sides]
                report.figures(expression, [1e6 * time / options.rows for time in times])
