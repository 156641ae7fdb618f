"""Implements `shardforge cluster prepare-stop`, which a supervisor runs on a node's machine before sending SIGTERM."""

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

from shardforge.cli.cluster import fetch_status
from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, remote_of
from shardforge.config import load, split_address
from shardforge.config.values import is_wildcard
from shardforge.errors import DatabaseError

EXIT_NEEDED: Final = 1
PAUSE_SECONDS: Final = 1.0
ANSWER_SECONDS: Final = 30.0
SILENCE_SECONDS: Final = 60.0
"""A node that is unresponsive for this long is considered hung, and is allowed to stop.

It cannot be queried, and only a restart lets it vote again.
"""
KNOCK_SECONDS: Final = 5.0
_PROBE_MESSAGE: Final = struct.pack("!II", 8, 80877104)
"""The liveness probe, a PostgreSQL GSSENCRequest. Every node declines it with one byte, without TLS or a login."""
_PERMANENT_SQLSTATES: Final = ("28000", "28P01", "42501", "F0000")
"""Errors that a retry cannot fix."""


class _ProbeResult(Enum):
    """The result of probing the node's port."""

    ABSENT = auto()
    SILENT = auto()
    ALIVE = auto()


def prepare_stop(
    config: Annotated[
        Path | None, typer.Option(help="The node's configuration file. Environment variables also apply.")
    ] = None,
    leave: Annotated[
        bool, typer.Option("--leave", help="Move the node's replicas away, and remove it from the cluster.")
    ] = False,
    check: Annotated[
        bool,
        typer.Option(
            "--check", help="Only report whether the node could stop now, without blocking other nodes from stopping."
        ),
    ] = False,
    wait: Annotated[float | None, typer.Option(min=0, help="Give up with exit code 1 after this many seconds.")] = None,
) -> None:
    """Wait until the local node can be stopped safely.

    Run this on the node's machine before you stop the node.
    """
    if check and leave:
        raise typer.BadParameter("cannot be combined with --leave", param_hint="--check")
    responded_at = time.monotonic()
    deadline = responded_at + (wait if wait is not None else 0.0 if check else math.inf)
    try:
        remote = remote_of(config=config or Path(os.devnull))
        address = load(config, os.environ, {}).cluster.bind_address
        reported = ""
        while (probe_result := _probe(address)) is not _ProbeResult.ABSENT:
            if probe_result is _ProbeResult.ALIVE:
                responded_at = time.monotonic()
                reason = _obstacle(remote, leave=leave, check=check)
            elif time.monotonic() < responded_at + SILENCE_SECONDS:
                reason = "the node does not answer"
            else:
                typer.echo(f"the node has not answered for {SILENCE_SECONDS:.0f} seconds", err=True)
                break
            if not reason:
                break
            if reason != reported:
                typer.echo(f"waiting: {reason}", err=True)
            if time.monotonic() >= deadline:
                raise typer.Exit(EXIT_NEEDED)
            reported = reason
            time.sleep(PAUSE_SECONDS * random.uniform(0.5, 1.5))  # jitter: two nodes in lockstep would block each other
        if probe_result is _ProbeResult.ABSENT:  # a wrong address must not be mistaken for permission to stop
            typer.echo(f"no node is listening on {address}, so there is nothing to wait for", err=True)
    except DatabaseError as error:
        fail(error)
    typer.echo("the node could stop now" if check else "the node may stop")


def _obstacle(remote: Remote, *, leave: bool, check: bool) -> str:
    """Return why the node must keep running, or "" if it can stop. Raises DatabaseError."""
    from shardforge.cluster.founding import Presence  # imported lazily to keep other commands fast
    from shardforge.cluster.members import ACTIVE

    try:
        presence = msgspec.msgpack.decode(remote.ask("who"), type=Presence)
        if not presence.cluster_id:
            return ""
        if not leave:
            answer = remote.ask("stop.check" if check else "stop.may", b"", ANSWER_SECONDS)
            return msgspec.msgpack.decode(answer, type=str)
        if any(one["id"] == presence.node and one["state"] == ACTIVE for one in fetch_status(remote)["nodes"]):
            remote.ask("leave", msgspec.msgpack.encode(presence.node))
    except DatabaseError as error:
        if error.sqlstate in _PERMANENT_SQLSTATES:
            raise
        return error.message
    return f"node {presence.node} is handing over its replicas"  # the node exits by itself once it has left


def _probe(address: str) -> _ProbeResult:
    """Probe whether the node's event loop is running.

    The probe uses no TLS, so that a certificate or host name error cannot make a live node look hung.
    """
    host, port = split_address(address)
    if is_wildcard(host):
        host = "::1" if ":" in host else "127.0.0.1"
    try:
        with socket.create_connection((host, port), KNOCK_SECONDS) as connection:
            connection.sendall(_PROBE_MESSAGE)
            connection.recv(1)
    except ConnectionRefusedError:
        return _ProbeResult.ABSENT
    except TimeoutError:
        return _ProbeResult.SILENT
    except OSError:  # inconclusive, so the caller queries the node
        return _ProbeResult.ALIVE
    return _ProbeResult.ALIVE
