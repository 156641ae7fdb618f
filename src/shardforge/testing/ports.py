"""Reserves the ports of a test cluster, so that they stay reserved while a node is down.

Clients send the cluster's secret to whatever listens on a node's port, so no other local user must be able to bind it.
"""

from __future__ import annotations

import socket
from contextlib import ExitStack
from typing import Final

from shardforge import unpatched
from shardforge.server.listener import BACKLOG
from shardforge.server.server import Server

HOST: Final = "127.0.0.1"


class Ports:
    """Reserves each port with a socket that shares it only with the same user's sockets (SO_REUSEPORT)."""

    def __init__(self, count: int) -> None:
        self.numbers: list[int] = []
        with ExitStack() as sockets:
            # Each reserving socket is connected to this peer. While a node is down, macOS then refuses its clients at
            # once. If the socket were only bound, they would time out.
            peer = sockets.enter_context(unpatched.Socket())
            peer.bind((HOST, 0))
            peer.listen(BACKLOG)
            for _ in range(count):
                holder = sockets.enter_context(unpatched.Socket())
                holder.bind((HOST, 0))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # set after bind, to get an unused port
                holder.connect(peer.getsockname())
                self.numbers.append(holder.getsockname()[1])
            self._sockets = sockets.pop_all()

    def close(self) -> None:
        """Release the ports."""
        self._sockets.close()


async def listen(port: int, server: Server) -> tuple[str, int]:
    """Make a node's server listen on its reserved port."""
    with ExitStack() as on_failure:
        listening = on_failure.enter_context(unpatched.Socket())
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the previous run's connections may linger
        listening.setblocking(False)
        listening.bind((HOST, port))
        listening.listen(BACKLOG)
        on_failure.pop_all()
    return await server.listen([listening])
