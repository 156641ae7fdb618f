"""Runs one child process: one that the supervisor in `machine.py` has forked, or a stand-in (`stand_in.py`).

The child is an ordinary node. It communicates with its parent over a *line*, which is a Unix socket pair. If the line
closes, the parent has exited, and the child exits immediately as if it had crashed.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from shardforge.cli.distributor import client_load
from shardforge.cli.line import DRAIN, EXIT_LEFT, EXIT_ORPHANED, EXITED, LINGER, MESSAGE, READY
from shardforge.cli.output import EXIT_SUPERSEDED, EXIT_UNUSABLE, explain
from shardforge.cli.serve import Launch, serve
from shardforge.cli.stand_in import StandIn
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.membership.record import SupersededError
from shardforge.node.node import DRAIN_SECONDS, Node
from shardforge.scheduler.waiting import Tasks
from shardforge.server.handover import Intake
from shardforge.server.siblings import Siblings
from shardforge.storage.process_folders import is_foreign, number_of, retire

RETRY_SECONDS = 0.5

log = logging.getLogger("shardforge.machine")


def run_process(
    config: Config,
    launch: Launch,
    seeds: Sequence[str],
    sockets: Sequence[socket.socket],
    machine: NodeId | None,
    siblings: Siblings,
    line: socket.socket,
) -> int:
    """Run a node until it is asked to stop, and return the exit code.

    For any process but the first, `machine` is the node id of the first process and `seeds` are its addresses.
    """
    folder = Path(config.cluster.data_directory)
    listeners: list[Callable[..., object]] = []
    threading.Thread(target=_watch, args=(line, listeners), name="parent", daemon=True).start()

    stand_in: StandIn | None = None

    def ready(node: Node) -> None:
        child = Child(node, line, stand_in)
        loop = asyncio.get_running_loop()
        listeners.append(lambda *message: loop.call_soon_threadsafe(child.hear, *message))
        if machine is not None:
            node.peering.network.set_address(machine, seeds[0])  # the ports may have changed since the last run
            if number_of(folder) > config.cluster.processes_used:
                child.leave()
        line.sendall(MESSAGE.pack(READY, node.id))

    try:
        if machine is None:
            stand_in = StandIn(config, launch.read_config, sockets[0].getsockname()[1], siblings)
        elif is_foreign(folder):
            _retire(folder)
        hands_on = stand_in is not None and (stand_in.has_folder or config.cluster.processes_used > 1)
        environment = launch.environment(sockets, siblings, hands_on=hands_on)
        make = partial(Node, environment=environment, seeds=seeds, machine=machine)
        has_left = serve(config, make, ready, stand_in)
    except DatabaseError as error:
        explain(error)
        return EXIT_SUPERSEDED if isinstance(error, SupersededError) else EXIT_UNUSABLE
    if has_left and machine is not None:
        siblings.note_metrics_port(0, 0)
        _retire(folder)
    return EXIT_LEFT if has_left else 0


def _retire(folder: Path) -> None:
    if kept := retire(folder):
        log.warning("%s has replicas that the cluster does not use any more. They are kept in %s", folder.name, kept)


class Child:
    """Handles the parent's messages on the node's event loop."""

    def __init__(self, node: Node, line: socket.socket, stand_in: StandIn | None) -> None:
        """Only a machine's first process has a `stand_in`."""
        assert node.server.listener is not None, "started"
        self._node = node
        self._server = node.server
        self._listener = node.server.listener
        self._line = line
        self._stand_ins = [] if stand_in is None else [stand_in]
        self._distributor = None if stand_in is None else stand_in.attach(node)
        self._intake: Intake | None = None
        self._tasks = Tasks()

    def hear(self, kind: bytes, number: int, descriptors: Sequence[int]) -> None:
        """Handle one message from the parent."""
        if kind == EXITED:
            _ = self._tasks.spawn(self._node.report_exit(number))
        elif kind == LINGER:
            _ = self._tasks.spawn(self._linger())
        elif kind == DRAIN:
            _ = self._tasks.spawn(self._drain())
        for descriptor in descriptors:
            self._add_link(socket.socket(fileno=descriptor))

    def leave(self) -> None:
        """Ask the cluster to move this node's replicas away and remove it."""
        _ = self._tasks.spawn(self._leave())

    def _add_link(self, link: socket.socket) -> None:
        link.set_inheritable(False)
        if self._distributor is None:
            self._intake = Intake(link, self._listener.take, partial(client_load, self._node))
        else:
            self._distributor.add(link)

    async def _linger(self) -> None:
        cluster = self._node.live.now.cluster
        self._line.sendall(MESSAGE.pack(LINGER, int(cluster.unready_sec + cluster.drain_sec) + 2))
        await asyncio.gather(self._node.linger(), *(one.linger() for one in self._stand_ins))
        self._line.sendall(MESSAGE.pack(LINGER, 0))

    async def _drain(self) -> None:
        if self._intake is not None:
            self._intake.close()
        # The other processes may still need this one's shards.
        await asyncio.gather(self._server.dismiss_clients(DRAIN_SECONDS), *(one.drain() for one in self._stand_ins))
        self._line.sendall(MESSAGE.pack(DRAIN, 0))

    async def _leave(self) -> None:
        node = self._node
        while True:
            try:
                return await node.operations.leave(node.id)
            except DatabaseError as error:
                log.debug("node %d cannot leave yet: %s", node.id, error)
            await node.clock.sleep(RETRY_SECONDS)


def _watch(line: socket.socket, listeners: Sequence[Callable[..., object]]) -> None:
    """Forward the parent's messages, which arrive only after READY. Exit the process when the parent exits."""
    while True:
        try:
            data, descriptors, _, _ = socket.recv_fds(line, MESSAGE.size, 1)
        except OSError:
            data, descriptors = b"", []
        if not data:
            os._exit(EXIT_ORPHANED)  # immediately, so that the machine can be restarted
        try:
            listeners[0](*MESSAGE.unpack(data), descriptors)
        except RuntimeError:  # the node has stopped, and its loop is closed
            return
