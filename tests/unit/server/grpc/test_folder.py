"""gRPC does not depend on the state of the temporary directory."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import tempfile
from pathlib import Path

import pytest

from shardforge.server.grpc import folder as folders
from shardforge.server.grpc.folder import PREFIX, SOCKET, connect, make_folder
from tests.asynchronous import given_by
from tests.grpc_node import check, gateway_of
from tests.grpc_sql import Rpc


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
async def test_grpcio_leaves_its_socket_to_a_thread_when_it_stops(node, client, *, monkeypatch):
    await client.execute("SELECT 1")
    found = []

    def remove(folder):
        found.append((folder / SOCKET).exists())
        folders.remove_folder(folder)

    monkeypatch.setattr("shardforge.server.grpc.gateway.remove_folder", remove)
    await gateway_of(node).stop(0)
    assert found == [True]
