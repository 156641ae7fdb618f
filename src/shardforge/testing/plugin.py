"""A pytest plugin. Enable it with `-p shardforge.testing.plugin` or `pytest_plugins = ["shardforge.testing.plugin"]`.

`shardforge_cluster` is a three-node cluster shared by the whole test run. `shardforge_db` is the connection string of a
database that is created for one test and dropped afterwards. `shardforge_url` is the URL of the same database.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from shardforge.testing.cluster import Cluster, cluster

_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def shardforge_cluster() -> Iterator[Cluster]:
    """Fixture: a three-node cluster shared by the whole test run."""
    with cluster(nodes=3) as made:
        yield made


@pytest.fixture
def shardforge_db(shardforge_cluster: Cluster) -> Iterator[str]:
    """Fixture: the libpq connection string of a new database, which is force-dropped after the test."""
    name = f"test_{next(_numbers)}"
    with psycopg.connect(shardforge_cluster.dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}".encode())
    yield shardforge_cluster.dsn.replace("dbname=shardforge", f"dbname={name}")
    with psycopg.connect(shardforge_cluster.dsn, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)".encode())


@pytest.fixture
def shardforge_url(shardforge_cluster: Cluster, shardforge_db: str) -> str:
    """Fixture: the URL of the `shardforge_db` database."""
    return shardforge_cluster.url(str(conninfo_to_dict(shardforge_db)["dbname"]))
