"""`shardforge cert`, SIGHUP, and the options by which every command reaches a closed cluster."""

from __future__ import annotations

import shutil
import signal
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from shardforge.cli.signing import signed
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command, fetch
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

PASSWORD = {"PGPASSWORD": "first"}


@pytest.fixture(scope="module")
def certs(module_path: Path) -> Path:
    folder = module_path / "certs"
    for words in (["ca"], ["node", "127.0.0.1"], ["client", "ann"]):
        command("cert", *words, "--dir", folder).check_returncode()
    return folder


def own_folder(certs: Path, folder: Path, *, days: int = 5, host: str = "127.0.0.1") -> Path:
    shutil.copytree(certs / "127.0.0.1", folder, dirs_exist_ok=True)
    made = signed((certs / "ca.crt").read_bytes(), (certs / "ca.key").read_bytes(), "node", [host], days)
    for name, content in zip(("node.crt", "node.key"), made, strict=True):
        (folder / name).write_bytes(content)
    return folder


def test_a_closed_node_is_operated_renewed_and_reconfigured(fresh: ServerProcess, certs: Path, tmp_path: Path) -> None:
    own, file, http = own_folder(certs, tmp_path / "own"), tmp_path / "node.toml", free_port()
    lines = f'[cluster]\nbind_address = "{fresh.advertised}"\n[security]\ncerts = "{own}"\npassword = "first"\n'
    file.write_text(lines)
    fresh.arguments = ("--config", str(file), "--metrics-port", str(http))
    fresh.start()
    assert "security.tls_certificate expires on" in (fresh.folder / "stderr").read_text()
    assert command("cert", "ca", "--dir", certs).returncode == 2
    assert "first" not in command("config", "show", "--config", file).stdout.replace("first password", "").split('"')
    remote = ("--host", fresh.advertised, "--tls-ca", certs / "ca.crt")
    assert command("sql", "-c", "SELECT 1", *remote).returncode == 2, "loopback needs the password too"
    assert command("cluster", "verify", *remote).returncode == 2
    for words in (["sql", "-c", "CREATE USER ann"], ["cluster", "verify"], ["backup", "create", tmp_path / "backup"]):
        command(*words, *remote, settings=PASSWORD).check_returncode()
    command("cluster", "verify", "--constraints", *remote, settings=PASSWORD).check_returncode()
    command("cluster", "verify", "--constraints", "--config", file).check_returncode()
    command("cluster", "status", "--check", "--config", file).check_returncode()

    def expiry() -> float:
        metric = 'shardforge_certificate_expiry_seconds{key="tls_certificate"} '
        return float(fetch(http, "/metrics")[1].partition(metric)[2].split()[0])

    before = expiry()
    with psycopg.connect(fresh.dsn, password="first", autocommit=True) as session:
        own_folder(certs, own, days=0)
        assert "has expired" in command("config", "check", file).stderr
        assert session.execute("SELECT pg_reload_conf()").fetchone() == (False,)
        assert expiry() == before
        own_folder(certs, own, days=90)
        file.write_text(lines + 'rules = ["hostssl all ann all cert", "hostssl all all all scram-sha-256"]\n')
        fresh.send(signal.SIGHUP)
        until(lambda: expiry() > before)
        assert session.execute("SELECT count(*) FROM pg_hba_file_rules").fetchone() == (2,)
    assert ssl.get_server_certificate(("127.0.0.1", http)) == (own / "node.crt").read_text()
    as_ann = ("sql", "-c", "SELECT 1", "--host", fresh.advertised, "--user", "ann")
    command(*as_ann, "--certs", certs / "ann").check_returncode()
    assert "valid client certificate" in command(*as_ann, "--tls-ca", certs / "ca.crt").stderr


def test_a_bad_certificate_is_named_on_both_sides(fresh: ServerProcess, certs: Path, tmp_path: Path) -> None:
    fresh.arguments = ("--certs", str(certs / "127.0.0.1"))
    fresh.start()
    of_client = own_folder(certs, tmp_path / "client")
    for kind in ("crt", "key"):
        shutil.copy(certs / "ann" / f"client.ann.{kind}", of_client / f"node.{kind}")
    for folder, here, there in (
        (own_folder(certs, tmp_path / "old", days=0), "has expired", "certificate has expired"),
        (own_folder(certs, tmp_path / "other", host="10.9.9.9"), "IP address mismatch", "IP address mismatch"),
        (of_client, "not valid between nodes", "unable to get local issuer"),
    ):
        own = ("--data-dir", tmp_path / "joining", "--bind", "127.0.0.1:0", "--certs", folder)
        refused = command("start", *own, "--join", fresh.advertised)
        assert (refused.returncode, here in refused.stderr) == (2, True), refused.stderr
        assert there in (fresh.folder / "stderr").read_text()


@pytest.mark.slow
def test_tls_is_switched_on_node_by_node_and_no_client_notices(certs: Path, tmp_path: Path) -> None:
    cluster, over, written = ClusterProcesses(tmp_path, settings=STEADY), threading.Event(), [0, 0, 0]

    def write(at: int, session: psycopg.Connection) -> None:
        while not over.wait(0.005):
            with session.transaction():
                session.execute("UPDATE counter SET n = n + 1 WHERE id = 1")
                session.execute("UPDATE counter SET n = n + 1 WHERE id = 2")
            written[at] += 1

    def reconfigure(number: int, lines: str) -> None:
        (tmp_path / f"{number}.toml").write_text(f"[security]\n{lines}")
        log = cluster.nodes[number].data / "logs" / "system.log"
        reloads = log.read_text().count("were read again")
        cluster.nodes[number].send(signal.SIGHUP)
        until(lambda: log.read_text().count("were read again") > reloads)
        before = list(written)
        until(lambda: any(w.done() for w in writers) or all(n > m + 5 for n, m in zip(written, before, strict=True)))

    try:
        for number in (1, 2, 3):
            (tmp_path / f"{number}.toml").touch()
            cluster.add("--config", str(tmp_path / f"{number}.toml"))
        cluster.settle()
        sessions = [psycopg.connect(node.dsn, autocommit=True) for node in cluster.nodes.values()]
        sessions[0].execute(
            "CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0), (2, 0)"
        )
        with ThreadPoolExecutor(3) as threads:
            writers = [threads.submit(write, at, session) for at, session in enumerate(sessions)]
            try:
                for mixed in ("true", "false"):
                    for number in cluster.nodes:
                        reconfigure(number, f'certs = "{certs / "127.0.0.1"}"\nmixed_tls = {mixed}\n')
            finally:
                over.set()
        for writer in writers:
            writer.result()
        for node in cluster.nodes.values():
            with pytest.raises(psycopg.OperationalError, match="TLS"):
                psycopg.connect(node.dsn, sslmode="disable")
            assert "demands TLS" in command("cluster", "status", "--host", node.advertised).stderr
            with psycopg.connect(node.dsn, sslmode="verify-full", sslrootcert=certs / "ca.crt") as session:
                assert session.execute("SELECT n FROM counter").fetchall() == [(sum(written),)] * 2
        for session in sessions:
            session.close()
    finally:
        cluster.kill()
