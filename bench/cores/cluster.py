"""Real nodes on virtual cores, with their rows spread over shards.

A cluster never stops its nodes, so it needs a process of its own.
"""

from __future__ import annotations

import gc
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import rocksdict

from bench.cores.clients import Client, Script, text_of
from bench.cores.loop import Core, Timing, World
from bench.scale.shapes import Shape
from shardforge.cluster.reserving import LARGE_MACHINE
from shardforge.config import Config
from shardforge.ids import NodeId
from shardforge.node import Environment, Node
from shardforge.server.server import Server
from shardforge.server.siblings import Siblings
from shardforge.sql.session.session import Session

FIRST_PORT = 7000
"""Ports only name the nodes: no socket is opened."""
REST_SECONDS = 2
RESTS_MAX = 60
SETUP_WORK = 0.01
"""Work counts so little while the cluster is made. A load cannot yield to a clock that stands, and leases would end."""


class Cluster:
    """A cluster of one shape, with the tables and rows of a script."""

    def __init__(self, shape: Shape, schema: str, folder: Path, timing: Timing) -> None:
        self.world = World(timing)
        self.nodes: list[Node] = []
        self._folder = folder
        self._processes = shape.processes
        self._count_batches()
        with self.world.timed(work=SETUP_WORK):
            for _ in range(shape.machines):
                # The leases on a page need one clock. The cores count the same virtual time, and the earliest runs
                # next. So a reader's clock is never behind the moment at which a note was posted.
                first, *others = Siblings.for_each_of(shape.processes)
                machine = self._add_node(None, first)
                if len(self.nodes) == 1:
                    self._execute(text_of(schema))
                for shared in others:
                    self._add_node(machine, shared)
            self._spread(shape.shards)
        self._fill_caches()
        gc.collect()
        gc.freeze()
        gc.set_threshold(5_000, 2, 300_000)  # as a server does

    def connect(self, script: Script, each: int) -> list[Client]:
        """So many clients for each process that takes any, logged in and with their statements prepared."""
        clients = []
        for core, node in zip(self.world.cores, self.nodes, strict=True):
            if not self._is_spared(node):
                core.enter()
                clients += [Client(core, node.server.connection(False), script) for _ in range(each)]
        for client in clients:
            client.begin()
        self.world.run_until(lambda: all(client.idle for client in clients))
        return clients

    def totals(self) -> Counter[str]:
        """All that was counted so far."""
        return Counter(
            self.world.counts,
            python_us=round(self.world.python_seconds * 1e6),
            us_in_all=round(sum(core.busy for core in self.world.cores) * 1e6),
            entries=sum(node.host.counters.entries for node in self.nodes),
        )

    def leaders(self) -> list[Core]:
        """The cores of the controller, and of the processes that lead shards of rows."""
        return [core for core, node in zip(self.world.cores, self.nodes, strict=True) if node.services.leaders.led]

    def _is_spared(self, node: Node) -> bool:
        """Whether a node gets no clients, because it is the first process of a large machine."""
        return node.machine is None and self._processes >= LARGE_MACHINE

    def _count_batches(self) -> None:
        make, counts = rocksdict.WriteBatch, self.world.counts

        def counted(raw_mode: bool) -> rocksdict.WriteBatch:
            counts["rocksdb_batches"] += 1
            return make(raw_mode=raw_mode)

        rocksdict.WriteBatch = counted

    def _add_node(self, machine: NodeId | None, siblings: Siblings) -> NodeId:
        core, number = Core(self.world), len(self.nodes) + 1
        port = FIRST_PORT + len(self.nodes)

        async def listen(_server: Server) -> tuple[str, int]:
            self.world.listeners[port] = core, node.network.accept
            return "127.0.0.1", port

        environment = Environment(
            clock=core, random=Random(number), open_threads=lambda: core, listen=listen, siblings=siblings
        )
        folder = self._folder / (str(number) if machine is None else f"{machine}/process_{number - machine + 1}")
        seeds = [f"127.0.0.1:{FIRST_PORT}"] if self.nodes else []
        node = Node(_config(port, folder), environment, seeds=seeds, machine=machine)
        self.nodes.append(node)
        core.complete(node.start())
        self.world.run_until(lambda: node.instance is not None)
        return node.id

    def _execute(self, text: str) -> None:
        session, first = Session(self.nodes[0].instance, user="shardforge", database="shardforge"), self.world.cores[0]
        for statement in filter(str.strip, text.split(";\n")):
            first.complete(session.execute(statement))
        first.complete(session.close())
        self.world.rest(1)

    def _settled_shards(self) -> list[dict[str, Any]]:
        """The shards of rows, once they are replicated and stay where they are."""
        before = None
        for _ in range(RESTS_MAX):
            status = self.world.cores[0].complete(self.nodes[0].operations.status())
            places = [(shard["id"], shard["leader"], shard["voters"]) for shard in status["shards"]]
            if places == before and not status["under_replicated_shards"]:
                return [shard for shard in status["shards"] if shard["id"]]
            before = places
            self.world.rest(REST_SECONDS)
        raise TimeoutError(f"the shards do not come to rest: {before}")

    def _spread(self, wanted: int) -> None:
        operations, first = self.nodes[0].operations, self.world.cores[0]
        while len(shards := self._settled_shards()) < wanted:
            for shard in sorted(shards, key=lambda shard: -shard["bytes"])[: wanted - len(shards)]:
                first.complete(operations.split(shard["id"], b""))
        first.complete(operations.scatter("", "", ""))
        self._settled_shards()

    def _fill_caches(self) -> None:
        for node in self.nodes:
            for leader in node.services.leaders.led.values():
                start, end = leader.descriptor.span.bounds
                leader.fetch([version[1:-8] for version in leader.engine.keys(b"v" + start, b"v" + end)])


def _config(port: int, folder: Path) -> Config:
    config = Config()
    return replace(
        config,
        cluster=replace(config.cluster, bind_address=f"127.0.0.1:{port}", data_directory=str(folder)),
        monitoring=replace(config.monitoring, log_level="error"),
        raft=replace(config.raft, election_timeout_ms=6000),
        sharding=replace(config.sharding, rest_sec=REST_SECONDS, max_shard_load=0),
        # Statements are timed by the real clock, so all would be logged as slow.
        sql=replace(config.sql, max_connections=1000, auto_analyze=False, slow_statement_ms=-1),
        columns=replace(config.columns, enabled=False),
    )
