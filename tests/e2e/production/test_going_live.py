"""docs/guides/production.md, typed as printed on four network namespaces, and then its routine work under load."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.waiting import until
from tests.paths import ROOT

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("haproxy", "ip"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make network namespaces"),
]

NODES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
DESK = "10.0.0.9"
IDS = '\'import json, sys; print(*(node["id"] for node in json.load(sys.stdin)["nodes"]))\''
SCP = '#!/bin/bash\ntarget="${@: -1}"\ncp -pr "${@:2:$#-2}" "../${target%:}/"\n'
"""The machines share one file system."""
LOAD = """
import os, psycopg
dsn = "host=10.0.0.9 user=shardforge sslmode=verify-full sslrootcert=certs/ca.crt connect_timeout=10"
base, number, reconnects = int(os.environ["BASE"]), 0, 0
while not os.path.exists("stop") and number < 10**6:
    with psycopg.connect(dsn, password=open("password").read().strip(), autocommit=True) as client:
        try:
            for _ in range(300):
                client.execute("INSERT INTO t VALUES (%s) ON CONFLICT DO NOTHING", [base + number])
                number += 1
        except psycopg.errors.AdminShutdown:
            reconnects += 1
print(number, reconnects)
"""
"""A client that connects again when it is told to. Any other error ends it."""


class Machines:
    """Each has a namespace and a home; a bridge in a further namespace joins them."""

    def __init__(self, folder: Path, undo: ExitStack) -> None:
        self.folder, self._undo = folder, undo
        (folder / "scp").write_text(SCP)
        (folder / "scp").chmod(0o755)
        self._variables = {**os.environ, "PATH": f"{folder}:{Path(sys.executable).parent}:{os.environ['PATH']}"}
        hub = self._add("hub")
        self._ip(f"-n {hub} link add bridge type bridge", f"-n {hub} link set bridge up")
        for number, host in enumerate((*NODES, DESK)):
            space = self._add(host)
            (folder / host).mkdir()
            self._ip(
                f"-n {hub} link add v{number} type veth peer name eth0 netns {space}",
                f"-n {hub} link set v{number} master bridge up",
                *(
                    f"-n {space} {step}"
                    for step in (f"addr add {host}/24 dev eth0", "link set eth0 up", "link set lo up")
                ),
            )
        (folder / DESK / "deploy").symlink_to(ROOT / "deploy")

    def _add(self, name: str) -> str:
        self._ip(f"netns add {(space := f'live{os.getpid()}-{name}')}")
        self._undo.callback(self._remove, space)
        return space

    def _remove(self, space: str) -> None:
        for pid in subprocess.check_output(["ip", "netns", "pids", space]).split():
            os.kill(int(pid), signal.SIGKILL)
        self._ip(f"netns del {space}")

    def _ip(self, *steps: str) -> None:
        for step in steps:
            subprocess.run(["ip", *step.split()], check=True)

    def begin(self, host: str, line: str, log: str = "log") -> subprocess.Popen[bytes]:
        with (self.folder / host / log).open("ab") as said:
            words = ["ip", "netns", "exec", f"live{os.getpid()}-{host}", "bash", "-c", line]
            process = subprocess.Popen(words, cwd=self.folder / host, env=self._variables, stdout=said, stderr=said)
        self._undo.callback(process.wait)
        self._undo.callback(process.kill)
        return process

    def type(self, line: str) -> int:
        return self.begin(DESK, line).wait(120)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with ExitStack() as undo:
        yield Machines(tmp_path, undo)


def test_the_manual_leads_to_a_cluster_that_bears_its_routine_work(machines: Machines) -> None:
    page = (ROOT / "docs" / "guides/production.md").read_text().partition("## Routine work")[0]
    blocks = [block.splitlines() for block in re.findall(r"^```\n(.*?)^```", page, re.DOTALL | re.MULTILINE)]
    install, preparation, [start], [haproxy, check] = blocks
    assert len([*install, *preparation, *[start] * 3, haproxy, check]) <= 10
    # On two cores each machine runs one process, so the ids of the nodes are known.
    start = f"taskset -c {','.join(map(str, sorted(os.sched_getaffinity(0))[:2]))} {start}"
    assert [machines.type(line) for line in preparation] == [0] * 4
    nodes = {host: machines.begin(host, f"exec {start}") for host in reversed(NODES)}
    assert machines.type(haproxy) == 0

    def await_health(ids: str) -> None:
        listed = check.replace("--check", "--json") + " | python -c " + IDS + f" | grep -x '{ids}'"
        until(lambda: machines.type(check) == 0 and machines.type(listed) == 0)

    def run_sql(text: str) -> int:
        return machines.type(check.replace("cluster status --check", f'sql -c "{text}"'))

    await_health("1 2 3")
    assert (
        run_sql(
            "CREATE TABLE t AS SELECT -g AS id FROM generate_series(1, 200000) g; ALTER TABLE t ADD PRIMARY KEY (id)"
        )
        == 0
    )
    (machines.folder / DESK / "load.py").write_text(LOAD)
    loads = [machines.begin(DESK, f"BASE={n * 10**6} exec python load.py", f"load{n}") for n in range(3)]

    for host, replaces in (*((host, False) for host in NODES), (NODES[0], True)):
        nodes[host].terminate()
        assert nodes[host].wait(60) == 0
        if replaces:
            shutil.rmtree(machines.folder / host / "data")
        nodes[host] = machines.begin(host, f"exec {start}")
        await_health("2 3 4" if replaces else "1 2 3")

    assert machines.type(preparation[1]) == machines.type(preparation[3]) == 0
    for host, node in nodes.items():
        node.send_signal(signal.SIGHUP)
        served = f"openssl s_client -starttls postgres -connect {host}:5432 < /dev/null | openssl x509"
        until(lambda host=host, served=served: machines.type(f"{served} | cmp - certs/{host}/node.crt") == 0)

    (machines.folder / DESK / "stop").touch()
    codes = [load.wait(60) for load in loads]
    said = [(machines.folder / DESK / f"load{number}").read_text() for number in range(3)]
    assert codes == [0] * 3, said
    written = sum(int(one.split()[0]) for one in said)
    print(f"{written} commits; {said}")
    assert run_sql(f"SELECT 1 / (count(*) BETWEEN {written} AND {written + 3})::int FROM t WHERE id >= 0") == 0
