"""Real processes whose network is cut: the minority reads the past only, the rest goes on, and nothing is lost."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import psycopg
import pytest

from shardforge.cli.cluster import fetch_status
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.partitions import PATIENCE_SECONDS, Network, partitionable, read_only
from tests.e2e.servers import ServerProcess
from tests.e2e.soaks.rows import soaks_of
from tests.e2e.soaks.runner import running
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e


@pytest.fixture
def network() -> Iterator[Network]:
    with partitionable() as made:
        yield made


@pytest.fixture
def cluster(tmp_path: Path, network: Network) -> Iterator[ClusterProcesses]:
    trust = {"SHARDFORGE_SECURITY_AUTHENTICATION": "trust"}
    with ClusterProcesses(tmp_path, network=network, settings=trust) as made:
        yield made


def refused(connection: psycopg.Connection[tuple[object, ...]], sql: str) -> str | None:
    """The SQLSTATE that a statement is refused with, at once."""
    began = time.monotonic()
    with pytest.raises(psycopg.Error) as error:
        connection.execute(sql)
    assert time.monotonic() - began < PATIENCE_SECONDS / 3, "it does not hang"
    return error.value.sqlstate


def has_rows_in_its_past(server: ServerProcess) -> bool:
    """Whether a stale read of the node's own copy finds the table, and rows in it."""
    with psycopg.connect(server.dsn, options="-c shardforge.consistency_level=eventual") as past:
        try:
            return past.execute("SELECT count(*) FROM kept").fetchone() != (0,)
        except psycopg.errors.UndefinedTable, psycopg.OperationalError:
            return False


def give_each_past_rows(cluster: ClusterProcesses) -> None:
    """The controller reads strongly, so its past cannot be asked. After a restart it has none from before the rows."""
    controller = cluster.nodes[cluster.controller()]
    for node in cluster.nodes.values():
        until(partial(has_rows_in_its_past, node))
    assert controller.stop() == 0
    controller.start()
    until(partial(has_rows_in_its_past, controller))


def check_minority(server: ServerProcess, table: str) -> None:
    """It answers, with the past, and says so everywhere."""
    with read_only(server) as past:
        assert fetch_status(f"{server.host}:{server.port}")["read_only"]
        assert refused(past, f"INSERT INTO {table} VALUES (-1, -1)") == "25006"
        assert refused(past, "CREATE TABLE never (a int)") == "25006"
        assert refused(past, f"SELECT count(*) FROM {table}") == "57P03"
        past.execute("SET shardforge.consistency_level = 'eventual'")
        assert past.execute(f"SELECT count(*) FROM {table}").fetchone() != (0,)


@pytest.mark.slow
def test_a_minority_reads_only_and_comes_back_by_itself(cluster: ClusterProcesses, network: Network) -> None:
    cluster.grow(3)
    with running(*soaks_of("inserts", "bank", "append"), cluster) as clients:
        give_each_past_rows(cluster)
        for led in (True, False):  # the controller is cut off, and then another
            clients.go_on()
            controller_node = cluster.controller()
            cut = controller_node if led else controller_node % 3 + 1
            network.cut_off(cut, {1, 2, 3} - {cut})
            clients.go_on()
            check_minority(cluster.nodes[cut], "kept")
            clients.go_on()
            network.heal()
            cluster.until(
                lambda found: (
                    found["serving_node"]
                    and not found["under_replicated_shards"]
                    and all(node["alive"] for node in found["nodes"])
                )
            )
            deadline = time.monotonic() + PATIENCE_SECONDS
            healed = cluster.nodes[cut]
            while fetch_status(f"{healed.host}:{healed.port}")["read_only"]:
                assert time.monotonic() < deadline, "the node does not come back"
            with healed.connect() as connection:
                assert connection.info.parameter_status("in_hot_standby") == "off"
                connection.execute(f"CREATE TABLE healed_{led} (a int)")
