"""Real machines that become a large cluster, in which the meta shard's voters run stand-ins."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest

from shardforge import limits
from shardforge.ids import STAND_IN, node_of_session
from tests.e2e.cluster.test_machines import founded, writing
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command_at, fetch
from tests.e2e.machines import Client, figures, processes, runs
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import SECONDS_MAX, until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

CONNECTIONS_MAX = 8
MEMORY = 2 << 30
METRICS_PORT = "SHARDFORGE_MONITORING_METRICS_PORT"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    """A cluster that is large from four processes on."""
    settings = {
        limits.VARIABLE: "cluster.reserving.LARGE_CLUSTER",
        "SHARDFORGE_CLUSTER_MEMORY": "2GB",
        "SHARDFORGE_SHARDING_STRATEGY": "hash",
        "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "2",
        "SHARDFORGE_SHARDING_REST_SEC": "1",
        "SHARDFORGE_SQL_MAX_CONNECTIONS": str(CONNECTIONS_MAX),
        "SHARDFORGE_SQL_SUPERUSER_RESERVED_CONNECTIONS": "0",
    }
    with ClusterProcesses(tmp_path, settings=STEADY | settings) as made:
        yield made


def node_of(client: Client) -> int:
    return node_of_session(client.info.backend_pid)


def stand_in_of(machine: ServerProcess) -> int:
    """The process id of a machine's stand-in, or 0."""
    children = processes(machine)
    return (processes(machine, children[1]) if 1 in children else children).get(STAND_IN, 0)


def spared(cluster: ClusterProcesses) -> dict[int, int]:
    """Wait until each voter is reserved and has no data. Return the stand-ins' node ids by machine."""

    def is_settled(status: dict[str, Any]) -> bool:
        nodes, [voters] = status["nodes"], [sorted(shard["voters"]) for shard in status["shards"] if not shard["id"]]
        return (
            status["health"] == "healthy"
            and [node["id"] for node in nodes if node["reserved"] and node["replicas"] == 1] == voters
            and sorted(node["machine"] for node in nodes if node["stand_in"]) == voters
        )

    return {node["machine"]: node["id"] for node in cluster.until(is_settled)["nodes"] if node["stand_in"]}


def test_a_machine_of_one_process_gains_a_stand_in_keeps_it_through_faults_and_loses_it(
    cluster: ClusterProcesses,
) -> None:
    metrics = free_port()
    cluster.before_start.append(
        lambda number, node: setattr(node, "settings", node.settings | {METRICS_PORT: str(metrics * (number == 2))})
    )
    first, second, third = founded(cluster), cluster.add(), cluster.add()
    cluster.settle()
    assert f"shardforge_memory_limit_bytes {float(MEMORY):.9e}" in fetch(metrics, "/metrics")[1]
    with second.connect() as early, writing(cluster):
        fourth = cluster.add()
        ids = spared(cluster)
        assert sorted(ids) == [1, 2, 3]
        assert early.execute("SELECT count(*) > 0 FROM t").fetchone() == (True,)
        with ExitStack() as clients:
            homes = {node_of(clients.enter_context(second.connect())) for _ in range(CONNECTIONS_MAX - 1)}
            assert (node_of(early), homes) == (2, {ids[2]})
            with pytest.raises(psycopg.OperationalError, match="too many clients"):
                second.connect()
        limits_by_node = {node: found["memory_limit_bytes"] for node, found in figures(metrics).items() if node}
        assert (set(limits_by_node), sum(limits_by_node.values())) == ({2, ids[2]}, MEMORY)
        shown = command_at(first, "cluster", "status").stdout
        assert "nodes 1, 2, 3: kept free" in shown
        assert shown.count("stand-in") == 4

        os.kill(killed := stand_in_of(second), signal.SIGKILL)
        until(lambda: stand_in_of(second) not in (0, killed))
        with second.connect() as client:
            client.execute("TABLE t")
        assert spared(cluster) == ids

        for number in (signal.SIGKILL, signal.SIGTERM):
            child = stand_in_of(third)
            assert third.stop(number) == (0 if number == signal.SIGTERM else -number)
            assert number == signal.SIGKILL or not runs(child)
            until(lambda child=child: not runs(child))
            third.start()
            assert spared(cluster) == ids

        [other] = [node["id"] for node in cluster.status()["nodes"] if node["address"] == fourth.advertised]
        first.ask("shard.move", (0, 3, other), SECONDS_MAX)
        assert sorted(spared(cluster)) == [1, 2, other]
        until(lambda: not stand_in_of(third) and not any(third.data.glob("process_*")))
    cluster.verify()
    assert "did not stop in time" not in third.log.read_text()


def test_machines_of_several_processes_get_back_their_reserved_one_and_leave_with_it(
    cluster: ClusterProcesses,
) -> None:
    founded(cluster)
    second, _ = cluster.add("--processes", "2"), cluster.add()
    with writing(cluster):
        ids = spared(cluster)
        with ExitStack() as clients:
            homes = {node_of(clients.enter_context(second.connect())) for _ in range(4)}
            assert len(homes) == 2
            assert homes & {2, ids[2]} == {ids[2]}
        child = stand_in_of(second)
        os.kill(processes(second)[1], signal.SIGKILL)
        until(lambda: stand_in_of(second) not in (0, child))
        assert spared(cluster) == ids
        child = stand_in_of(second)
        assert (second.stop(), runs(child)) == (0, False)
        second.start()
        assert spared(cluster) == ids
        child = stand_in_of(second)
        assert (cluster.leave(2).ended(SECONDS_MAX), runs(child)) == (0, False)
        cluster.until(lambda status: len(status["nodes"]) == 2)
    assert not any(second.data.glob("process_*/shards/shard_*"))
    assert "did not stop in time" not in second.log.read_text()
