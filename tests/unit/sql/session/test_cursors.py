"""A cursor shows its rows as they were when it was declared, whatever changes before they are fetched."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.inprocess import run, session_of

ROWS = 3_000
QUERIES = {
    "a table": "SELECT id, v FROM a",
    "an index": "SELECT id, v FROM a WHERE w BETWEEN 5 AND 2900 ORDER BY w",
    "look-ups of a join": "SELECT a.id, b.v FROM a JOIN b USING (id) ORDER BY a.id LIMIT 2900",
    "a subquery for each row": "SELECT id, (SELECT v FROM b WHERE b.id = a.id) FROM a",
    "a lateral join": "SELECT a.id, x.v FROM a LEFT JOIN LATERAL (SELECT v FROM b WHERE b.id = a.id LIMIT 1) x ON true",
    "two tables in turn": "SELECT id, v FROM a UNION ALL SELECT id, v FROM b",
}
CHANGES = (
    "UPDATE a SET v = 1",
    "DELETE FROM b WHERE id > 10",
    "INSERT INTO a SELECT g, 1, g FROM generate_series(5000, 5010) g",
)


async def filled(session: Session) -> None:
    await run(session, "CREATE TABLE a (id int PRIMARY KEY, v int, w int)")
    await run(session, "CREATE INDEX ON a (w)")
    await run(session, "CREATE TABLE b (id int PRIMARY KEY, v int)")
    await run(session, f"INSERT INTO a SELECT g, 0, g FROM generate_series(1, {ROWS}) g")
    await run(session, f"INSERT INTO b SELECT g, 0 FROM generate_series(1, {ROWS}) g")


@pytest.mark.parametrize("fetched", [0, 1])
@pytest.mark.parametrize("by_others", [False, True])
async def test_changes_after_its_declaration_are_not_seen(node: Node, fetched: int, by_others: bool) -> None:
    reader, other = session_of(node), session_of(node)
    await filled(other)
    for name, query in QUERIES.items():
        expected = await run(other, query)
        await run(reader, "BEGIN")
        await run(reader, f"DECLARE c CURSOR FOR {query}")
        first = await run(reader, "FETCH 1 FROM c") if fetched else []
        if by_others:
            await run(other, "BEGIN")
        for change in CHANGES:
            await run(other if by_others else reader, change)
        if by_others:
            await run(other, "COMMIT")
            await run(reader, "SELECT 1 FROM a LIMIT 1")
        assert first + await run(reader, "FETCH ALL FROM c") == expected, name
        await run(reader, "ROLLBACK")
        if by_others:
            await run(other, "DROP TABLE a, b")
            await filled(other)


async def test_an_error_of_its_query_comes_with_its_rows(session: Session) -> None:
    await run(session, "BEGIN")
    await run(session, "DECLARE c CURSOR FOR SELECT 1 / (g - 1) FROM generate_series(1, 3) g")
    with pytest.raises(QueryError, match="division by zero"):
        await run(session, "FETCH 1 FROM c")
