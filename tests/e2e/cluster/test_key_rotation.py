"""`shardforge cluster rotate-key` on real nodes that serve a writer."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shardforge.errors import NetworkError
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command


@pytest.mark.slow
def test_a_rotation_disturbs_no_session_and_only_the_new_key_admits(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, settings=STEADY) as cluster:
        cluster.grow(3)
        node = cluster.nodes[2]

        def fetched(name: str) -> Path:
            (tmp_path / name).write_text(command("cluster", "key", "--data-dir", node.data).stdout)
            return tmp_path / name

        old, config = fetched("old.key"), tmp_path / "node.toml"
        config.write_text(f'[cluster]\nbind_address = "{node.address}"\ndata_directory = "{node.data}"\n')
        with node.connect() as db, ThreadPoolExecutor(1) as pool:
            db.execute("CREATE TABLE t (id int PRIMARY KEY)")
            rotating, rows = pool.submit(command, "cluster", "rotate-key", "--config", config), 0
            while not rotating.done():
                db.execute("INSERT INTO t SELECT %s FROM pg_sleep(0.01)", [rows := rows + 1])
            assert rotating.result().returncode == 0, rotating.result().stderr
            assert db.execute("SELECT count(*) FROM t").fetchone() == (rows,)

        with pytest.raises(NetworkError, match="has another key"):
            cluster.add("--cluster-key-file", str(old))
        node.kill()
        node.arguments = (*node.arguments, "--cluster-key-file", str(old))
        node.start()
        cluster.add("--cluster-key-file", str(fetched("new.key")))
        assert [one["alive"] for one in cluster.settle()["nodes"]] == [True] * 4
