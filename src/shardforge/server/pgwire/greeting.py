"""The result of a login, with which a conversation begins: the client's identity and its session."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from shardforge.server.peer.origin import Origin
from shardforge.server.pgwire.attachment import Attachment
from shardforge.server.pgwire.journal import Journal
from shardforge.sql.functions.draws import Draw
from shardforge.sql.session.restorable import Claim
from shardforge.sql.session.session import Session


class Closed(Exception):  # noqa: N818  # not an error: the client has gone
    """The connection has ended; there is nobody to tell."""


@dataclass(frozen=True, slots=True)
class SavedSession:
    """The state that is kept of a session when its leader leads no more."""

    settings: dict[str, str]
    journal: Journal
    """The statements that the client has prepared, and the messages that are to be replayed."""
    status: str = "I"
    """The status of the transaction, as the client knows it, unless that is replayed."""
    skipping: bool = False
    """Whether the client has been told an error, and everything up to its next Sync is skipped."""
    lost: bool = False
    """Whether something was under way that the client has not been told the end of."""
    draws: Sequence[Draw] = ()
    began_us: int = 0
    """The start time of the transaction that is replayed (`Draws`)."""
    claim: Claim = field(default_factory=Claim)
    """The session's restorable state before that transaction, or else in the end."""


@dataclass(slots=True)
class Greeting:
    """The identity of a client that has logged in, and its session."""

    user: str
    database: str
    host: str
    session: Session
    origin: Origin | None = None
    """The client as another node is told of it, if it has come to this one itself."""
    attachment: Attachment | None = None
    """The way to the leader, where that is another node."""
    saved: SavedSession | None = None
    """The state of the client's earlier session on this connection, if it had one."""
    ticket: bytes = b""
    """The ticket that shows the next leader that the client has proved its password, if it had to."""
