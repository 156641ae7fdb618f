"""No password goes to a PostgreSQL server that asks for it, and nothing goes to a proxy of the environment."""

import asyncio
import re
import socket
import struct
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

import shardforge
from shardforge.adapters.tracing import _exporter
from shardforge.adapters.upstreams import LibpqUpstreams
from shardforge.backup.destination import StoredDestination
from shardforge.cli.main import app
from shardforge.client import connect_async
from shardforge.config import libpq
from shardforge.config.private_secrets import new_secret
from shardforge.errors import DatabaseError
from shardforge.migration import obstacles, schema, servers
from shardforge.migration.selection import Selection
from tests.inprocess import running_node

PASSWORD = "correct-horse-battery"
CLEARTEXT, MD5 = struct.pack("!I", 3), struct.pack("!I", 5) + b"salt"


@contextmanager
def asking(request):
    """The port of a server that makes this request for authentication of one client, and that client's answer."""
    answers = []

    def serve():
        with listener.accept()[0] as client:
            while len(client.recv(1000)) == 8:
                client.sendall(b"N")
            client.sendall(b"R" + struct.pack("!I", 4 + len(request)) + request)
            answers.append(client.recv(1000))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        thread = threading.Thread(target=serve)
        thread.start()
        yield listener.getsockname()[1], answers
        thread.join()


@pytest.mark.parametrize("request_", [CLEARTEXT, MD5])
@pytest.mark.parametrize("way", ["sql", "import", "salvage", "query"])
def test_a_false_node_cannot_ask_for_the_password(way, request_, tmp_path, monkeypatch):
    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    (tmp_path / "t.csv").write_text("a\n1\n")
    words = {"sql": ["-c", "SELECT 1"], "import": [str(tmp_path / "t.csv")], "salvage": [str(tmp_path / "out")]}
    with asking(request_) as (port, answers):
        if way in words:
            told = CliRunner().invoke(app, [way, *words[way], "--host", f"127.0.0.1:{port}"]).output
        else:
            with (
                shardforge.connect(f"127.0.0.1:{port}", password=PASSWORD) as client,
                pytest.raises(DatabaseError) as raised,
            ):
                client.query("SELECT 1").arrow()
            told = raised.value.message
    assert answers == [b""]
    assert "requirement" in told


@pytest.mark.parametrize(
    ("request_", "more", "is_answered"),
    [(CLEARTEXT, "", False), (MD5, "", True), (CLEARTEXT, "require_auth=password", True)],
)
def test_the_source_of_a_move_may_use_md5_or_what_the_user_requires(request_, more, is_answered):
    with asking(request_) as (port, answers), pytest.raises(DatabaseError):
        servers.Server(servers.SOURCE, f"host=127.0.0.1 port={port} user=u password={PASSWORD} {more}")
    assert answers[0].startswith(b"p") == is_answered


@pytest.mark.parametrize(
    ("request_", "more", "is_answered"),
    [(CLEARTEXT, "", False), (MD5, "", True), (CLEARTEXT, "require_auth=password", True)],
)
async def test_a_false_publisher_cannot_ask_for_a_subscriptions_password(request_, more, is_answered):
    with asking(request_) as (port, answers), pytest.raises(DatabaseError):
        await LibpqUpstreams().connect(f"host=127.0.0.1 port={port} user=u password={PASSWORD} {more}", "test")
    assert answers[0].startswith(b"p") == is_answered


@pytest.mark.parametrize(
    ("request_", "line", "is_answered"),
    [
        (MD5, "require_auth=scram-sha-256", False),
        (CLEARTEXT, "require_auth=password", True),
        (CLEARTEXT, "sslmode=disable", False),
    ],
)
async def test_a_service_file_ranks_above_the_environment(request_, line, is_answered, tmp_path, monkeypatch):
    (tmp_path / "services").write_text(f"[source]\n{line}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGSSLMODE", "require" if "sslmode" in line else "prefer")
    with asking(request_) as (port, answers), pytest.raises(DatabaseError):
        await LibpqUpstreams().connect(f"service=source host=127.0.0.1 port={port} user=u password={PASSWORD}", "test")
    assert answers[0].startswith(b"p") == is_answered


