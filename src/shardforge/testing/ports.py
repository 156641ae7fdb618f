"""The ports of a test cluster, which stay its own while a node is down.

Clients send the cluster's secret to whatever listens at a node's port, so no other user of the machine may bind it.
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
    """Reserves each port by a socket that shares it only with sockets of the same user (SO_REUSEPORT)."""

    def __init__(self, count: int) -> None:
        self.numbers: list[int] = []
        with ExitStack() as sockets:
            # macOS lets clients of a socket that is only bound time out. Beside a connected one, it refuses them.
            peer = sockets.enter_context(unpatched.Socket())
            peer.bind((HOST, 0))
            peer.listen(BACKLOG)
            for _ in range(count):
                holder = sockets.enter_context(unpatched.Socket())
                holder.bind((HOST, 0))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # only now, so that the port is unused
                holder.connect(peer.getsockname())
                self.numbers.append(holder.getsockname()[1])
            self._sockets = sockets.pop_all()

    def close(self) -> None:
        """Release the ports."""
        self._sockets.close()


async def listen(port: int, server: Server) -> tuple[str, int]:
    """Let a node's server listen at its reserved port."""
    with ExitStack() as on_failure:
        listening = on_failure.enter_context(unpatched.Socket())
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the last run's connections may linger
        listening.setblocking(False)
        listening.bind((HOST, port))
        listening.listen(BACKLOG)
        on_failure.pop_all()
    return await server.listen([listening])
