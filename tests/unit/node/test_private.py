"""Embedded nodes and test clusters admit only their program, whose documented ways to connect need no change."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace

import aiohttp
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

import shardforge
from shardforge.client.addresses import target_of
from shardforge.config.private_secrets import SECRET_MARK, new_secret
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.server.failed_logins import FailedLogins
from shardforge.testing import cluster
from tests.doors import LOGINS, ask_as_stranger, client_of, is_admitted, open_doors
from tests.inprocess import MEMORY
from tests.unit.server.test_web import WATCHED, Tab

pytestmark = pytest.mark.usefixtures("unthrottled")


def user_of(dsn="", **options):
    with psycopg.connect(dsn, **options) as connection:
        return connection.execute("SELECT current_user").fetchone()[0]


def execute(dsn, statement):
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(statement)


async def assert_closed(node):
    for password in (None, "a guess"):
        assert await open_doors(node, password=password) == set()
        async with client_of(node, password=password) as client:
            assert [await is_admitted(client.status()), await is_admitted(client.metrics())] == [False, False]
    for method in ("who", "status", "join"):
        with pytest.raises(DatabaseError, match="admits only the program"):
            await ask_as_stranger(node, method)


@pytest.fixture(scope="module")
def nodes():
    """Its configuration would open a server to everybody."""
    security = replace(WATCHED.security, authentication="trust", require_cluster_key=False)
    with cluster(2, replace(WATCHED, security=security)) as made:
        yield made


async def test_an_embedded_node_refuses_strangers_whatever_its_directory_trusts_and_has_a_new_secret(tmp_path):
    with shardforge.connect(tmp_path) as first:
        await assert_closed(first._node.result())
        first.execute("ALTER SYSTEM SET security.authentication = trust")
        first.execute("ALTER ROLE shardforge PASSWORD 'own'")
        old = conninfo_to_dict(first.dsn)["password"]
    with shardforge.connect(tmp_path) as second:
        node = second._node.result()
        await assert_closed(node)
        assert await open_doors(node, password=old) == set()
        assert user_of(second.dsn) == "shardforge"
        assert second.query("SELECT 1 AS one").arrow().to_pylist() == [{"one": 1}]
        assert len(second.status()["nodes"]) == 1
    assert not [file for file in tmp_path.rglob("*") if file.is_file() and old.encode() in file.read_bytes()]


async def test_no_node_joins_an_embedded_one():
    with shardforge.connect() as database:
        newcomer = Node(MEMORY, seeds=[database._node.result().advertised])
        with pytest.raises(DatabaseError, match="admits only the program"):
            await asyncio.wait_for(newcomer.start(), 20)


async def test_each_node_of_a_test_cluster_admits_only_the_secret(nodes):
    for node in nodes._running.values():
        await assert_closed(node)
        assert await open_doors(node, password=nodes.password) == LOGINS
        async with aiohttp.ClientSession(f"http://127.0.0.1:{node.http_port}") as http:
            await (tab := Tab(http)).log_in("shardforge", nodes.password)
            assert (await tab.ask("/api/sessions"))[0] == 200
    for user in (f"shardforge{SECRET_MARK}", f"shardforge{SECRET_MARK}{nodes.password[:-1]}"):
        with pytest.raises(psycopg.OperationalError, match="no password supplied"):
            user_of(nodes.node_dsn(1), user=user, password="")


async def test_the_secret_suits_every_role_and_a_roles_own_password_works_too(nodes):
    execute(nodes.dsn, "CREATE USER plain; CREATE USER app PASSWORD 'own'; CREATE ROLE staff")
    node = nodes._running[2]
    assert [user_of(form, user="plain") for form in (nodes.dsn, nodes.url())] == ["plain"] * 2
    assert await open_doors(node, "app", "own") == await open_doors(node, "app", nodes.password) == LOGINS
    assert await open_doors(node, "app", "wrong") == await open_doors(node, "plain", "own") == set()
    assert await open_doors(node, "staff", nodes.password) == await open_doors(node, "nobody", nodes.password) == set()


def test_the_host_port_and_user_of_a_url_are_enough_as_for_django(nodes):
    url = conninfo_to_dict(nodes.url())
    assert user_of(host=url["host"], port=url["port"], user=url["user"], dbname="postgres") == "shardforge"


async def test_the_user_of_a_url_names_its_role_and_database_and_no_secret_is_logged(nodes, caplog):
    name, node = conninfo_to_dict(nodes.url())["user"], nodes._running[1]
    assert user_of(host="127.0.0.1", port=node.address[1], user=name) == "shardforge"
    with shardforge.connect(nodes.node_address(1), user=name) as client:
        assert client.query("SELECT user").arrow().to_pylist() == [{"user": "shardforge"}]
        assert client.execute("SELECT user").rows == [("shardforge",)]
    assert await open_doors(node, name, nodes.password) == await open_doors(node, name) == LOGINS
    assert await open_doors(node, name.replace(nodes.password, new_secret()), "wrong") == set()
    assert 'failed for user "shardforge"' in caplog.text
    assert "private_node_" not in caplog.text


def test_a_node_that_is_down_keeps_its_port_because_clients_send_the_secret_there():
    with cluster(1) as made:
        address = made._running[1].address
        for end in (made.kill, made.stop):
            end(1)
            with pytest.raises(OSError, match="in use"):
                socket.create_server(address).close()
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(address).close()
            made.start(1)
            assert user_of(made.dsn) == "shardforge"
        with pytest.raises(DatabaseError, match="already running"):
            made.start(1)


def test_a_rule_that_rejects_holds_against_the_secret():
    with cluster(1) as made:
        execute(made.dsn, "ALTER SYSTEM SET security.rules = 'host postgres all all reject; host all all all trust'")
        for form in (made.dsn, made.url()):
            with pytest.raises(psycopg.OperationalError, match="rejects connection"):
                user_of(form, dbname="postgres")


def test_the_client_sends_the_secret_only_to_the_nodes_of_a_running_cluster():
    def password_for(address):
        return target_of(address, "", None, "", tls=False).password

    with cluster(1) as made:
        address = made.node_address(1)
        assert (password_for(address), password_for(f"{address},127.0.0.1:1")) == (made.password, None)
    assert password_for(address) is None


def test_the_secret_costs_no_hashing_and_no_wait_behind_guesses(monkeypatch):
    with cluster(1) as made:
        monkeypatch.setattr("hashlib.pbkdf2_hmac", None)
        monkeypatch.setattr(FailedLogins, "pause", None)
        assert user_of(made.dsn) == "shardforge"
