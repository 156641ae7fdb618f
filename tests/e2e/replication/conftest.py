"""PostgreSQL servers that can publish and subscribe.

The one on the PATH is used. POSTGRES_PROGRAMS names the folders of further versions, with colons between them.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.servers import Running, postgres_folder, start_postgres
from tests.e2e.clusters import ClusterProcesses

FOLDERS = [postgres_folder(), *map(Path, filter(None, os.environ.get("POSTGRES_PROGRAMS", "").split(":")))]
NEEDS = pytest.mark.needs("initdb", "pg_dump", "pg_restore", "pgbench", "psql")


@pytest.fixture(params=[pytest.param(one, marks=NEEDS) for one in FOLDERS], ids=lambda one: one and one.parent.name)
def programs(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture
def postgres(programs: Path) -> Iterator[Running]:
    running = start_postgres("wal_level = logical", "wal_retrieve_retry_interval = 200ms", programs=programs)
    yield running
    running.stop()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path, settings={"SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "4"}) as made:
        made.grow(3)
        yield made


def run(*command: object) -> str:
    """What a program prints. It must succeed."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=300, check=False)
    assert not done.returncode, done.stdout + done.stderr
    return done.stdout
