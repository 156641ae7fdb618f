"""gRPC does not depend on the state of the temporary directory."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import sys
import tempfile
import threading
from pathlib import Path
from unittest import mock

import pytest

from shardforge.scheduler.waiting import cancel_all
from shardforge.server.grpc import folder as folders
from shardforge.server.grpc import gateway
from shardforge.server.grpc.folder import PREFIX, SOCKET, connect, make_folder
from tests.asynchronous import given_by
from tests.grpc_node import check, gateway_of
from tests.grpc_sql import Rpc
from tests.peers import until


@pytest.fixture
def short(monkeypatch):
    """The only shared place. Its path is short, whatever TMPDIR is."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        monkeypatch.setattr(folders, "SHARED_PARENTS", (name,))
        monkeypatch.delenv("TMPDIR", raising=False)
        yield Path(name)


@pytest.mark.parametrize("removed", ["folder", "socket"])
@given_by(check)
async def test_a_removed_socket_is_made_again(node, client, *, removed):
    await client.execute("SELECT 1")
    (folder,) = gateway_of(node)._servers
    if removed == "folder":
        shutil.rmtree(folder)
    else:
        (folder / SOCKET).unlink()
    async with Rpc(f"127.0.0.1:{node.address[1]}") as newcomer:
        for one in (newcomer, client):
            assert (await one.execute("SELECT 1")).rows == [(1,)]


@pytest.mark.parametrize("name", ["x" * 100, "missing", "read-only"])
def test_an_unusable_temporary_directory_is_passed_over(short, monkeypatch, name):
    unusable = short / name
    if name != "missing":
        unusable.mkdir(0o500 if name == "read-only" else 0o700)
    if name == "read-only" and os.geteuid() == 0:
        pytest.skip("root writes everywhere")
    monkeypatch.setenv("TMPDIR", str(unusable))
    assert make_folder().parent == short
    assert not list(unusable.glob("*"))
    monkeypatch.setattr(folders, "SHARED_PARENTS", ())
    with pytest.raises(OSError, match="set TMPDIR"):
        make_folder()


def test_what_a_killed_node_left_is_removed(short):
    left, alive = short / f"{PREFIX}left", short / f"{PREFIX}alive"
    for folder in (left, alive):
        folder.mkdir()
    with socket.socket(socket.AF_UNIX) as dead, socket.socket(socket.AF_UNIX) as living:
        dead.bind(str(left / SOCKET))
        living.bind(str(alive / SOCKET))
        living.listen()
        dead.close()
        made = make_folder()
        assert sorted(short.iterdir()) == sorted([alive, made])


def test_a_folder_of_another_user_gets_no_connection(short, monkeypatch):
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(short / SOCKET))
        listening.listen()
        connect(short).close()
        monkeypatch.setattr(os, "geteuid", lambda: short.stat().st_uid + 1)
        with pytest.raises(PermissionError):
            connect(short)


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere grpcio knows the path")
@given_by(check)
async def test_grpcio_leaves_its_socket_to_a_thread_when_it_stops(node, client, *, short, monkeypatch):
    """The folder is in a private place, because in a shared one other nodes remove it once the server has stopped."""
    await client.execute("SELECT 1")
    found = []

    def remove(folder):
        found.append((folder.parent, (folder / SOCKET).exists()))
        folders.remove_folder(folder)

    monkeypatch.setattr("shardforge.server.grpc.gateway.remove_folder", remove)
    await gateway_of(node).stop(0)
    assert found == [(short, True)]


@given_by(check)
async def test_the_socket_of_a_cancelled_connection_is_closed(node, client):
    await client.execute("SELECT 1")
    opened, may_finish = [], threading.Event()

    def slowly(folder):
        opened.append(connect(folder))
        may_finish.wait(60)
        return opened[0]

    with mock.patch.object(gateway, "connect", slowly):
        connecting = asyncio.create_task(gateway_of(node)._connected())
        await until(lambda: opened)
        await cancel_all([connecting])
    may_finish.set()
    await until(lambda: opened[0].fileno() == -1)
