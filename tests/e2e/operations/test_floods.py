"""A node of 512 MB under every flood at once: it keeps its limit, and serves those who may log in."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pytest

from bench.servers import free_port
from shardforge.client import connect
from shardforge.errors import NetworkError
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.opening import dial
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until
from tests.peers import Authority

MB = 1 << 20
PASSWORD = "right"
FLOOD_SECONDS_MAX = 180
LOGIN_SECONDS_MAX = 90


def peak_of(server: ServerProcess) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.process.pid}/status").read_text())[0]) << 10


@pytest.mark.slow
@pytest.mark.timeout(2 * FLOOD_SECONDS_MAX)
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_all_floods_at_once(tmp_path: Path) -> None:
    authority, http_port = Authority(tmp_path), free_port()
    certificate, key = authority.certificate("node")
    (tmp_path / "password").write_text(PASSWORD)
    settings = {
        "SHARDFORGE_CLUSTER_MEMORY": "512MB",
        "SHARDFORGE_SECURITY_TLS_CERTIFICATE": str(certificate),
        "SHARDFORGE_SECURITY_TLS_KEY": str(key),
        "SHARDFORGE_SECURITY_TLS_CA": str(authority.path),
        "SHARDFORGE_SECURITY_AUTHENTICATION": "scram-sha-256",
        "SHARDFORGE_MONITORING_METRICS_PORT": str(http_port),
    }
    server = ServerProcess(tmp_path, settings=settings, arguments=("--password-file", str(tmp_path / "password")))
    server.forks = False  # a fork would count the memory of its parent

    def log_in() -> psycopg.Connection:
        options = {"password": PASSWORD, "sslmode": "require", "connect_timeout": LOGIN_SECONDS_MAX}
        return psycopg.connect(server.dsn, autocommit=True, **options)

    def metric(name: str) -> float:
        time.sleep(0.5)  # a scrape is not cheap
        with urlopen(f"http://127.0.0.1:{http_port}/metrics", timeout=LOGIN_SECONDS_MAX) as answer:
            return float(re.findall(rf"^shardforge_{name}\S* (\S+)", answer.read().decode(), re.MULTILINE)[0])

    def store(session: psycopg.Connection, size: int) -> str:
        try:
            session.execute("INSERT INTO files (body) VALUES (%b)", [bytes(size)])
        except psycopg.errors.OutOfMemory:
            session.execute("SELECT 1")
            return "refused"
        return "stored"

    def by_postgres() -> None:
        with log_in() as session:
            assert session.execute("SELECT 1").fetchone() == (1,)

    def by_grpc() -> None:
        with connect(server.address, password=PASSWORD, tls=authority.path) as client:
            until(lambda: _answers(client))

    def as_node() -> None:
        until(lambda: asyncio.run(_greets(server.address, authority)))

    server.start()
    flood = None
    try:
        sessions = [log_in() for _ in range(8)]
        sessions[0].execute("CREATE TABLE files (id serial PRIMARY KEY, body bytea)")
        before, arguments = peak_of(server), (server.port, http_port, authority.path, FLOOD_SECONDS_MAX)
        flood = subprocess.Popen([sys.executable, "-m", "tests.e2e.floods", *map(str, arguments)])
        until(lambda: metric("logins_evicted_total") > 1000 and metric("logins_queued") > 1000)
        with ThreadPoolExecutor(len(sessions)) as threads:
            stores = [
                threads.submit(store, one, size * MB) for one, size in zip(sessions[1:], (300, *[10] * 6), strict=True)
            ]
            for log_in_once in (as_node, by_grpc, by_postgres):
                began = time.monotonic()
                log_in_once()
                assert sessions[0].execute("SELECT 1").fetchone() == (1,)
                print(f"{log_in_once.__name__}: {time.monotonic() - began:.1f} s")
        outcomes = [one.result() for one in stores]
        assert outcomes[0] == "refused"
        assert sessions[0].execute("SELECT count(*) FROM files").fetchone() == (outcomes.count("stored"),)
        assert "stored" in outcomes
        assert flood.poll() is None
        print(
            f"{outcomes}; {metric('logins_evicted_total')} evicted; from {before // MB} to {peak_of(server) // MB} MB"
        )
        assert peak_of(server) < 512 * MB
        flood.kill()
        until(lambda: metric("logins_pending") == 1)
        for session in sessions:
            session.close()
    finally:
        if flood is not None:
            flood.kill()
            flood.wait()
        server.kill()
    assert "Traceback" not in server.log.read_text()


def _answers(client) -> bool:
    try:
        return bool(client.status()["nodes"])
    except NetworkError as error:
        if error.sqlstate != "08001":
            raise
        return False  # grpcio waits twenty seconds for a connection, which a busy machine may exceed


async def _greets(address: str, authority: Authority) -> bool:
    try:
        dialled = await dial(address, 0, Hello("", 0), authority.contexts("other")[1], "")
    except NetworkError:
        return False
    dialled.handshake.transport.abort()
    return dialled.proven
