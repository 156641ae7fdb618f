"""Plans do not change the answers of random queries, and show no hidden row to their expressions.

`make soak SOAK=plans` and `make soak SOAK=barriers` run many more.
"""

from __future__ import annotations

import pytest

from bench.servers import beside_postgres
from tests.e2e.servers import ServerProcess
from tests.plans.barriers.search import search
from tests.plans.compare import compare


@pytest.mark.slow
@pytest.mark.needs("initdb")
def test_random_queries_answer_alike_with_every_plan_and_on_postgresql() -> None:
    with beside_postgres() as (postgres, shardforge):
        done = compare(postgres.dsn, shardforge.dsn, range(30, 90), explain_every=1)
    assert done.counts["differences"] == 0, "the output has a script for each"
    assert done.counts["with rows"] > 60
    assert len(done.unseen()) < len(done.kinds), "only the rare kinds of plans need the long run"


def test_random_statements_of_a_restricted_role_touch_no_hidden_row(fresh: ServerProcess) -> None:
    fresh.start()
    counts = search(fresh.dsn, range(300, 350))
    assert counts["faults"] == 0, "the output has a script for each"
    assert counts["with rows"] > 25
