"""The program of a stand-in, which a machine's first process starts (`stand_in.py`).

It does for itself what the supervisor does for a process that it forks: it finds a port and derives its settings.
"""

from __future__ import annotations

import os
import pickle
import signal
import socket
from pathlib import Path

from shardforge.adapters.standard_streams import queued_standard_streams
from shardforge.cli.machine import name_process, next_listening, node_in
from shardforge.cli.output import EXIT_UNUSABLE, explain
from shardforge.cli.process import run_process
from shardforge.cli.serve import Launch
from shardforge.cli.stand_in import Assignment
from shardforge.cluster.processes import addresses_of_first, ports_of_neighbours, stand_in_settings
from shardforge.config import split_address
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import STAND_IN
from shardforge.server.siblings import Siblings
from shardforge.storage.layout import DataDirectory


def main(descriptor: int) -> None:
    """Run the stand-in whose line has this descriptor, and exit."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until the node can reload its configuration
    name_process(STAND_IN)
    line = socket.socket(fileno=descriptor)
    line.set_inheritable(False)
    with line.makefile("rb") as stream:  # the parent sends nothing else before READY
        assignment: Assignment = pickle.load(stream)
    with queued_standard_streams():
        try:
            code = _run(assignment, line)
        except DatabaseError as error:
            explain(error)
            code = EXIT_UNUSABLE
    os._exit(code)


def _run(assignment: Assignment, line: socket.socket) -> int:
    config, read_config, first_port, shared = assignment
    path = Path(config.cluster.data_directory)
    if not (machine := node_in(path)):
        raise StorageError("the stand-in cannot start before the machine's first process has its identity", "55000")
    known = DataDirectory.cluster_in(path)
    addresses = dict(zip(known.members, known.addresses, strict=False))
    addresses.pop(node_in(path / f"process_{STAND_IN}"), None)
    avoided = ports_of_neighbours(addresses, machine, first_port)
    host, _ = split_address(config.cluster.bind_address)
    sockets = next_listening(host, first_port + config.cluster.processes_used, STAND_IN, avoided)
    own = stand_in_settings(config, sockets[0].getsockname()[1], first_port)
    seeds, siblings = addresses_of_first(config, first_port), Siblings.sharing(shared)[-1]
    return run_process(own, Launch(read_config, None), seeds, sockets, machine, siblings, line)
