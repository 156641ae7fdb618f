"""Two of three nodes are destroyed: what the third holds becomes a cluster that serves, and that others join."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import psycopg
import pytest

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command

pytestmark = pytest.mark.e2e

ROWS = 2000
SETTINGS = {"SHARDFORGE_RAFT_ELECTION_TIMEOUT_MS": "6000"}  # a busy machine is no reason for an election here


def recover(*arguments: str, answer: str = "") -> subprocess.CompletedProcess[str]:
    return command("recover", "--keep-partial", *arguments, typed=answer)


def test_one_node_of_three_goes_on(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, settings=SETTINGS) as made:
        made.grow(3)
        with made.connect() as connection:
            connection.execute("CREATE TABLE t (a int PRIMARY KEY, b text UNIQUE)")
            for start in range(0, ROWS, 100):
                if start == ROWS - 200:
                    made.verify()  # the node that survives has all but the last two commits, however it lags
                fill = "INSERT INTO t SELECT g, 'row ' || g FROM generate_series(%s::int, %s) g"
                connection.execute(fill, (start, start + 99))
        last = made.nodes[3]
        in_use = recover(str(last.data), "--yes")
        assert in_use.returncode == 2
        assert "in use" in in_use.stderr
        made.kill()
        for number in (1, 2):
            shutil.rmtree(made.nodes.pop(number).folder)

        refused = recover(str(last.data), answer="n\n")
        assert refused.returncode == 1
        assert "Nothing was changed" in refused.stdout
        assert refused.stdout.count("unknown") >= 2, "nobody knows what the lost nodes had"
        agreed = recover(str(last.data), answer="y\n")
        assert agreed.returncode == 0, agreed.stderr
        assert "decommission --node 1" in agreed.stdout

        last.start()
        with last.connect() as connection:
            # The last commits may have been on the lost nodes alone; each is there whole or not at all.
            (count,) = connection.execute("SELECT count(*) FROM t").fetchone() or (0,)
            assert isinstance(count, int)
            assert ROWS - 200 <= count <= ROWS
            assert count % 100 == 0
            connection.execute("INSERT INTO t VALUES (-1, 'new')")
            with pytest.raises(psycopg.errors.UniqueViolation):
                connection.execute("INSERT INTO t VALUES (-2, 'row 7')")
        made.grow(3)
        made.until(lambda status: all(len(shard["voters"]) == 3 for shard in status["shards"]))
        made.verify()
        last.kill()
        made.until(lambda status: status["serving_node"] not in (None, 0, 3))
        with made.connect() as connection:  # the newcomers serve without it
            assert connection.execute("SELECT count(*) FROM t").fetchone() == (count + 1,)
