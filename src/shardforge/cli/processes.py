"""Runs a cluster of real node processes on this machine, for the demo, the tests and the benchmarks."""

from __future__ import annotations

import itertools
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import msgspec

from shardforge.cli.cluster import fetch_status
from shardforge.cli.remote import ASK_SECONDS, Remote
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.storage.private_files import create_folder, open_private

READY_SECONDS_MAX = 180.0
END_SECONDS_MAX = 20.0
POLL_SECONDS = 0.1

Status = dict[str, Any]


class NodeProcess:
    """A `shardforge start` process, which can be stopped and restarted on the same data directory."""

    def __init__(self, data: Path, log: Path, port: int = 0) -> None:
        """The node's stderr is appended to `log`. If `port` is 0, the first start picks one."""
        self.data, self.log, self.port = data, log, port
        self.host = self.bind_host = "127.0.0.1"
        self.settings: dict[str, str] = {}
        """Additional environment variables."""
        self.arguments: tuple[str, ...] = ()
        self.prefix: tuple[str, ...] = ()
        """A wrapper command that is prepended to the node's command lines."""
        self.python, self.module = sys.executable, "shardforge"
        self.is_detached = False
        """Whether it runs in its own session, so that the terminal's Ctrl-C does not reach it."""
        self.process: subprocess.Popen[bytes] | None = None
        self.greeting = ""

    @property
    def address(self) -> str:
        """The address for clients."""
        return f"{self.host}:{self.port}"

    @property
    def advertised(self) -> str:
        """The address for other nodes."""
        return self.settings.get("SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS", self.address)

    @property
    def dsn(self) -> str:
        return f"host={self.host} port={self.port} user=shardforge dbname=shardforge"

    def command_line(self, *words: object) -> list[str]:
        """Return the command line for a CLI command that connects to this node over loopback."""
        return [*self.prefix, sys.executable, "-m", "shardforge", *map(str, words), "--host", f"127.0.0.1:{self.port}"]

    def ask(self, method: str, argument: object, seconds: float = ASK_SECONDS) -> bytes:
        """Send a request to the node as the CLI does. Raises DatabaseError."""
        return Remote(self.address).ask(method, msgspec.msgpack.encode(argument), seconds)

    def start(self) -> float:
        """Start the node, and return the seconds that it took to become ready. Raises NetworkError."""
        create_folder(self.log.parent, exist_ok=True)
        words = ["start", "--data-dir", str(self.data), "--bind", f"{self.bind_host}:{self.port}", *self.arguments]
        started_at, stdout_data = time.monotonic(), b""
        self.process = self._launch(words)
        output = self.process.stdout
        assert output is not None, "a pipe"
        while b"is ready" not in stdout_data:
            chunk = os.read(output.fileno(), 4096) if select.select([output], [], [], READY_SECONDS_MAX)[0] else b""
            if not chunk:
                self.kill()
                raise NetworkError(f"a node did not start: {self.log.read_text()[-4000:]}", "08006")
            stdout_data += chunk
        self.greeting = stdout_data.decode()
        self.port = self.port or int(self.greeting.split(" -p ")[1].split()[0])
        return time.monotonic() - started_at

    def _launch(self, words: list[str]) -> subprocess.Popen[bytes]:
        line, env = [*self.prefix, self.python, "-m", self.module, *words], os.environ | self.settings
        with open(self.log, "ab", opener=open_private) as log:
            return subprocess.Popen(
                line, stdout=subprocess.PIPE, stderr=log, env=env, start_new_session=self.is_detached
            )

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None, "started"
        self.process.send_signal(number)

    def ended(self, seconds: float | None = END_SECONDS_MAX) -> int:
        """Wait for the process to exit, and return its exit code. Raises TimeoutExpired."""
        assert self.process is not None, "started"
        code = self.process.wait(seconds)
        if self.process.stdout is not None:
            self.process.stdout.close()
        self.process = None
        return code

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Signal the process to stop, and return its exit code."""
        self.send(number)
        return self.ended()

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.ended(None)


class ProcessCluster[Node: NodeProcess]:
    """A set of node processes, numbered from 1. Leaving a `with` block kills those that are still running."""

    def __init__(self, make: Callable[[int], Node]) -> None:
        """`make` creates the node with a given number, without starting it."""
        self.nodes: dict[int, Node] = {}
        self.patience_seconds = 60.0
        self.started: list[Node] = []
        """Every node that was started, including former members."""
        self._make = make
        self._numbers = itertools.count(1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def add(self, *arguments: str) -> Node:
        """Start another node and join it to the cluster."""
        number = next(self._numbers)
        node = self._make(number)
        self.started.append(node)
        joins = [word for first in list(self.nodes.values())[:1] for word in ("--join", first.advertised)]
        node.arguments = (*joins, *node.arguments, *arguments)
        node.start()
        self.nodes[number] = node
        return node

    def grow(self, count: int) -> None:
        """Add nodes until there are `count`, and wait until every shard has its replicas."""
        while len(self.nodes) < count:
            self.add()
        self.settle()

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.process is not None]

    def status(self) -> Status:
        """Return the status from the first node that responds. Raises DatabaseError."""
        failure: DatabaseError = NetworkError("no node is running", "08006")
        for node in self.running:
            try:
                return fetch_status(node.address)
            except DatabaseError as error:
                failure = error
        raise failure

    def until(self, wanted: Callable[[Status], object]) -> Status:
        """Poll the status until `wanted` accepts it, and return that status. Raises DatabaseError."""
        deadline = time.monotonic() + self.patience_seconds
        while not wanted(status := self.status()):
            if time.monotonic() > deadline:
                timeout_error = ConsensusError("the cluster did not reach the expected state in time")
                timeout_error.add_note(str(status))
                raise timeout_error
            time.sleep(POLL_SECONDS)
        return status

    def settle(self) -> Status:
        """Wait until every shard has a leader and as many replicas as the nodes allow, and return the status."""

        def is_settled(status: Status) -> object:
            nodes = len(status["nodes"])
            everywhere = all(len(shard["voters"] + shard["learners"]) == nodes for shard in status["shards"])
            is_replicated = everywhere if nodes < status["copies_wanted"] else not status["under_replicated_shards"]
            return is_replicated and not status["unavailable_shards"] and status["serving_node"]

        return self.until(is_settled)

    def stop(self) -> None:
        """Stop the nodes in reverse order, so that the first one stops last."""
        for node in reversed(self.running):
            with suppress(subprocess.TimeoutExpired):
                node.stop()
            node.kill()

    def kill(self) -> None:
        for node in (*self.nodes.values(), *self.started):
            node.kill()


def data_shards(status: Status) -> list[dict[str, Any]]:
    """All shards but the meta shard."""
    return [shard for shard in status["shards"] if shard["id"]]
