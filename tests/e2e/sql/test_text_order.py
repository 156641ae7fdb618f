"""A database with the locale en_US.UTF-8 beside one of PostgreSQL, whose system has to have that locale."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from urllib.request import urlopen

import psycopg
import pytest

from bench.servers import Running, start_postgres, start_shardforge
from tests.plans.compare import compare, database_with
from tests.texts import texts

COUNT = 100_000

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs("initdb"),
]


@pytest.fixture(scope="module")
def node() -> Iterator[Running]:
    running = start_shardforge(settings={"SHARDFORGE_COLUMNS_WAIT_MS": "60000"}, metrics=True)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def english(node: Running) -> Iterator[tuple[str, str]]:
    """The connection strings of PostgreSQL and ShardForge."""
    with start_postgres() as postgres:
        try:
            theirs = database_with("en_US.UTF-8", postgres.dsn)
        except psycopg.errors.WrongObjectType:
            pytest.skip("the system lacks the locale en_US.UTF-8")
        yield theirs, database_with("en_US.UTF-8", node.dsn)


def test_texts_in_ten_scripts_sort_as_in_postgresql(node: Running, english: tuple[str, str]) -> None:
    data = "".join(f"{text}\t{text}\n" for text in texts(COUNT))
    with psycopg.connect(english[0], autocommit=True) as theirs, psycopg.connect(english[1], autocommit=True) as ours:
        for connection in (theirs, ours):
            connection.execute("CREATE TABLE t (indexed text PRIMARY KEY, plain text)")
            with connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write(data)
            connection.execute("ANALYZE t")
        place = {row: at for at, row in enumerate(theirs.execute("SELECT plain FROM t ORDER BY 1").fetchall())}
        orders = []
        for column, columnar, plan in (
            ("indexed", "off", "t_pkey"),
            ("plain", "off", "Sort"),
            ("plain", "on", "Columnar: yes"),
        ):
            query = f"SELECT {column} FROM t ORDER BY 1"
            ours.execute(f"SET shardforge.columnar = {columnar}")
            assert plan in str(ours.execute(f"EXPLAIN {query}").fetchall())
            orders.append(ours.execute(query).fetchall())
    with urlopen(f"http://127.0.0.1:{node.metrics_port}/metrics") as metrics:
        assert b"columnar_queries_total 1.0" in metrics.read()
    assert orders[0] == orders[1] == orders[2]
    assert len(orders[0]) == COUNT
    swapped = sum(place[one] > place[other] for one, other in pairwise(orders[0]))
    print(f"{swapped} of {COUNT} neighbours are swapped")
    assert swapped <= COUNT * 2 // 1000


def test_random_queries_answer_alike_with_every_plan_and_on_postgresql(english: tuple[str, str]) -> None:
    done = compare(*english, range(0, 480, 3), explain_every=2)
    assert done.counts["differences"] == 0, "the output has a script for each"
    assert done.counts["with rows"] > 150
