"""The commands that no other quick test types, each with its effect."""

from __future__ import annotations

import json
import signal
from pathlib import Path

import psycopg
import pytest

from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command, command_at
from tests.e2e.forks import Fork
from tests.e2e.reshaping import shards_of
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e


def output_of(done) -> str:
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_shard_is_split_merged_moved_and_scattered_by_hand(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, settings=STEADY)

    def shard(*words: object) -> str:
        """A shard refuses these while the controller is changing it."""
        return until(lambda: command_at(cluster.nodes[2], "shard", *words).stdout)

    try:
        cluster.grow(4)
        with cluster.connect() as connection:
            connection.execute("CREATE TABLE t AS SELECT generate_series(1, 1000) AS id")
        assert shard("split", "--shard", 1) == "shard 1 is split: the upper part is shard 2\n"
        until(lambda: len(shards_of(cluster)) == 2)
        assert shard("merge", "--shard", 1) == "shard 2 was merged into shard 1\n"
        until(lambda: len(shards_of(cluster)) == 1)
        cluster.settle()
        voters = set(shards_of(cluster)[0]["voters"])
        source, target = max(voters), min(set(cluster.nodes) - voters)
        assert f"to node {target}\n" in shard("move", "--shard", 1, "--from", source, "--to", target)
        until(lambda: set(shards_of(cluster)[0]["voters"]) == voters ^ {source, target})
        assert "leaderships; see" in shard("scatter", "--table", "t")
        with cluster.connect() as connection:
            assert connection.execute("SELECT count(DISTINCT id) FROM t").fetchone() == (1000,)
        keys = {output_of(command("cluster", "key", "--data-dir", node.data)) for node in cluster.nodes.values()}
        assert len(keys) == 1
        assert len(keys.pop().strip()) >= 16
    finally:
        cluster.kill()


def test_prune_removes_the_backup_that_nothing_needs(fresh: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    place = tmp_path / "backups"
    for _ in range(2):
        output_of(command_at(fresh, "backup", "create", place, "--full"))

    def left_by_prune(keep: str) -> list[str]:
        output_of(command("backup", "prune", place, "--keep", keep))
        return [backup["id"] for backup in json.loads(output_of(command("backup", "list", place, "--json")))]

    _, newer = left_by_prune("30d")
    until(lambda: left_by_prune("1s") == [newer])


def test_sim_judges_a_run() -> None:
    said = output_of(command("sim", "--seed", 7, "--minutes", 0.02, "--workload", "bank"))
    assert "seed 7" in said


def test_demo_has_its_sample_data_until_ctrl_c(tmp_path: Path) -> None:
    demo = Fork(("demo", "--nodes", "1", "--data-dir", str(tmp_path / "demo")), {}, tmp_path / "errors")
    try:
        with open(demo.stdout.fileno(), closefd=False) as output:
            said = []
            for line in output:
                said.append(line.strip())
                if line.startswith("Ctrl-C"):
                    break
            [dsn] = [line for line in said if line.startswith("host=")]
            with psycopg.connect(dsn) as connection:
                assert connection.execute("SELECT count(*) FROM visit").fetchone() == (200,)
            demo.send_signal(signal.SIGINT)
            assert demo.wait(20) == 0
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(dsn)
    finally:
        demo.send_signal(signal.SIGTERM)  # a kill would leave its node running
        demo.stdout.close()
