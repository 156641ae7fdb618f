"""`shardforge cluster prepare-stop`: what a supervisor runs beside a node before it sends SIGTERM."""

from __future__ import annotations

import math
import os
import random
import socket
import time
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from shardforge.cli.cluster import ask_status
from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, remote_of
from shardforge.config import load, split_address
from shardforge.config.values import is_wildcard
from shardforge.errors import DatabaseError

EXIT_NEEDED: Final = 1
PAUSE_SECONDS: Final = 1.0
ANSWER_SECONDS: Final = 30.0
_REFUSALS: Final = ("28000", "28P01", "42501", "F0000")
"""Asking again does not mend these."""


def prepare_stop(
    config: Annotated[Path | None, typer.Option(help="The node's shardforge.toml; variables count too.")] = None,
    leave: Annotated[bool, typer.Option("--leave", help="Have the node hand its replicas over and leave.")] = False,
    wait: Annotated[float | None, typer.Option(min=0, help="Exit with 1 after so many seconds.")] = None,
) -> None:
    """Wait until the cluster can spare this machine's node. Run it beside the node, before you stop that."""
    deadline = time.monotonic() + (math.inf if wait is None else wait)
    try:
        remote = remote_of(config=config or Path(os.devnull))
        address = load(config, os.environ, {}).cluster.bind_address
        told = ""
        while reason := _obstacle(remote, address, leave=leave):
            if reason != told:
                typer.echo(f"waiting: {reason}", err=True)
            if time.monotonic() >= deadline:
                raise typer.Exit(EXIT_NEEDED)
            told = reason
            time.sleep(PAUSE_SECONDS * random.uniform(0.5, 1.5))  # two that ask in step would refuse each other
    except DatabaseError as error:
        fail(error)
    typer.echo("the node may stop")


def _obstacle(remote: Remote, address: str, *, leave: bool) -> str:
    """Why the node that listens at `address` should run on; "" if it need not. Raises DatabaseError."""
    from shardforge.cluster.founding import Presence  # other commands need none of it
    from shardforge.cluster.members import ACTIVE

    if not _listens(address):
        return ""
    try:
        presence = msgspec.msgpack.decode(remote.ask("who"), type=Presence)
        if not presence.cluster_id:
            return ""
        if not leave:
            return msgspec.msgpack.decode(remote.ask("stop.may", b"", ANSWER_SECONDS), type=str)
        if any(one["id"] == presence.node and one["state"] == ACTIVE for one in ask_status(remote)["nodes"]):
            remote.ask("leave", msgspec.msgpack.encode(presence.node))
    except DatabaseError as error:
        if error.sqlstate in _REFUSALS:
            raise
        return error.message
    return f"node {presence.node} hands its replicas over"  # it ends by itself when it has left


def _listens(address: str) -> bool:
    """Only a refused connection shows that no node runs. One that is slow to answer may still be needed."""
    host, port = split_address(address)
    if is_wildcard(host):
        host = "::1" if ":" in host else "127.0.0.1"
    try:
        socket.create_connection((host, port), ANSWER_SECONDS).close()
    except OSError as error:
        return not isinstance(error, ConnectionRefusedError)
    return True
