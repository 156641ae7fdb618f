"""One of the processes of `shardforge start --processes N`, which its parent (`resources.py`) has forked.

It is a node like any other. Its parent gives it sockets that listen, and links to the other processes, over a *line*:
a pair of Unix sockets. When the line breaks, the parent has ended, and this process ends at once, as by a crash.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from struct import Struct

from shardforge.cli.output import EXIT_UNUSABLE, explain
from shardforge.cli.serve import serve
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node import Node
from shardforge.server.handover import Intake, Links
from shardforge.storage.layout import DataDirectory

READY = Struct("!I")
"""The message that a process sends on its line once it serves: its node's id."""
EXIT_LEFT = 10
"""The node has left its cluster."""
EXIT_ORPHANED = 11


def run_process(
    config: Config, seeds: Sequence[str], sockets: Sequence[socket.socket], machine: NodeId | None, line: socket.socket
) -> int:
    """Run a node until it is told to stop; the exit code. `machine` is the first process's node, unless this is it."""
    joins: list[Callable[[socket.socket], object]] = []
    threading.Thread(target=_watch, args=(line, joins), name="parent", daemon=True).start()

    def ready(node: Node) -> None:
        joins.append(_joining(node, machine))
        line.sendall(READY.pack(node.id))

    folder = Path(config.cluster.data_directory)
    try:
        if machine is not None:
            _forget_other_cluster(folder)
        left = serve(config, seeds, sockets, machine, ready)
    except DatabaseError as error:
        explain(error)
        return EXIT_UNUSABLE
    if left and machine is not None:
        shutil.rmtree(folder)
    return EXIT_LEFT if left else 0


def _forget_other_cluster(folder: Path) -> None:
    """Remove copies of what the first process had before it was made a cluster of its own (`shardforge recover`)."""
    known, first = DataDirectory.known(folder), DataDirectory.known(folder.parent)
    if known is not None and first is not None and known.cluster_id != first.cluster_id:
        shutil.rmtree(folder)


def _joining(node: Node, machine: NodeId | None) -> Callable[[socket.socket], object]:
    """The handler for a link to another process; may be called on any thread."""
    server, loop = node.server, asyncio.get_running_loop()
    assert server is not None, "started"
    listener = server.listener
    assert listener is not None, "started"
    links = Links(server.client_count)

    def join(link: socket.socket) -> None:
        if machine is not None:
            Intake(link, listener.take, server.client_count)
        else:
            listener.hand_on = links.hand_on
            links.add(link)

    return lambda link: loop.call_soon_threadsafe(join, link)


def _watch(line: socket.socket, joins: Sequence[Callable[[socket.socket], object]]) -> None:
    """Take the links that the parent gives once this process is ready. End when the parent has ended."""
    while True:
        try:
            said, links, _, _ = socket.recv_fds(line, 1, 1)
        except OSError:
            said, links = b"", []
        if not said:
            os._exit(EXIT_ORPHANED)  # at once, so that the machine can be started again
        for descriptor in links:
            link = socket.socket(fileno=descriptor)
            link.set_inheritable(False)
            joins[0](link)
