"""The guide's commands find a hot tenant and isolate it, on a real node with RocksDB."""

from __future__ import annotations

import re
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.commands import command_at
from tests.e2e.pages import blocks
from tests.e2e.servers import ServerProcess

pytestmark = pytest.mark.e2e

HOT, LARGE = 42, 7
SCHEMA = f"""
CREATE TABLE task (id serial PRIMARY KEY, tenant_id int, note text) WITH (shard_key = 'tenant_id');
INSERT INTO task (tenant_id, note)
    SELECT CASE WHEN n % 2 = 0 THEN {LARGE} ELSE n % 100 END,
        (SELECT string_agg(md5(n || ' ' || m), '') FROM generate_series(1, 30) m)
    FROM generate_series(0, 1999) n;
INSERT INTO task (tenant_id) VALUES ({HOT})
"""


def first_row(output: str, title: str) -> dict[str, str]:
    names, _, row, *_ = output.partition(f"{title}:\n")[2].splitlines()
    return {name.strip(): cell.strip() for name, cell in zip(names.split("|"), row.split("|"), strict=True)}


def test_the_guide_finds_and_isolates_a_hot_tenant(fresh: ServerProcess) -> None:
    def type_line(line: str) -> str:
        done = command_at(fresh, *shlex.split(line)[1:])
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def write() -> int:
        count = 0
        with fresh.connect() as writer:
            while not finished.wait(0.02):
                writer.execute("INSERT INTO task (tenant_id) VALUES (%s)", [HOT])
                count += 1
        return count

    [block] = blocks("guides/tenants.md", "sh", "Finding and isolating a hot tenant")
    top, isolate = block.splitlines()
    finished = threading.Event()
    fresh.start()
    with fresh.connect() as client, ThreadPoolExecutor(1) as thread:
        client.execute(SCHEMA.encode())
        client.execute("ANALYZE task")  # a later analysis in the background would count as load
        writing = thread.submit(write)
        try:
            before, isolated, after = map(type_line, (top, isolate, top))
        finally:
            finished.set()
        busiest, largest = first_row(before, "Busiest tenants"), first_row(before, "Largest tenants")
        assert (busiest["value"], busiest["table"], largest["value"]) == (str(HOT), "public.task", str(LARGE))
        assert 40 < float(largest["share"].rstrip("%")) < 60
        [shard] = re.findall(r"alone in shard (\d+), led by node 1", isolated)
        assert first_row(after, "Busiest tenants")["shard"] == shard != first_row(after, "Largest tenants")["shard"]
        assert type_line(isolate) == isolated

        for _ in range(2):
            type_line(isolated.rpartition("run twice: ")[2])
        assert not any(row[-1] for row in client.execute("SHOW SHARDS")), "no sticky boundary is left"
        counted = client.execute("SELECT count(*) FROM task WHERE tenant_id = %s", [HOT]).fetchall()
        assert counted == [(writing.result() + 1,)]
