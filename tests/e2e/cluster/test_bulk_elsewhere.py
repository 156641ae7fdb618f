"""Large work through a real node that has no replica of the shard."""

from __future__ import annotations

import hashlib
from pathlib import Path

import psycopg
import pytest

from shardforge.client import connect
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.machines import copies

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROWS = 300_000
VALUE = bytes(range(250)) * 200_000
SUMS = "SELECT count(*), sum(n), (SELECT id FROM t WHERE name = 'name 77777'), (SELECT md5(v) FROM large) FROM t"


def test_loads_builds_large_values_and_backups(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, settings={"SHARDFORGE_REPLICATION_FACTOR": "1"}) as cluster:
        cluster.add()
        node = cluster.add()
        with node.connect() as client:
            client.execute("CREATE TABLE t (id int PRIMARY KEY, n int, name text)")
            for rows in (range(ROWS), range(ROWS, ROWS + ROWS // 3)):  # into the empty table, and beside its rows
                with client.cursor().copy("COPY t FROM STDIN") as copy:
                    copy.write("".join(f"{row}\t{0:{'060' if rows.start else ''}}\tname {row}\n" for row in rows))
            assert client.execute(f"UPDATE t SET n = n + 1 WHERE id < {ROWS}").rowcount == ROWS
            client.execute("CREATE UNIQUE INDEX ON t (name)")
            client.execute("CREATE TABLE large (id int PRIMARY KEY, v bytea)")
            client.execute("INSERT INTO large VALUES (1, %b)", (VALUE,))
            expected = (ROWS + ROWS // 3, ROWS, 77777, hashlib.md5(VALUE).hexdigest())
            assert client.execute(SUMS).fetchone() == expected
        with connect(node.advertised) as database:
            database.backup(tmp_path / "backups")
            database.restore(tmp_path / "backups", database="shardforge", name="restored")
        with psycopg.connect(node.dsn, dbname="restored") as client:
            assert client.execute(SUMS).fetchone() == expected
        assert 1 not in copies(node)
