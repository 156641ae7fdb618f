"""Defines the result of a login, from which a conversation starts: the client's identity and its session."""

from __future__ import annotations

from dataclasses import dataclass

from shardforge.server.authentication import Attempt
from shardforge.server.pgwire.kept import PooledCalls
from shardforge.sql.session.session import Session


class Closed(Exception):  # noqa: N818  # not an error: the client has disconnected
    """The connection has ended, so no error can be sent to the client."""


@dataclass(slots=True)
class Greeting:
    """The identity of a client that has logged in, and its session."""

    attempt: Attempt
    session: Session
    replication: bool = False
    """Whether the client may send the commands of logical replication."""
    kept: PooledCalls | None = None
    """Set if the client is the Python API."""
