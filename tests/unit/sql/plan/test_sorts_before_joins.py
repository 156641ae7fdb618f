"""Under a LIMIT, a join sorts its first table only if it keeps enough of its rows, whatever the estimates say."""

from __future__ import annotations

import re

from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script
from tests.unit.sql.plan.test_rewrites import answer_and_rows_read

ROWS = 2000
NOTES = f"""
CREATE TABLE note (id int PRIMARY KEY, priority int, body text);
INSERT INTO note SELECT i, i % 3, repeat('x', 200) FROM generate_series(1, {ROWS}) i;
CREATE TABLE reminder (id int PRIMARY KEY, note int); CREATE INDEX ON reminder (note);
INSERT INTO reminder SELECT i, i * 100 FROM generate_series(1, {ROWS // 100}) i;
CREATE TABLE visit (note int PRIMARY KEY, count int); INSERT INTO visit SELECT i, i FROM generate_series(1, {ROWS}) i;
CREATE VIEW guarded WITH (security_barrier) AS SELECT * FROM note WHERE id + 0 <> 1;
ANALYZE; SET shardforge.columnar = off
"""
PAGE = "SELECT {} n.* FROM {} WHERE {} OR n.priority > 5 ORDER BY n.priority DESC, n.id LIMIT 10"
REMINDED = "note n LEFT JOIN reminder r ON r.note = n.id"
VISITED = "note n LEFT JOIN visit v ON v.note = n.id"


async def sorts_all_notes(session: Session, query: str) -> bool:
    plan = "\n".join(line for (line,) in await run(session, f"EXPLAIN ANALYZE {query}"))
    return re.search(r"(?<!Top-N )Sort  [^\n]*actual", plan) is not None


async def test_the_rows_that_a_join_keeps_decide_what_is_sorted(session: Session) -> None:
    await run_script(session, NOTES)
    dropping = [
        PAGE.format("DISTINCT", REMINDED, "r.id IS NOT NULL"),
        PAGE.format("", VISITED, "v.count > 1990"),
        PAGE.format("", VISITED, "v.count / 1995 <> 0"),
        PAGE.format("", REMINDED.replace("note n", "guarded n"), "r.id IS NOT NULL"),
    ]
    keeping = [PAGE.format("", VISITED, test) for test in ("v.count > 0", "v.count <> 7", "v.count::text LIKE '%'")]
    for query in (*dropping, *keeping):
        assert await sorts_all_notes(session, query) == (query in keeping), query
        rows, read = await answer_and_rows_read(session, query, "")
        assert read < ROWS * (2.6 if VISITED in query and query in dropping else 1.2), query
        assert rows == (await answer_and_rows_read(session, query, "rival_plans"))[0], query
        await run(session, "RESET shardforge.planner_off")
