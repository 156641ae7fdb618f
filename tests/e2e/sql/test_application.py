"""The statements of ORMs and of job queues, which the benchmarks time, give PostgreSQL's answers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from bench import queues
from bench.application.comparison import QUERIES, answers_of, load
from bench.application.data import Data
from bench.application.parameters import visit
from bench.metered import MeteredSession
from bench.servers import Running, beside_postgres

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs("initdb"),
]


@pytest.fixture(scope="module")
def servers() -> Iterator[list[Running]]:
    with beside_postgres() as running:
        yield running


def test_the_application_gets_the_answers_of_postgresql(servers: list[Running]) -> None:
    data = Data(0.02)
    visits = [visit(data, seed) for seed in range(2)]
    answers = []
    for server in servers:
        load(server.dsn, data)
        found = {}
        for bound in (False, True):
            with closing(MeteredSession(server.dsn, server.process.pid, bound=bound)) as session:
                found |= {(name, bound): answers_of(session, query, visits) for name, query in QUERIES.items()}
        answers.append(found)
    expected, ours = answers
    assert [key for key in expected if ours[key] != expected[key]] == []
    with_rows = [key for key, results in expected.items() if any(len(result) > 1 for result in results)]
    assert len(with_rows) > 0.8 * len(expected), "empty answers would be equal too"


@pytest.mark.parametrize("design", queues.DESIGNS)
def test_jobs_are_claimed_in_the_order_of_postgresql(servers: list[Running], design: str) -> None:
    answers = []
    for server in servers:
        with closing(MeteredSession(server.dsn, server.process.pid, bound=True)) as session:
            queues.prepare(session, design, others=500, waiting=5)
            answers.append([queues.run_job(session, design, number) for number in range(12)])
    assert answers[0] == answers[1]
