"""Damaged files on the only node: it says which rows are gone, reads the others, and gives out what is left."""

from __future__ import annotations

import csv
import re
import time
from pathlib import Path

import psycopg
import pytest

from tests.e2e.commands import command
from tests.e2e.servers import ServerProcess

pytestmark = pytest.mark.e2e

ROWS = 10_000


def test_what_is_left_can_be_read_past_damage_and_what_is_missing_is_told(tmp_path: Path) -> None:
    node = ServerProcess(tmp_path)
    try:
        node.start()
        with node.connect() as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, v text) WITH (sharding = 'range')")
            insert = "INSERT INTO t SELECT g, repeat(md5(g::text), 5) FROM generate_series(%s::int, %s) g"
            for start in range(1, ROWS, 100):
                connection.execute(insert, (start, start + 99))
        node.stop()
        data = max(node.data.glob("shards/shard_001/data/*.sst"), key=lambda path: path.stat().st_size)
        content = bytearray(data.read_bytes())
        content[len(content) // 2] ^= 1
        data.write_bytes(content)
        node.start()
        with node.connect() as connection:
            with pytest.raises(psycopg.errors.DataCorrupted, match="checksum"):
                connection.execute("SELECT count(v) FROM t")
            end = time.monotonic() + 5
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="its files"):  # noqa: PT012 - soon
                while time.monotonic() < end:
                    connection.execute("UPDATE t SET v = v WHERE id = 1")
            connection.execute("CREATE TABLE other_shard (id int)")  # the catalog is in the meta shard
        node.kill()
        node.start()
        with node.connect() as connection, pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            connection.execute("DELETE FROM t WHERE id = 1")
        out = tmp_path / "saved"
        saved = command("salvage", out, "--dsn", node.dsn)
        assert (saved.returncode, saved.stderr.split()[-2:]) == (1, ["--accept", "rows"]), saved.stderr
        assert command("salvage", tmp_path / "accepted", "--dsn", node.dsn, "--accept", "rows").returncode == 0
        with (out / "shardforge" / "public.t.csv").open() as file:
            kept = [int(row["id"]) for row in csv.DictReader(file)]
        [after, before] = map(int, re.findall(r"\(id\)=\((\d+)\)", saved.stdout))
        assert 1 < before - after < 500
        assert kept == [*range(1, after + 1), *range(before, ROWS + 1)], "all but what is said to be missing"
        assert saved.stdout.splitlines()[0] == (out / "missing.txt").read_text().strip()
        told = (node.data / "logs" / "error.log").read_text()
        assert f"after (id)=({after}) and before (id)=({before})" in told, "the node says it by itself"
    finally:
        node.kill()
