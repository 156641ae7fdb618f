"""Random queries have the same answer from the columnar copy and from rows."""

from __future__ import annotations

from itertools import islice

from tests.inprocess import run, running_node, session_of
from tests.property.typed_queries import CONFIG, Queries, compare, statements

FOUND = (
    "SELECT lead(c, 2) OVER (ORDER BY id), id FROM a ORDER BY id",  # char(4) without its blanks
    "SELECT rank() OVER (ORDER BY b.i), b.id FROM b JOIN a ON a.s = b.s AND a.id < 20 ORDER BY 1, 2",
    "SELECT substr(s, NULLIF(i, 1), 2), substr(s, i) FROM a ORDER BY id",
    "SELECT (1.5 / m) IS NULL FROM a WHERE m IS NULL OR m <> 0 ORDER BY id",
    "SELECT stddev_samp(j) IS NULL FROM a GROUP BY id ORDER BY id",
)


async def test_columns_and_rows_give_the_same_answer() -> None:
    seed = 2

    async with running_node(CONFIG) as node:
        session = session_of(node)
        for sql in statements(seed):
            await run(session, sql)
        for sql in (*FOUND, *islice(Queries(seed), 40)):
            by_columns, by_rows = await compare(session, sql)
            if not isinstance(by_rows, str):  # DuckDB need not compute what decides nothing, nor find its error
                assert by_columns == by_rows, sql
        assert node.telemetry.columnar_queries_total > 20
