"""Real nodes on virtual cores. `growth` and `founding` make clusters of them.

A cluster never stops its nodes, so it needs a process of its own (`in_own_process`).
"""

from __future__ import annotations

import multiprocessing
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from random import Random

from bench.cores.clients import Client
from bench.cores.connection import Work
from bench.cores.loop import Core, World
from bench.cores.traffic import frames_in
from shardforge.cluster.members import Member
from shardforge.cluster.plan import Settings
from shardforge.config import Config
from shardforge.ids import NodeId
from shardforge.node import Environment, Node
from shardforge.node.membership.identity import Founding
from shardforge.server.peer.frames import Frame
from shardforge.server.server import Server
from shardforge.server.siblings import Siblings

FIRST_PORT = 7000
"""Ports only name the nodes: no socket is opened."""
REST_SECONDS = 2
SETUP_WORK = 0.01
"""Work counts so little while the cluster is made. A load cannot yield to a clock that stands, and leases would end."""
SETTINGS = {
    "monitoring": {"log_level": "error"},
    "raft": {"election_timeout_ms": 6000},
    "sharding": {"rest_sec": REST_SECONDS, "max_shard_load": 0, "merge_after_sec": 0},
    # Statements are timed by the real clock, so all would be logged as slow.
    "sql": {"max_connections": 1000, "auto_analyze": False, "slow_statement_ms": -1},
    "columns": {"enabled": False},
}
"""The keys that differ from the defaults, by section."""


def in_own_process(work: Callable[[Path], object]) -> bool:
    """Run work in a forked process, with a temporary folder for its nodes. Return whether it has succeeded."""
    with tempfile.TemporaryDirectory() as folder:
        process = multiprocessing.get_context("fork").Process(target=work, args=(Path(folder),))
        process.start()
        try:
            process.join()
        finally:
            process.kill()  # after an interrupt, it would go on writing to the folder
            process.join()
    return not process.exitcode


class Cluster:
    """The nodes of one cluster, by id. Several clusters can share a world."""

    def __init__(self, world: World, folder: Path, processes: int, placement: Settings | None = None) -> None:
        """Each machine has so many `processes`, and perhaps a stand-in."""
        self.world = world
        self.members: list[Member] = []
        self.nodes: dict[NodeId, Node] = {}
        self.cores: dict[NodeId, Core] = {}
        self._folder = folder
        self._processes = processes
        self._placement = placement
        self._ports = FIRST_PORT + len(world.cores)
        self._siblings: dict[NodeId, Sequence[Siblings]] = {}

    def address_of(self, node: NodeId) -> str:
        return f"127.0.0.1:{self._ports + node - 1}"

    def add(self, member: Member, founding: Founding | None = None) -> Node:
        """Create a node on a new core, without starting it. Unless it is a founder, it will join the first node."""
        core, port = Core(self.world), self._ports + member.id - 1

        async def listen(_server: Server) -> tuple[str, int]:
            self.world.listeners[port] = core, node.network.accept
            return "127.0.0.1", port

        environment = Environment(
            clock=core,
            random=Random(len(self.world.cores)),
            open_threads=lambda: core,
            listen=listen,
            siblings=self._siblings_of(member),
            placement=self._placement,
        )
        folder = self._folder / str(member.first) / (f"process_{member.process}" if member.machine else "")
        config = _config(self.address_of(member.id), folder, member.id if founding else 0)
        seeds = [self.address_of(NodeId(1))] if self.nodes and not founding else []
        core.enter()
        node = Node(config, environment, seeds=seeds, founding=founding, machine=member.machine)
        self.members.append(member)
        self.nodes[member.id], self.cores[member.id] = node, core
        return node

    def _siblings_of(self, member: Member) -> Siblings | None:
        # The leases on a page need one clock. The cores count the same virtual time, and the earliest runs next. So a
        # reader's clock is never behind the moment at which a note was posted.
        if self._processes == 1:
            return None
        if not member.machine:
            self._siblings[member.id] = Siblings.for_each_of(self._processes + 1)
        return self._siblings[member.first][self._processes if member.is_stand_in else member.process - 1]

    @property
    def serving(self) -> list[NodeId]:
        """The nodes that get clients: those that the controller has not reserved."""
        reserved = self.nodes[NodeId(1)].reservations.reserved
        return [node for node in self.nodes if node not in reserved]

    def connect(self, node: NodeId, fixed_price: float = 0.0) -> Client:
        """A new client of a node, which has not logged in yet."""
        self.cores[node].enter()
        return Client(self.cores[node], self.nodes[node].server.connection(False), fixed_price)

    def complete(self, works: Mapping[Client, Work]) -> None:
        """Let clients work concurrently, and wait for all of them."""
        for client, work in works.items():
            client.begin(work)
        self.wait_for(works)

    def wait_for(self, clients: Iterable[Client]) -> None:
        for client in clients:
            if not client.is_idle():
                self.world.run_until(client.is_idle)

    def totals(self) -> Counter[str]:
        """All that was counted so far, if the cluster is alone in its world."""
        return Counter(
            self.world.counts,
            python_us=round(self.world.python_seconds * 1e6),
            us_in_all=round(sum(core.busy for core in self.cores.values()) * 1e6),
            entries=sum(node.host.counters.entries for node in self.nodes.values()),
        )

    def take_frames(self) -> list[Frame]:
        """Clear the world's traffic, and return the frames that this cluster's nodes have sent."""
        own, traffic, self.world.traffic = set(self.cores.values()), self.world.traffic, []
        return list(frames_in(data for core, data in traffic if core in own))

    def leaders(self) -> list[Core]:
        """The cores of the controller, and of the processes that lead shards of rows."""
        return [self.cores[number] for number, node in self.nodes.items() if node.services.leaders.led]


def _config(address: str, folder: Path, node_id: int) -> Config:
    config = Config()
    own = {"cluster": {"bind_address": address, "data_directory": str(folder), "node_id": node_id}}
    return replace(config, **{name: replace(getattr(config, name), **keys) for name, keys in (SETTINGS | own).items()})
