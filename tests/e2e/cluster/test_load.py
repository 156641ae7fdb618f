"""A shard is split when it is asked much: real nodes, real clients."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.e2e.clusters import ClusterProcesses

pytestmark = pytest.mark.e2e

ROWS = 20_000
CHANGED = 500
"""Each by a transaction of its own, so that a cut divides none."""
SECONDS_MAX = 120.0
SETTINGS = {
    "SHARDFORGE_SECURITY_AUTHENTICATION": "trust",
    "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "2",
    "SHARDFORGE_SHARDING_MAX_SHARD_LOAD": "20",
    "SHARDFORGE_SHARDING_REBALANCE_THRESHOLD": "1.0",
}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path, settings=SETTINGS) as made:
        made.grow(3)
        yield made


def loads_split(status: dict[str, Any]) -> list[str]:
    return [one["event"] for one in status["events"] if "for its load" in one["event"]]


@pytest.mark.slow
def test_a_shard_that_is_asked_much_is_split(cluster: ClusterProcesses) -> None:
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE big (id int PRIMARY KEY, amount int) WITH (sharding = 'hash')")
        rows = f"SELECT g, 0 FROM generate_series(1, {ROWS}) g"
        connection.execute(f"INSERT INTO big {rows}")
    cluster.settle()
    numbers, end = random.Random(1), time.monotonic() + SECONDS_MAX
    acknowledged = tried = 0
    while not loads_split(cluster.status()):
        assert time.monotonic() < end, cluster.status()["shards"]
        chosen = numbers.sample(range(1, ROWS + 1), CHANGED)
        tried += CHANGED
        try:
            with cluster.connect() as connection:
                for row in chosen:
                    connection.execute("UPDATE big SET amount = amount + 1 WHERE id = %s", (row,))
        except psycopg.OperationalError:  # the outcome is unknown
            continue
        acknowledged += CHANGED
    cluster.settle()
    cluster.until(lambda status: len(status["shards"]) >= 4)
    with cluster.connect() as connection:
        count, total = connection.execute("SELECT count(*), sum(amount) FROM big").fetchone() or ()
    assert count == ROWS
    assert acknowledged <= total <= tried
    cluster.verify()
