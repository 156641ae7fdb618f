"""Copies of a real node's data directory, started at another address (docs/internals/identity.md).

Both faults end with one process for the node, in its usual place, so that any other fault may follow.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator

from shardforge.cli.cluster import fetch_status
from shardforge.cli.output import EXIT_SUPERSEDED
from shardforge.errors import DatabaseError
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import SECONDS_MAX, command
from tests.e2e.machines import processes
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until


@contextlib.contextmanager
def standing_still(node: ServerProcess) -> Iterator[None]:
    """Stop all processes of a node for a while."""
    assert node.process is not None, "started"
    ids = [node.process.pid, *processes(node).values()]
    for one in ids:
        os.kill(one, signal.SIGSTOP)
    try:
        yield
    finally:
        for one in ids:
            os.kill(one, signal.SIGCONT)


def copy_of(node: ServerProcess) -> ServerProcess:
    """A node with a snapshot of this one's disk, at another port of its host. It is not started yet."""
    folder = node.folder.with_name(f"{node.folder.name}-copy")
    shutil.rmtree(folder, ignore_errors=True)
    copy = ServerProcess(folder, arguments=node.arguments)
    copy.settings = {**node.settings, "SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS": f"{node.host}:{copy.port}"}
    copy.host, copy.bind_host, copy.prefix, copy.forks = node.host, node.bind_host, node.prefix, node.forks
    with contextlib.nullcontext() if node.process is None else standing_still(node):
        shutil.copytree(node.data, copy.data)
    return copy


def refusal_of(node: ServerProcess) -> str:
    """What a node says that does not start because it is superseded."""
    words = ["start", "--data-dir", str(node.data), "--bind", f"{node.bind_host}:{node.port}", *node.arguments]
    if node.prefix:
        line, env = [*node.prefix, sys.executable, "-m", "shardforge", *words], os.environ | node.settings
        ended = subprocess.run(line, env=env, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    else:
        ended = command(*words, settings=node.settings)
    assert ended.returncode == EXIT_SUPERSEDED, (ended.returncode, ended.stderr)
    return ended.stderr


def serves_at_its_address(node: ServerProcess) -> bool:
    """Whether the cluster has this process's address for a member that answers."""
    with contextlib.suppress(DatabaseError):
        status = fetch_status(f"{node.host}:{node.port}")
        return not status["read_only"] and any(n["address"] == node.advertised and n["alive"] for n in status["nodes"])
    return False


def clone_beside(cluster: ClusterProcesses, number: int) -> None:
    """Start a copy while the original runs. The copy must stop, and no client of the original may notice."""
    copy = copy_of(cluster.nodes[number])
    assert "another process answers as node" in refusal_of(copy)
    shutil.rmtree(copy.folder)


def clone_in_its_pause(cluster: ClusterProcesses, number: int) -> None:
    """Start a stale copy while the original stands still. It must take over, and the original stop when it wakes.

    The copy's directory then goes to the original's place, which is one more move.
    """
    node = cluster.nodes[number]
    copy = copy_of(node)
    with node.connect() as client:  # the original acknowledges what the copy lacks
        client.execute("CREATE TABLE after_the_copy (); DROP TABLE after_the_copy")
    try:
        with standing_still(node):
            copy.start()
            until(lambda: serves_at_its_address(copy))
        assert node.ended() == EXIT_SUPERSEDED
        assert "has taken over" in refusal_of(node)
    finally:
        copy.kill()
    shutil.rmtree(node.data)
    copy.data.rename(node.data)
    node.start()
    until(lambda: serves_at_its_address(node))
