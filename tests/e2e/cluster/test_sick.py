"""Real nodes that are sick: the others go on, and everything that an operator looks at names the cause."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.servers import free_port
from tests.e2e.ailments import Disks
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command_at, fetch
from tests.e2e.partitions import Proxies

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.mark.needs("cc")
def test_a_controller_whose_disk_hangs_hands_over_and_is_named(tmp_path: Path) -> None:
    disks, ports = Disks(tmp_path), {number: free_port() for number in (1, 2, 3)}
    with ClusterProcesses(tmp_path, settings=disks.settings) as cluster:
        for port in ports.values():
            cluster.add("--metrics-port", str(port))
        sick = cluster.until(lambda status: status["health"] == "healthy")["serving_node"]
        well = cluster.nodes[sick % 3 + 1]
        with well.connect() as client:
            client.execute("CREATE TABLE t (id int PRIMARY KEY)")
            with disks.hung(cluster.nodes[sick]):
                client.execute("INSERT INTO t VALUES (1)")
                cluster.until(lambda status: status["serving_node"] not in (None, sick))
                status = cluster.until(lambda status: any(node["sick"] for node in status["nodes"]))
                assert {node["id"]: node["sick"] for node in status["nodes"] if node["sick"]} == {sick: "disk"}
                said = " ".join(command_at(well, "cluster", "status").stdout.split())
                assert f"node {sick} is sick (disk: its disk takes " in said
                code, text = fetch(ports[sick], "/readyz")
                assert (code, text.startswith("not ready: this node is sick (disk): its disk")) == (503, True)
                assert 'shardforge_sick{cause="disk"} 1.0' in fetch(ports[sick], "/metrics")[1]
            cluster.until(lambda status: status["health"] == "healthy")
            assert client.execute("SELECT id FROM t").fetchall() == [(1,)]
        cluster.verify()


def test_a_cluster_works_with_200_ms_between_its_nodes(tmp_path: Path) -> None:
    proxies = Proxies()
    cluster = ClusterProcesses(tmp_path, network=proxies)
    try:
        cluster.grow(3)
        controller = cluster.controller()
        with cluster.nodes[controller % 3 + 1].connect() as client:
            proxies.delays.update(dict.fromkeys(cluster.nodes, 0.2))
            client.execute("CREATE TABLE t (id int PRIMARY KEY)")
            client.execute("INSERT INTO t VALUES (1)")
            assert not any(node["sick"] for node in cluster.settle()["nodes"])
            cluster.nodes[controller].kill()
            client.execute("INSERT INTO t VALUES (2)")
            assert client.execute("SELECT count(*) FROM t").fetchall() == [(2,)]
    finally:
        cluster.kill()
        proxies.close()
