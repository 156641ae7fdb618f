"""A pytest plugin: `-p shardforge.testing.plugin`, or `pytest_plugins = ["shardforge.testing.plugin"]`.

`shardforge_cluster` is one cluster of three nodes for the whole test run; `shardforge_db` is the connection string of a
database that is made for one test and dropped after it. `shardforge_url` is the URL of the same database.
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
    """A fixture: one cluster of three nodes for the whole run."""
    with cluster(nodes=3) as made:
        yield made


@pytest.fixture
def shardforge_db(shardforge_cluster: Cluster) -> Iterator[str]:
    """A fixture: libpq's connection string of a fresh database. After the test, its sessions end and it is dropped."""
    name = f"test_{next(_numbers)}"
    with psycopg.connect(shardforge_cluster.dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}".encode())
    yield shardforge_cluster.dsn.replace("dbname=shardforge", f"dbname={name}")
    with psycopg.connect(shardforge_cluster.dsn, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)".encode())


@pytest.fixture
def shardforge_url(shardforge_cluster: Cluster, shardforge_db: str) -> str:
    """A fixture: the URL of the database of `shardforge_db`."""
    return shardforge_cluster.url(str(conninfo_to_dict(shardforge_db)["dbname"]))
