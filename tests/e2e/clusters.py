"""Several real ShardForge processes that form one cluster, on loopback."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg

from shardforge.cli.processes import ProcessCluster
from tests.e2e.commands import command_at
from tests.e2e.partitions import Network
from tests.e2e.servers import ServerProcess

VERIFY_SECONDS = 30.0
INCOMPLETE = 3
"""The exit code of `cluster verify` when some replica could not be asked."""
STEADY = {"SHARDFORGE_RAFT_ELECTION_TIMEOUT_MS": "3000"}
"""For tests that need the controller to stay: an election takes a stall of three seconds, not of half a second."""


class ClusterProcesses(ProcessCluster[ServerProcess]):
    """Nodes whose folders lie in one folder."""

    def __init__(self, folder: Path, *, settings: dict[str, str] | None = None, network: Network | None = None) -> None:
        """`network`: where nodes are put, so that they can be cut off."""
        super().__init__(self._new_node)
        self.folder = folder
        self.settings = {"SHARDFORGE_REPLICATION_FACTOR": "3", **(settings or {})}
        self.left: list[ServerProcess] = []
        self.prepare: Callable[[], None] | None = None
        """See `ServerProcess`."""
        self.before_start: list[Callable[[int, ServerProcess], None]] = [network.place] if network else []
        """These get each new node, with its number."""

    def _new_node(self, number: int) -> ServerProcess:
        node = ServerProcess(self.folder / f"n{number}", settings=self.settings)
        node.prepare = self.prepare
        for adjust in self.before_start:
            adjust(number, node)
        return node

    @property
    def dsn(self) -> str:
        """A connection string with every node."""
        nodes = list(self.nodes.values())  # clients' threads ask while nodes come and go
        hosts, ports = ",".join(node.host for node in nodes), ",".join(str(node.port) for node in nodes)
        return (
            f"host={hosts} port={ports} user=shardforge dbname=shardforge"
            " connect_timeout=2 target_session_attrs=read-write"
        )

    def connect(self) -> psycopg.Connection[tuple[object, ...]]:
        """A connection to whichever node answers."""
        return psycopg.connect(self.dsn, autocommit=True)

    def verify(self, *options: str) -> dict[str, Any]:
        """Have all replicas compared, which must be equal; again while leaderships or replicas are on their way."""
        end = time.monotonic() + VERIFY_SECONDS
        node = self.running[0]
        while True:
            found = command_at(node, "cluster", "verify", "--json", *options)
            if ("Try again" not in found.stderr and found.returncode != INCOMPLETE) or time.monotonic() > end:
                break
        assert found.returncode == 0, (found.returncode, found.stdout, found.stderr)
        verified: dict[str, Any] = json.loads(found.stdout)
        return verified

    def leave(self, number: int) -> ServerProcess:
        """Have a node leave, asked of another one; it will stop by itself."""
        other = next(node for n, node in self.nodes.items() if n != number and node.process is not None)
        deadline = time.monotonic() + self.patience_seconds
        while True:
            asked = command_at(other, "cluster", "leave", "--node", number)
            if not asked.returncode or "there is no node" in asked.stderr:
                break
            assert time.monotonic() < deadline, asked.stderr
        self.left.append(self.nodes.pop(number))
        return self.left[-1]

    def controller(self) -> int:
        """The number of the controller now."""
        return int(self.settle()["serving_node"])
