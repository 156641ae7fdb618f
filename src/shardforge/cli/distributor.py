"""Decides when a machine's first process holds new clients, and whether it keeps any (see `server/handover.py`)."""

from __future__ import annotations

import asyncio
import socket
from functools import partial

from shardforge.cluster.reserving import LARGE_MACHINE
from shardforge.node.node import Node
from shardforge.server.handover import FULL_LEADER, NO_ROOM, Links
from shardforge.server.listener import HELD_SECONDS

GATHER_SECONDS = 2.0
"""How long the first process holds new clients while the other processes start.

Without this delay, all connections of an application's pool would end up on the first process.
"""


def client_load(node: Node) -> int:
    """The number by which a machine's processes are compared. The lowest gets the next client."""
    if node.sessions.refusal() or node.is_retiring:
        return NO_ROOM
    return node.server.client_count() + (FULL_LEADER if node.host.turns.gathers_most else 0)


class Distributor:
    """Passes the clients that the first process accepts to the machine's other processes."""

    def __init__(self, node: Node, *, has_stand_in: bool) -> None:
        """`has_stand_in` is whether a stand-in is starting together with the node."""
        assert node.server.listener is not None, "started"
        self._node = node
        self._listener = node.server.listener
        self._processes = node.config.cluster.processes_used
        self._was_reserved = has_stand_in or self._processes >= LARGE_MACHINE
        self._links = Links(partial(client_load, node), self._is_reserved)
        self._links.on_report = self._release_clients
        self._links_awaited = 0
        self._timer: asyncio.TimerHandle | None = None
        if self._listener.holds_clients:
            # A stand-in starts more slowly than a forked process, because it has to load the program.
            self._hold_clients(self._processes - 1 + has_stand_in, HELD_SECONDS if has_stand_in else GATHER_SECONDS)

    def add(self, link: socket.socket) -> None:
        """Add the link to a process that is ready for clients."""
        self._listener.hand_on = self._hand_on
        self._links.add(link)

    def await_stand_in(self) -> None:
        """Hold new clients while the stand-in restarts, if they would otherwise stay in a reserved process for good."""
        if self._processes == 1 and self._is_reserved() and not self._keeps_clients():
            self._hold_clients(1, HELD_SECONDS)

    def _hand_on(self, client: socket.socket, is_direct: bool) -> bool:
        return not self._keeps_clients() and self._links.hand_on(client, is_direct)

    def _keeps_clients(self) -> bool:
        """Whether this process serves its machine's follower reads, which a stand-in cannot: it lacks the meta shard.

        A client's request for them may be encrypted, so all clients stay.
        """
        node = self._node
        return self._processes == 1 and node.lifecycle.stale_reads.is_follower and not node.sessions.refusal()

    def _is_reserved(self) -> bool:
        """Follow the controller. Until it has spoken, go by the processes that the machine has started with."""
        reservations = self._node.reservations
        return self._was_reserved if reservations is None else self._node.id in reservations.reserved

    def _hold_clients(self, links: int, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._listener.holds_clients, self._links_awaited = True, links
        self._timer = asyncio.get_running_loop().call_later(seconds, self._listener.release_clients)

    def _release_clients(self) -> None:
        """Release the held clients once all processes have reported their client counts.

        The counts matter if only this process restarted, because the others then have many clients.
        """
        if len(self._links) >= self._links_awaited:
            self._listener.release_clients()
