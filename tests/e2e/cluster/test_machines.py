"""Machines whose processes share their shards: kills, other numbers of processes, lost folders, an earlier version."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import Any

import psycopg
import pytest

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command
from tests.e2e.machines import copies, give, processes, runs
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.paths import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

SHARDS = [0, 1, 2, 3]
ROWS = 200
WRITES_MAX = 10_000


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    settings = {
        "SHARDFORGE_CLUSTER_PROCESSES": "2",
        "SHARDFORGE_SHARDING_STRATEGY": "hash",
        "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "3",
    }
    with ClusterProcesses(tmp_path, settings=settings) as made:
        yield made


def founded(cluster: ClusterProcesses) -> ServerProcess:
    machine = cluster.add()
    with machine.connect() as client:
        client.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
        client.execute(f"INSERT INTO t SELECT g, g FROM generate_series(1, {ROWS}) g")
    return machine


def whole(cluster: ClusterProcesses, nodes: int, *, degraded: bool = False) -> dict[str, Any]:
    """The status once so many processes run, each machine has each shard once, and all rows are there."""

    def settled(status: dict[str, Any]) -> bool:
        return (
            [node["alive"] for node in status["nodes"]] == [True] * nodes
            and status["under_replicated_shards"] == (len(SHARDS) if degraded else 0)
            and all(copies(machine) == SHARDS for machine in cluster.nodes.values())
        )

    status = cluster.until(settled)
    for machine in cluster.nodes.values():
        with machine.connect() as client:
            assert client.execute(f"SELECT count(*) FROM t WHERE id BETWEEN 1 AND {ROWS}").fetchone() == (ROWS,)
    return status


def restart(machine: ServerProcess, count: int) -> None:
    assert machine.stop() == 0
    machine.arguments = ("--processes", str(count))
    machine.start()


@contextmanager
def writing(cluster: ClusterProcesses) -> Iterator[list[int]]:
    """Insert pairs of rows meanwhile. Afterwards each acknowledged pair is there, and no half of any."""
    over, acknowledged, dsn = Event(), list[int](), cluster.dsn

    def write() -> None:
        for number in range(ROWS + 1, WRITES_MAX):
            if over.wait(0.05):
                return
            with suppress(psycopg.OperationalError), psycopg.connect(dsn, autocommit=True) as client:
                client.execute(f"INSERT INTO t VALUES ({number}, 0), (-{number}, 0)")
                acknowledged.append(number)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            over.set()
        writer.result()
    with cluster.connect() as client:
        pairs = client.execute("SELECT abs(id), count(*) FROM t WHERE v = 0 GROUP BY 1").fetchall()
    assert {count for _, count in pairs} == {2}
    assert set(acknowledged) <= {number for number, _ in pairs}


def kill(machine: ServerProcess, number: int, acknowledged: list[int]) -> None:
    """Kill a process, and wait until it is back and writes go on."""
    killed, before = processes(machine)[number], len(acknowledged)
    os.kill(killed, signal.SIGKILL)
    until(lambda: processes(machine).get(number, killed) != killed and len(acknowledged) > before + 5)


def test_three_machines_bear_the_loss_of_each_process_and_other_numbers_of_them(cluster: ClusterProcesses) -> None:
    first, second, third = founded(cluster), cluster.add(), cluster.add()
    for node in whole(cluster, 6)["nodes"]:
        if node["id"] != node["machine"]:
            give(first, 2, node["id"])
    with writing(cluster) as acknowledged:
        for machine in (first, second, third):
            for number in (1, 2):
                kill(machine, number, acknowledged)
                whole(cluster, 6)
        second.kill()
        before = len(acknowledged)
        until(lambda: len(acknowledged) > before + 5)
        second.start()
        whole(cluster, 6)
        restart(second, 3)
        whole(cluster, 7)
        restart(third, 1)
        status = whole(cluster, 6)
        until(lambda: not any(third.data.glob("process_*")))
    [meta] = [shard for shard in status["shards"] if not shard["id"]]
    assert set(meta["voters"]) == {node["machine"] for node in status["nodes"]}
    cluster.verify()
    assert cluster.leave(1).ended() == 0
    assert whole(cluster, 4, degraded=True)["health"] == "degraded", "it has had three copies of each shard"


def test_shards_wait_for_a_missing_folder_and_recovery_reads_all_folders(cluster: ClusterProcesses) -> None:
    machine = founded(cluster)
    give(machine, 2, 2)
    whole(cluster, 2)
    assert machine.stop() == 0
    away = (machine.data / "process_2").rename(machine.folder / "away")
    machine.start()
    cluster.until(lambda status: sum(node["alive"] for node in status["nodes"]) == 2)
    with machine.connect() as client, pytest.raises(psycopg.errors.CannotConnectNow):
        client.execute("SELECT count(*) FROM t")
    assert cluster.status()["unavailable_shards"]
    away.rename(machine.data / "process_99")
    restart(machine, 2)
    whole(cluster, 2)

    give(machine, 2, 3)
    whole(cluster, 2)
    children = processes(machine)
    machine.kill()
    until(lambda: not any(map(runs, children.values())))
    assert "only a part" in command("recover", "--yes", machine.data / "process_2").stderr
    command("recover", "--yes", machine.data).check_returncode()
    assert not any(machine.data.glob("process_*"))
    machine.start()
    cluster.until(lambda status: [node["id"] for node in status["nodes"]] == [1, 4])
    whole(cluster, 2)


def test_a_statement_has_all_shards_while_the_machine_stops(cluster: ClusterProcesses) -> None:
    machine = founded(cluster)
    give(machine, 2, 2)
    late = "DO $$ BEGIN PERFORM pg_sleep(2); UPDATE t SET v = v + 1 WHERE id % 2 = {}; END $$"
    with machine.connect() as one, machine.connect() as two, machine.connect() as watch, ThreadPoolExecutor() as pool:
        running = [pool.submit(client.execute, late.format(rest)) for rest, client in enumerate((one, two))]
        begun = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO%'"
        until(lambda: watch.execute(begun).fetchone() == (2,))
        assert machine.stop() == 0
        for statement in running:
            statement.result()
    machine.start()
    with machine.connect() as client:
        assert client.execute("SELECT count(*) FROM t WHERE v = id + 1").fetchone() == (ROWS,)


@pytest.mark.parametrize("number", [1, 2])
def test_a_process_that_hangs_does_not_keep_the_machine_from_stopping(cluster: ClusterProcesses, number: int) -> None:
    machine = founded(cluster)
    give(machine, 2, 2)
    children = processes(machine)
    os.kill(children[number], signal.SIGSTOP)
    assert machine.stop() == 0
    assert not any(map(runs, children.values()))


@pytest.mark.parametrize("count", [1, 2])
def test_the_observers_of_a_release_give_up_their_copies(cluster: ClusterProcesses, count: int) -> None:
    archive = subprocess.run(["git", "archive", "8de1cde7", "src"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("this is no clone with the whole history")
    subprocess.run(["tar", "-x", "-C", cluster.folder], input=archive.stdout, check=True)
    cluster.settings["PYTHONPATH"] = str(cluster.folder / "src")
    machine = founded(cluster)
    log = machine.folder / "stderr"  # the release does not speak to the commands of this version
    until(lambda: all(f"process_2: shard {shard}: follower" in log.read_text() for shard in SHARDS))
    del machine.settings["PYTHONPATH"]
    restart(machine, count)
    assert not any(node["observer"] for node in whole(cluster, count)["nodes"])
    give(machine, 2, count)
    whole(cluster, count)
