"""Three real nodes of release 0.6.0 are upgraded one by one under load, and go back until the version is raised."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from shardforge import __version__
from shardforge.versions import NEWEST, OLDEST
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.operations.busy_clients import LAST, BusyClients
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.golden.releases import PREVIOUS_RELEASE, command, source_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

OLD, NEW = "0.6.0", __version__
TRANSFERS = "SELECT id, source, target, amount FROM transfer"


class Rollout:
    """A cluster of the previous release, whose nodes change their release under the clients' work."""

    def __init__(self, folder: Path) -> None:
        self.of_old = {"PYTHONPATH": str(source_of(PREVIOUS_RELEASE, folder))}
        self._common = {"SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "3"}
        self.cluster = ClusterProcesses(folder, settings=self._common | self.of_old)
        self.clients = BusyClients(self.cluster)
        self.releases = dict.fromkeys((1, 2, 3), OLD)
        self.restarts: Counter[int] = Counter()

    def settings(self, release: str) -> dict[str, str]:
        return self._common | self.of_old if release == OLD else self._common

    def install(self, number: int, release: str, end: Callable[[ServerProcess], object] = ServerProcess.stop) -> None:
        node, self.clients.restarting = self.cluster.nodes[number], number
        end(node)
        node.settings, self.releases[number] = self.settings(release), release
        node.start()
        self.restarts[number] += 1
        self.cluster.until(lambda status: status["health"] == "healthy" and shown(status) == self.releases)
        self.clients.all_advance()
        self.clients.restarting = 0

    def old_command(self, *words: str) -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-m", "shardforge", *words]
        return subprocess.run(line, env=os.environ | self.of_old, capture_output=True, text=True, timeout=120)


def shown(status: dict) -> dict[int, str]:
    return {node["id"]: node["version"] for node in status["nodes"]}


@pytest.fixture
def rollout(tmp_path: Path) -> Iterator[Rollout]:
    made = Rollout(tmp_path)
    try:
        made.cluster.grow(3)
        yield made
    finally:
        made.cluster.kill()


def test_nothing_is_lost_and_only_clients_of_the_restarting_node_reconnect(rollout: Rollout, tmp_path: Path) -> None:
    cluster, clients = rollout.cluster, rollout.clients
    with clients.at_work():
        clients.all_advance()
        controller = cluster.controller()
        first, last = sorted(cluster.nodes.keys() - {controller})
        rollout.install(first, NEW)
        with cluster.nodes[first].connect() as connection:
            connection.execute("ALTER SYSTEM SET cluster.hold_version = true")
        rollout.install(controller, NEW)
        rollout.install(first, OLD, ServerProcess.kill)
        rollout.install(last, NEW)
        rollout.install(first, NEW)
        back = cluster.controller()  # what a new controller has stored must be readable too
        rollout.install(back, OLD)
        rollout.install(back, NEW)
        assert cluster.status()["cluster_version"] == OLDEST.label
        with cluster.nodes[first].connect() as connection:
            connection.execute("ALTER SYSTEM RESET cluster.hold_version")
        cluster.until(lambda status: status["cluster_version"] == NEWEST.label)
        clients.all_advance()
    assert clients.reconnects == rollout.restarts
    stored = check_nothing_is_lost(cluster, clients)
    print(f"{len(clients.acknowledged)} transfers, {len(clients.tables)} tables, {rollout.restarts.total()} restarts")
    cluster.verify()
    check_the_old_release_is_refused(rollout, tmp_path)
    check_a_backup_leads_back(rollout, tmp_path, stored)


def check_nothing_is_lost(cluster: ClusterProcesses, clients: BusyClients) -> set[tuple]:
    with cluster.connect() as connection:
        stored = set(connection.execute(TRANSFERS).fetchall())
        ids = {row[0] for row in stored} - {LAST}
        assert clients.acknowledged <= ids <= clients.acknowledged | clients.unknown
        assert clients.streamed == stored
        balances: Counter[int] = Counter()
        for _, source, target, amount in stored:
            balances.update({source: -amount})
            balances.update({target: amount})
        accounts = connection.execute("SELECT * FROM account").fetchall()
        assert accounts == [(account, balances[account]) for account, *_ in accounts]
        for table in clients.tables:
            assert connection.execute(f"SELECT count(*) FROM {table} WHERE id > 0").fetchone() == (len(accounts),)
    return stored


def check_the_old_release_is_refused(rollout: Rollout, folder: Path) -> None:
    cluster = rollout.cluster
    node, member = cluster.nodes[3], cluster.nodes[1].advertised
    node.stop()
    refused = rollout.old_command("start", "--data-dir", str(node.data), "--bind", node.advertised)
    assert f"has format {NEWEST:d}, but this version of ShardForge knows formats up to {OLDEST:d}" in refused.stderr
    node.start()
    refused = rollout.old_command("start", "--data-dir", str(folder / "new"), "--bind", "127.0.0.1:0", "--join", member)
    assert f"too old for this cluster, which has version {NEWEST.label}" in refused.stderr
    until(lambda: "all 3 nodes answer" in rollout.old_command("cluster", "status", "--host", member).stdout)
    for node in cluster.nodes.values():
        assert "Traceback" not in (node.data / "logs" / "error.log").read_text(encoding="utf-8")


def check_a_backup_leads_back(rollout: Rollout, folder: Path, stored: set[tuple]) -> None:
    command(rollout.cluster.nodes[1], "backup", "create", str(folder / "backup"))
    rollout.cluster.kill()
    old = ServerProcess(folder / "restored", settings=rollout.settings(OLD))
    try:
        old.start()
        restored = rollout.old_command("restore", str(folder / "backup"), "--host", old.advertised)
        assert restored.returncode == 0, restored.stderr
        with old.connect() as connection:
            assert set(connection.execute(TRANSFERS).fetchall()) == stored
    finally:
        old.kill()