@pytest.mark.parametrize(
    ("dsn", "is_sent"),
    [
        ("host=127.0.0.1,::1", True),
        ("host=db.example hostaddr=127.0.0.1", True),
        ("host=db.example", False),
        ("host=127.0.0.1,db.example", False),
        ("host=localhost hostaddr=192.0.2.1", False),
        ("service=other", False),
    ],
)
def test_a_private_nodes_secret_goes_in_clear_only_to_loopback(dsn, is_sent, monkeypatch):
    monkeypatch.setattr("psycopg.connect", lambda _, **options: options)
    monkeypatch.setenv("PGPASSWORD", new_secret())
    assert ("require_auth" not in libpq.connect(dsn)) == is_sent


@pytest.mark.parametrize(("more", "required"), [("", "!password"), ("require_auth=none", "")])
def test_a_false_source_cannot_ask_pg_dump_for_the_password(more, required, tmp_path):
    program = tmp_path / "pg_dump"
    program.write_text('#!/bin/sh\necho 99; echo "<$PGREQUIREAUTH>" >&2; exit 1\n')
    program.chmod(0o700)
    source = SimpleNamespace(version=15, dsn_with_password=f"host=127.0.0.1 password={PASSWORD} {more}")
    with pytest.raises(DatabaseError, match=f"<{required}>"):
        schema._objects(source, program, Selection())


def test_a_move_sends_no_subscriptions_password_in_clear(monkeypatch):
    with shardforge.connect() as node, closing(servers.Server("the cluster", node.dsn)) as cluster:
        assert cluster.connection_literal("password=p") == "'password=p'"
        monkeypatch.setattr(servers, "is_loopback", lambda _: False)
        assert cluster.connection_literal("passfile=p") == "'passfile=p'"
        for dsn in ("host=127.0.0.1 port=0 password=p", "postgresql://u:p@127.0.0.1:0"):
            assert "would reach the cluster unencrypted" in obstacles.subscription_refusal(cluster, dsn)


# ---- proxies -----------------------------------------------------------------------------------------


@pytest.fixture
def web(monkeypatch):
    """The port of an HTTP server that is also the environment's proxy, and the targets of its requests.

    A proxy is asked for a host or a whole URL, and a server for a path.
    """
    targets = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            targets.append(self.path)
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(200 if self.path in ("/readyz", "/v1/traces") else 404)
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_POST = do_CONNECT = do_GET  # noqa: N815

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        for name in ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy", "no_proxy", "no_grpc_proxy"):
            for spelling in (name, name.upper()):
                monkeypatch.setenv(spelling, "" if "no_" in name else f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port, targets
        server.shutdown()


async def test_grpc_ignores_the_environments_proxy(web):
    def plain():
        with shardforge.connect(node.advertised) as client:
            client.status()

    async with running_node() as node, connect_async(node.advertised) as client:
        await client.status()
        await asyncio.to_thread(plain)
    assert web[1] == []


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_an_object_store_is_reached_only_through_its_own_proxy(web, monkeypatch, host):
    port, targets = web
    settings = {"ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test", "REGION": "us-east-1", "ALLOW_HTTP": "true"}
    for name, value in {**settings, "ENDPOINT_URL": f"http://{host}:{port}"}.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    await StoredDestination("s3://bucket").get("a")
    monkeypatch.setenv("AWS_PROXY_URL", f"http://127.0.0.1:{port}")
    await StoredDestination("s3://bucket").get("a")
    assert targets == ["/bucket/a", f"http://{host}:{port}/bucket/a"]


def test_spans_and_the_images_health_check_ignore_the_environments_proxy(web):
    port, targets = web
    exporter = _exporter(f"127.0.0.1:{port}")
    exporter.export([])
    exporter.shutdown()
    dockerfile = (Path(__file__).parents[3] / "deploy" / "Dockerfile").read_text()
    check = re.search(r'"python3", "-c", "(.*/readyz.*)"', dockerfile)[1]
    subprocess.run([sys.executable, "-c", check.replace("8432", str(port))], check=True, timeout=60)
    assert targets == ["/v1/traces", "/readyz"]


def test_a_service_file_does_not_hide_the_host_that_psycopg_resolves(tmp_path, monkeypatch):
    (tmp_path / "services").write_text("[local]\nhost=127.0.0.1\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGHOST", "elsewhere.invalid")
    assert libpq.restriction("service=local", is_foreign=False, password=new_secret())
    assert not libpq.restriction("service=local host=127.0.0.1", is_foreign=False, password=new_secret())


def test_a_service_file_need_not_be_utf_8(tmp_path, monkeypatch):
    (tmp_path / "services").write_bytes(b"[old]\npassword=caf\xe9\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    assert libpq.restriction("service=old", is_foreign=True) == {"require_auth": "!password"}
