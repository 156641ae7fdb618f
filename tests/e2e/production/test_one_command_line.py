"""All nodes start with the same command line, whatever has happened to their disks."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command, fetch
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until
from tests.slow import slow_after

pytestmark = pytest.mark.e2e


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path) as made:
        yield made


def whole_with(cluster: ClusterProcesses, ids: set[int]) -> dict:
    return cluster.until(lambda found: found["health"] == "healthy" and {one["id"] for one in found["nodes"]} == ids)


def rows_at(node: ServerProcess) -> int:
    with node.connect() as client:
        return client.execute("SELECT count(*) FROM t").fetchone()[0]


def test_three_nodes_found_one_cluster_replace_a_disk_and_tell_their_health(cluster: ClusterProcesses) -> None:
    cluster.nodes = {number: ServerProcess(cluster.folder / f"n{number}") for number in (1, 2, 3)}
    first, second, third = nodes = sorted(cluster.nodes.values(), key=lambda node: node.advertised)
    http = free_port()
    for place, node in enumerate(nodes):
        node.arguments = ("--join", ",".join(one.advertised for one in nodes[place:] + nodes[:place]))
    first.arguments += ("--metrics-port", str(http))
    with ThreadPoolExecutor() as threads:
        starting = [threads.submit(node.start) for node in (first, second)]
        until(lambda: fetch(http, "/livez")[0] == 200)
        until(lambda: f"no answer from {third.advertised} " in (first.folder / "stderr").read_text())
        assert (fetch(http, "/readyz")[0], first.data.exists()) == (503, False)
        third.start()
        assert all(one.result() for one in starting)
    founded = whole_with(cluster, {1, 2, 3})["cluster_id"]
    with cluster.connect() as client:
        client.execute("CREATE TABLE t AS SELECT generate_series(1, 1000) AS id")

    first.kill()
    shutil.rmtree(first.data)
    first.start()
    assert whole_with(cluster, {2, 3, 4})["cluster_id"] == founded
    assert (rows_at(first), fetch(http, "/readyz")[0]) == (1000, 200)
    host = ("--host", first.advertised)
    healthy = command("cluster", "status", "--check", *host)
    assert (healthy.returncode, "The cluster is healthy" in healthy.stdout) == (0, True)

    lost = next(one["id"] for one in cluster.status()["nodes"] if one["address"] == third.advertised)
    third.kill()
    declined = command("cluster", "decommission", "--node", lost, *host, typed="n\n")
    assert (declined.returncode, "2 of 3 voters" in declined.stderr) == (1, True)
    until(lambda: command("cluster", "decommission", "--node", lost, "--yes", *host).returncode == 0)
    assert (
        "Add a node, or lower replication.factor" in cluster.until(lambda one: one["health"] == "degraded")["summary"]
    )
    assert command("cluster", "status", "--check", *host).returncode == 1
    with first.connect() as client:
        client.execute("ALTER SYSTEM SET replication.factor = 1")
    whole_with(cluster, {2, 3, 4} - {lost})


@pytest.mark.parametrize("disk", slow_after(1, ["empty", "of its time alone"]))
@pytest.mark.slow
def test_the_first_node_founds_no_second_cluster_even_without_a_list(cluster: ClusterProcesses, disk: str) -> None:
    first, copy = cluster.add(), cluster.folder / "copy"
    first.stop()
    shutil.copytree(first.data, copy)
    first.start()
    cluster.grow(3)
    with cluster.connect() as client:
        client.execute("CREATE TABLE t AS SELECT 1 AS id")
    first.kill()
    cluster.until(lambda found: found["serving_node"] in (2, 3))
    shutil.rmtree(first.data)
    if disk != "empty":
        copy.rename(first.data)
    first.start()
    assert rows_at(first) == 1
    whole_with(cluster, {2, 3, 4})
    assert (first.data / "former").exists() == (disk != "empty")


@pytest.mark.slow
def test_a_first_node_without_a_key_file_stops_each_time_that_it_founds_a_second_cluster(
    cluster: ClusterProcesses,
) -> None:
    first = cluster.add()
    cluster.grow(3)
    first.kill()
    cluster.until(lambda found: found["serving_node"] in (2, 3))
    shutil.rmtree(first.data)
    first.start()
    whole_with(cluster, {2, 3, 4})  # so no member has the id that a founder gives itself
    cluster.kill()
    shutil.rmtree(first.data)
    first.start()
    for number in (2, 3):
        cluster.nodes[number].start()
    until(lambda: "second cluster" in (first.data / "cluster" / "claims.toml").read_text())


def test_all_addresses_may_change_at_once(cluster: ClusterProcesses) -> None:
    cluster.grow(3)
    cluster.kill()
    for node in cluster.nodes.values():
        node.port = free_port()
    for node in cluster.nodes.values():
        node.arguments = ("--join", ",".join(one.advertised for one in cluster.nodes.values()))
        node.start()
    found = whole_with(cluster, {1, 2, 3})
    cluster.until(
        lambda one: [node["address"] for node in one["nodes"]] == [n.advertised for n in cluster.nodes.values()]
    )
    assert found["copies_wanted"] == 3


def test_a_node_that_is_not_reached_is_told_so(server: ServerProcess, tmp_path: Path) -> None:
    own = ("--data-dir", tmp_path / "data", "--bind", "127.0.0.1:0", "--advertise", f"127.0.0.1:{free_port()}")
    refused = command("start", *own, "--join", server.advertised)
    assert (refused.returncode, "the cluster does not reach this node" in refused.stderr) == (2, True)
