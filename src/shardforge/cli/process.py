"""Runs one child process of `shardforge start --processes N`, forked by the supervisor in `machine.py`.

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
from struct import Struct

from shardforge.cli.output import EXIT_SUPERSEDED, EXIT_UNUSABLE, explain
from shardforge.cli.serve import Launch, serve
from shardforge.cluster.reserving import LARGE_MACHINE
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.membership.record import SupersededError
from shardforge.node.node import DRAIN_SECONDS, Node
from shardforge.scheduler.waiting import Tasks
from shardforge.server.handover import FULL_LEADER, NO_ROOM, Intake, Links
from shardforge.server.siblings import Siblings
from shardforge.storage.process_folders import is_foreign, number_of, retire

MESSAGE = Struct("!cQ")
"""A message on the line: one of the kinds below, and a number."""
READY = b"r"
"""To the parent: this process is serving. The number is its node id."""
LINK = b"l"
"""From the parent: carries a socket connected to another process."""
EXITED = b"x"
"""From the parent: a sibling process has exited. The number is its incarnation, which identifies that run of it."""
LINGER = b"u"
"""From the parent: keep serving, but report unready for a while (`Node.linger`).

To the parent: the number is the maximum seconds that this will take, or 0 when it is done.
"""
DRAIN = b"d"
"""From the parent: disconnect the clients but keep serving shards. To the parent: the clients are gone."""

EXIT_LEFT = 10
"""The exit code of a node that has left its cluster."""
EXIT_ORPHANED = 11
RETRY_SECONDS = 0.5
GATHER_SECONDS = 2.0
"""How long the first process holds new clients while the other processes start.

Without this delay, all connections of an application's pool would end up on the first process.
"""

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

    def ready(node: Node) -> None:
        child = Child(node, line)
        loop = asyncio.get_running_loop()
        listeners.append(lambda *message: loop.call_soon_threadsafe(child.hear, *message))
        if machine is not None:
            node.peering.network.set_address(machine, seeds[0])  # the ports may have changed since the last run
            if number_of(folder) > config.cluster.processes_used:
                child.leave()
        line.sendall(MESSAGE.pack(READY, node.id))

    try:
        if machine is not None and is_foreign(folder):
            _retire(folder)
        environment = launch.environment(
            sockets, siblings, hands_on=machine is None and config.cluster.processes_used > 1
        )
        make = partial(Node, environment=environment, seeds=seeds, machine=machine)
        has_left = serve(config, make, ready)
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

    def __init__(self, node: Node, line: socket.socket) -> None:
        assert node.server.listener is not None, "started"
        self._node = node
        self._server = node.server
        self._listener = node.server.listener
        self._line = line
        self._links = Links(self._clients, self._is_reserved)
        self._links.on_report = self._release_clients
        self._intake: Intake | None = None
        self._tasks = Tasks()
        if self._listener.holds_clients:
            asyncio.get_running_loop().call_later(GATHER_SECONDS, self._listener.release_clients)

    def hear(self, kind: bytes, number: int, descriptors: Sequence[int]) -> None:
        """Handle one message from the parent."""
        if kind == EXITED:
            _ = self._tasks.spawn(self._report_exit(number))
        elif kind == LINGER:
            _ = self._tasks.spawn(self._linger())
        elif kind == DRAIN:
            _ = self._tasks.spawn(self._drain())
        for descriptor in descriptors:
            self._add_link(socket.socket(fileno=descriptor))

    def leave(self) -> None:
        """Ask the cluster to move this node's replicas away and remove it."""
        _ = self._tasks.spawn(self._leave())

    def _clients(self) -> int:
        if self._node.sessions.refusal():
            return NO_ROOM
        return self._server.client_count() + (FULL_LEADER if self._node.host.turns.gathers_most else 0)

    def _is_reserved(self) -> bool:
        """Whether the machine has enough processes to keep clients off this one, on which all others wait for
        snapshots.
        """
        return self._node.config.cluster.processes_used >= LARGE_MACHINE

    def _add_link(self, link: socket.socket) -> None:
        listener = self._listener
        link.set_inheritable(False)
        if self._node.machine is not None:
            self._intake = Intake(link, listener.take, self._clients)
        else:
            listener.hand_on = self._links.hand_on
            self._links.add(link)

    def _release_clients(self) -> None:
        """Release the held clients once all processes have reported their client counts.

        The counts matter if only this process restarted, because the others then have many clients.
        """
        if len(self._links) + 1 >= self._node.config.cluster.processes_used:
            self._listener.release_clients()

    async def _report_exit(self, incarnation: int) -> None:
        try:
            await self._node.services.oracle.report_exit(incarnation)
        except DatabaseError as error:  # the controller will detect the exit a little later
            log.debug("could not report the exit of a process: %s", error)

    async def _linger(self) -> None:
        cluster = self._node.live.now.cluster
        self._line.sendall(MESSAGE.pack(LINGER, int(cluster.unready_sec + cluster.drain_sec) + 2))
        await self._node.linger()
        self._line.sendall(MESSAGE.pack(LINGER, 0))

    async def _drain(self) -> None:
        if self._intake is not None:
            self._intake.close()
        await self._server.dismiss_clients(DRAIN_SECONDS)  # the other processes may still need this one's shards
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
