"""Real machines that become a large cluster, in which the meta shard's voters run stand-ins."""

from __future__ import annotations

import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from shardforge import limits
from shardforge.config import split_address
from shardforge.ids import STAND_IN, node_of_session
from shardforge.server.listener import HELD_SECONDS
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


def memory_limits(port: int) -> dict[int, float]:
    """The limits of a machine's processes. Other nodes appear in its metrics too, as followers of its leaders."""
    return {node: found["memory_limit_bytes"] for node, found in figures(port).items() if "memory_limit_bytes" in found}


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
        until(lambda: set(found := memory_limits(metrics)) == {2, ids[2]} and sum(found.values()) == MEMORY)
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
    second, _, _ = cluster.add("--processes", "2"), cluster.add(), cluster.add()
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
        cluster.until(lambda status: len(status["nodes"]) == 3)
    assert not any(second.data.glob("process_*/shards/shard_*"))
    assert "did not stop in time" not in second.log.read_text()


def test_a_machine_that_holds_the_only_data_shard_keeps_serving_follower_reads(cluster: ClusterProcesses) -> None:
    cluster.settings |= {"SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "1"}
    first, second, _ = founded(cluster), cluster.add(), cluster.add()
    cluster.settle()
    cluster.add()
    until(lambda: all("the stand-in serves" in machine.log.read_text() for machine in (first, second)))
    bounded = "-c shardforge.consistency_level=bounded"
    for _ in range(3):
        with psycopg.connect(second.dsn, options=bounded, target_session_attrs="standby") as reader:
            assert reader.execute("SELECT count(*) > 0 FROM t").fetchone() == (True,)
    with first.connect() as client:
        assert node_of(client) != 1, "the controller is still spared"


def listens(address: str) -> bool:
    with suppress(OSError), socket.create_connection(split_address(address)):
        return True
    return False


def test_a_machine_serves_and_reloads_while_its_stand_in_restarts_or_hangs(
    cluster: ClusterProcesses, tmp_path: Path
) -> None:
    cluster.settings |= {"SHARDFORGE_REPLICATION_FACTOR": "1"}
    del cluster.settings["SHARDFORGE_SQL_MAX_CONNECTIONS"]
    (config := tmp_path / "shardforge.toml").write_text("")
    machine = cluster.add("--config", str(config))
    cluster.add("--processes", "3")
    [node] = spared(cluster).values()
    [address] = [one["address"] for one in cluster.status()["nodes"] if one["id"] == node]

    def reload(limit: int) -> None:
        before = machine.log.read_text().count("were read again")
        config.write_text(f"[sql]\nmax_connections = {limit}\n")
        machine.send(signal.SIGHUP)
        until(lambda: machine.log.read_text().count("were read again") > before)

    def seen() -> tuple[int, object]:
        with machine.connect() as client:
            return node_of(client), client.execute("SHOW max_connections").fetchall()[0][0]

    def restart() -> int:
        os.kill(killed := stand_in_of(machine), signal.SIGKILL)
        until(lambda: not runs(killed) and stand_in_of(machine) not in (0, killed))
        return stand_in_of(machine)

    reload(50)
    until(lambda: seen() == (node, "50"))
    config.write_text("[sql]\nmax_connections = 55\n")  # an edit that nobody has asked to apply
    began = time.monotonic()
    restart()
    assert seen()[0] == node or time.monotonic() - began > HELD_SECONDS, "the client did not wait"
    assert until(lambda: (found := seen())[0] == node and found[1]) == "50"

    child = restart()
    try:
        until(lambda: listens(address))
        os.kill(child, signal.SIGSTOP)  # it has its settings, but cannot reload them yet
        reload(60)
        os.kill(child, signal.SIGCONT)
        until(lambda: seen() == (node, "60"))

        os.kill(child, signal.SIGSTOP)
        with pytest.raises(psycopg.errors.ConnectionTimeout):  # only a waiting client reveals that it hangs
            psycopg.connect(machine.dsn, connect_timeout=2)
        assert seen() == (1, "60")
        machine.send(signal.SIGTERM)
        assert (machine.ended(SECONDS_MAX), runs(child)) == (0, False)
    finally:
        if runs(child):
            os.kill(child, signal.SIGKILL)
