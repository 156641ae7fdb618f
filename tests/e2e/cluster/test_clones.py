"""Real nodes whose data directories are copied or moved: one process is the node, and the other stops for good."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.soaks.clones import clone_beside, clone_in_its_pause, copy_of, refusal_of, serves_at_its_address
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path) as made:
        yield made


def filled(cluster: ClusterProcesses, machines: int, processes: int = 1) -> None:
    cluster.settings["SHARDFORGE_CLUSTER_PROCESSES"] = str(processes)
    cluster.grow(machines)
    cluster.until(lambda found: found["health"] == "healthy" and len(found["nodes"]) == machines * processes)
    with cluster.connect() as client:
        client.execute("CREATE TABLE t AS SELECT generate_series(1, 10) AS id")


def rows_at(node: ServerProcess) -> object:
    until(lambda: serves_at_its_address(node))
    with node.connect() as client:
        return client.execute("SELECT count(*) FROM t").fetchall()[0][0]


def test_a_copy_of_the_running_controller_stops_for_good_until_it_is_made_a_cluster(cluster: ClusterProcesses) -> None:
    filled(cluster, 3)
    node = cluster.nodes[cluster.controller()]
    copy = copy_of(node)
    cluster.started.append(copy)
    with node.connect(autocommit=False) as client:
        client.execute("INSERT INTO t VALUES (11)")
        assert f"at {node.advertised}" in refusal_of(copy)
    node.kill()
    assert "empty data directory" in refusal_of(copy)
    assert command("recover", copy.data, "--yes", "--keep-partial").returncode == 0
    copy.arguments = ()
    copy.start()
    assert rows_at(copy) == 10


@pytest.mark.slow
def test_a_clone_that_advertises_its_original_s_address_stops(cluster: ClusterProcesses) -> None:
    filled(cluster, 3)
    copy = copy_of(cluster.nodes[2])
    copy.settings["SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS"] = cluster.nodes[2].advertised
    assert "another process answers as node 2" in refusal_of(copy)


@pytest.mark.slow
@pytest.mark.parametrize("processes", [1, 2])
def test_a_copy_takes_over_from_a_paused_controller_which_stops_when_it_wakes(
    cluster: ClusterProcesses, processes: int
) -> None:
    filled(cluster, 3, processes)
    clone_beside(cluster, 2)
    clone_in_its_pause(cluster, 1)
    cluster.until(lambda found: found["health"] == "healthy" and len(found["nodes"]) == 3 * processes)
    assert rows_at(cluster.nodes[1]) == 10
    cluster.verify()


@pytest.mark.slow
@pytest.mark.parametrize("processes", [1, 2])
def test_all_disks_may_move_to_other_machines_at_once(cluster: ClusterProcesses, processes: int) -> None:
    filled(cluster, 3, processes)
    cluster.kill()
    cluster.nodes = {number: copy_of(node) for number, node in cluster.nodes.items()}
    for node in cluster.nodes.values():
        node.arguments = ("--join", ",".join(one.advertised for one in cluster.nodes.values()))
    for node in cluster.nodes.values():
        node.start()
    cluster.until(lambda found: found["health"] == "healthy" and len(found["nodes"]) == 3 * processes)
    assert [rows_at(node) for node in cluster.nodes.values()] == [10] * 3


@pytest.mark.slow
def test_a_directory_that_is_no_copy_moves_while_a_voter_is_down(cluster: ClusterProcesses) -> None:
    filled(cluster, 3)
    cluster.nodes[1].kill()
    node = cluster.nodes[3]
    node.kill()
    node.port = free_port()
    node.start()
    assert rows_at(node) == 10


@pytest.mark.slow
def test_an_old_copy_may_be_restored_where_its_node_has_moved_since(cluster: ClusterProcesses) -> None:
    filled(cluster, 3)
    node = cluster.nodes[3]
    old = copy_of(node)
    node.kill()
    node.port = free_port()
    node.start()
    until(lambda: serves_at_its_address(node))
    with node.connect() as client:
        client.execute("INSERT INTO t VALUES (11)")
    node.kill()
    shutil.rmtree(node.data)
    old.data.rename(node.data)
    node.start()
    assert rows_at(node) == 11
