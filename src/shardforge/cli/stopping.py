"""`shardforge cluster prepare-stop`: what a supervisor runs beside a node before it sends SIGTERM."""

from __future__ import annotations

import math
import os
import random
import socket
import struct
import time
from enum import Enum, auto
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
SILENCE_SECONDS: Final = 60.0
"""A node that says nothing for so long hangs. It cannot be asked, and only a restart brings its votes back."""
KNOCK_SECONDS: Final = 5.0
_KNOCK: Final = struct.pack("!II", 8, 80877104)
"""PostgreSQL's GSSENCRequest. Every node declines it with one byte, and needs neither TLS nor a login for that."""
_REFUSALS: Final = ("28000", "28P01", "42501", "F0000")
"""Asking again does not mend these."""


class _Sign(Enum):
    """What a knock at the node's port shows."""

    ABSENT = auto()
    SILENT = auto()
    ALIVE = auto()


def prepare_stop(
    config: Annotated[Path | None, typer.Option(help="The node's shardforge.toml; variables count too.")] = None,
    leave: Annotated[bool, typer.Option("--leave", help="Have the node hand its replicas over and leave.")] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Only say whether it could stop now. This holds no other node back.")
    ] = False,
    wait: Annotated[float | None, typer.Option(min=0, help="Exit with 1 after so many seconds.")] = None,
) -> None:
    """Wait until the cluster can spare this machine's node. Run it beside the node, before you stop that."""
    if check and leave:
        raise typer.BadParameter("it does not go with --leave", param_hint="--check")
    heard = time.monotonic()
    deadline = heard + (wait if wait is not None else 0.0 if check else math.inf)
    try:
        remote = remote_of(config=config or Path(os.devnull))
        address = load(config, os.environ, {}).cluster.bind_address
        told = ""
        while (sign := _knock(address)) is not _Sign.ABSENT:
            if sign is _Sign.ALIVE:
                heard = time.monotonic()
                reason = _obstacle(remote, leave=leave, check=check)
            elif time.monotonic() < heard + SILENCE_SECONDS:
                reason = "the node does not answer"
            else:
                typer.echo(f"the node has not answered for {SILENCE_SECONDS:.0f} seconds", err=True)
                break
            if not reason:
                break
            if reason != told:
                typer.echo(f"waiting: {reason}", err=True)
            if time.monotonic() >= deadline:
                raise typer.Exit(EXIT_NEEDED)
            told = reason
            time.sleep(PAUSE_SECONDS * random.uniform(0.5, 1.5))  # two that ask in step would refuse each other
        if sign is _Sign.ABSENT:  # a wrong address must not pass for an answer
            typer.echo(f"no node listens at {address}, so there is none to wait for", err=True)
    except DatabaseError as error:
        fail(error)
    typer.echo("the node could stop now" if check else "the node may stop")


def _obstacle(remote: Remote, *, leave: bool, check: bool) -> str:
    """Why the node should run on; "" if it need not. Raises DatabaseError."""
    from shardforge.cluster.founding import Presence  # other commands need none of it
    from shardforge.cluster.members import ACTIVE

    try:
        presence = msgspec.msgpack.decode(remote.ask("who"), type=Presence)
        if not presence.cluster_id:
            return ""
        if not leave:
            answer = remote.ask("stop.check" if check else "stop.may", b"", ANSWER_SECONDS)
            return msgspec.msgpack.decode(answer, type=str)
        if any(one["id"] == presence.node and one["state"] == ACTIVE for one in ask_status(remote)["nodes"]):
            remote.ask("leave", msgspec.msgpack.encode(presence.node))
    except DatabaseError as error:
        if error.sqlstate in _REFUSALS:
            raise
        return error.message
    return f"node {presence.node} hands its replicas over"  # it ends by itself when it has left


def _knock(address: str) -> _Sign:
    """Whether the node's event loop runs. No fault of certificates or names can make a working node look silent."""
    host, port = split_address(address)
    if is_wildcard(host):
        host = "::1" if ":" in host else "127.0.0.1"
    try:
        with socket.create_connection((host, port), KNOCK_SECONDS) as connection:
            connection.sendall(_KNOCK)
            connection.recv(1)
    except ConnectionRefusedError:
        return _Sign.ABSENT
    except TimeoutError:
        return _Sign.SILENT
    except OSError:  # this shows neither, so the node is asked
        return _Sign.ALIVE
    return _Sign.ALIVE
