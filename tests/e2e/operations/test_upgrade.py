"""A cluster of release 0.1.0 to 0.5.0 is stopped and started with this one. Nodes of the two refuse each other."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from shardforge.errors import NetworkError
from shardforge.storage.layout import DataDirectory
from shardforge.versions import NEWEST
from tests.e2e.client import insist
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.golden.releases import PREVIOUS_RELEASE, source_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROWS = 12_000
LARGE = "".join(hashlib.sha256(b"%d" % number).hexdigest() for number in range(50_000))
"""More than one entry of the log takes."""


@pytest.fixture(params=["d327bbb", "8de1cde7", "ca2e9c1b", "dd9bd8c6", "9ab66570"])
def released(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    """The source of a release."""
    return source_of(request.param, tmp_path)


def write(connection: psycopg.Connection, stage: int) -> None:
    connection.execute(f"DROP TABLE IF EXISTS t{stage}")
    connection.execute(f"CREATE TABLE t{stage} (id int PRIMARY KEY, s text, a int[])")
    with connection.cursor().copy(f"COPY t{stage} (id, s) FROM STDIN") as copy:
        copy.write("".join(f"{number}\trow {number}\n" for number in range(1, ROWS)))
    connection.execute(f"CREATE INDEX ON t{stage} (length(s))")
    connection.execute(f"INSERT INTO t{stage} VALUES (0, %s, %s::int[])", (LARGE, [None, *range(ROWS)]))


def check(connection: psycopg.Connection, stage: int) -> None:
    assert connection.execute(f"SELECT count(*) FROM t{stage} WHERE length(s) > 0").fetchone() == (ROWS,)
    assert connection.execute(f"SELECT s, a FROM t{stage} WHERE id = 0").fetchone() == (LARGE, [None, *range(ROWS)])


def has_three_voters(node: ServerProcess) -> bool:
    """Asked by the node's own release."""
    command = [sys.executable, "-m", "shardforge", "cluster", "status", "--json", "--host", node.advertised]
    said = subprocess.run(command, env={**os.environ, **node.settings}, capture_output=True, check=False).stdout
    return bool(said) and {len(shard["voters"]) for shard in json.loads(said)["shards"]} == {3}


def upgrade(node: ServerProcess) -> None:
    node.settings = {name: value for name, value in node.settings.items() if name != "PYTHONPATH"}
    node.start()


def logged(node: ServerProcess, text: str) -> bool:
    return text in (node.data / "logs" / "system.log").read_text()


def stop(node: ServerProcess) -> None:
    """The process of release 0.1.0 may stay after its node has stopped. An operator would then kill it."""
    try:
        node.stop()
    except subprocess.TimeoutExpired:
        assert (node.data / "logs" / "system.log").read_text().splitlines()[-1].startswith('{"event": "stopped"')
        node.kill()


@pytest.mark.parametrize("end", [stop, ServerProcess.kill])
def test_nothing_is_lost(
    end: Callable[[ServerProcess], object], tmp_path: Path, released: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ClusterProcesses(tmp_path, settings={"PYTHONPATH": str(released)}) as cluster:
        *others, early = (cluster.add() for _ in range(3))
        until(lambda: has_three_voters(early))
        monkeypatch.setenv("PGPASSWORD", "a good one")
        # On a busy machine these releases change their leader amid a statement, and end its session.
        insist(cluster, lambda connection: connection.execute("ALTER ROLE shardforge PASSWORD 'a good one'"))
        insist(cluster, lambda connection: write(connection, 0))
        end(early)
        with pytest.raises(NetworkError, match="still runs an older release"):
            upgrade(early)
        for node in others:
            end(node)
        upgrade(early)
        for node in others:  # as if they had been missed
            node.start()
        refusal = f"speaks versions {NEWEST:d}"
        until(lambda: logged(early, "stop all nodes") and any(logged(node, refusal) for node in others))
        insist(cluster, lambda connection: write(connection, 1))  # the upgraded node gets this from the others' logs
        for node in others:
            end(node)
        for node in others:
            upgrade(node)
        cluster.settle()
        for stage, node in enumerate(cluster.nodes.values(), start=2):
            with node.connect() as connection:
                write(connection, stage)
                for earlier in range(stage + 1):
                    check(connection, earlier)
        cluster.verify()
        cluster.until(lambda status: status["cluster_version"] == NEWEST.label)
        until(lambda: all(DataDirectory.key_in(node.data)[1] for node in cluster.nodes.values()))
        assert len({DataDirectory.key_in(node.data) for node in cluster.nodes.values()}) == 1
        for node in cluster.nodes.values():
            node.kill()
            node.start()
            cluster.settle()
        assert [node["alive"] for node in cluster.status()["nodes"]] == [True] * 3
        del cluster.settings["PYTHONPATH"]
        with pytest.raises(NetworkError, match="needs the cluster key"):
            cluster.add()


def test_a_cluster_that_the_previous_release_holds_at_0_5_takes_no_node_of_this_one(tmp_path: Path) -> None:
    (tmp_path / "previous").mkdir()
    of_0_5 = {"PYTHONPATH": str(source_of("9ab66570", tmp_path))}
    held = {
        "PYTHONPATH": str(source_of(PREVIOUS_RELEASE, tmp_path / "previous")),
        "SHARDFORGE_CLUSTER_HOLD_VERSION": "true",
    }
    first = ServerProcess(tmp_path / "first", settings=of_0_5)
    joining = ("--join", first.advertised)
    second = ServerProcess(tmp_path / "second", settings=held, arguments=joining)
    newcomer = ServerProcess(tmp_path / "newcomer", arguments=joining)
    try:
        first.start()
        first.stop()
        first.settings = held
        first.start()
        second.start()
        second.stop()
        second.settings = {}
        with pytest.raises(NetworkError, match="node 1 still runs an older release"):
            second.start()
        second.settings = of_0_5  # the way back is still open
        second.start()
        with pytest.raises(NetworkError, match="cannot join a cluster whose version is before"):
            newcomer.start()
        assert DataDirectory.known(newcomer.data) is None
    finally:
        for node in (first, second, newcomer):
            node.kill()
