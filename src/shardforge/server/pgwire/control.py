"""Control messages between the leader and a gateway, on a client's connection. The client never sees them.

Each one has the form of a message of PostgreSQL's protocol, with a kind that the protocol does not use. So it keeps
its place among the client's messages and their answers. This is the leader's side; `upstream` is the other.

Invariant: the leader commits nothing for the client without a permit. So where the gateway has given none, it
knows that the lost leader has committed nothing.
"""

from __future__ import annotations

import asyncio
from typing import Final

from shardforge.server.pgwire import backend
from shardforge.server.pgwire.output import Output
from shardforge.sql.remote.messages import Permit, commit_number, encode
from shardforge.sql.remote.service import TransactionService
from shardforge.sql.session.session import Session
from shardforge.txn.coordinator import Transaction

NEWS: Final = ord("h")
"""From the leader: what has changed of the session."""
PERMIT: Final = ord("k")
"""From the leader: it asks whether it may commit. The permit comes as a call, which passes what the client has sent."""
IGNORED: Final = ord("i")
"""From the leader: a Sync or a Query gets no ReadyForQuery."""
FORGOTTEN: Final = ord("u")
"""From the leader: the statement of that name is deallocated; without a name, all are."""
TICKET: Final = ord("p")
"""From the leader, at the beginning: what spares the client its password at the next leader."""
NAMES: Final = ord("n")
"""To the leader: the statements that the client has prepared, each name followed by a zero."""


class ControlMessages:
    """The control messages of one session that this node holds for a gateway."""

    def __init__(self, session: Session, service: TransactionService, output: Output, *, replays: bool) -> None:
        """`replays`: the other node knows more control messages than the session update."""
        self._session = session
        self._service = service
        self._output = output
        self._replays = replays
        self._names: set[str] = set()
        self._asked: tuple[int, asyncio.Future[None]] | None = None
        self.ends_batch = False
        """Whether nothing but ReadyForQuery follows a commit that comes now."""
        if replays:
            session.gateway = self
            session.draws.recording = True
            service.on_permit = self._granted

    def _say(self, kind: int, body: bytes) -> None:
        self._output.add(backend.message(bytes((kind,)), body))

    def news(self, *, ran: bool = False) -> None:
        """Tell what has changed of the session; `ran`: by a statement that ran here."""
        news = self._service.news(ran=ran)
        if news:
            self._say(NEWS, news)

    def restorable(self) -> None:
        """Tell what the session has now: its client hears of it amid a batch."""
        self._service.note_restorable()
        self.news()

    def ignored(self) -> None:
        """Tell that a message gets no ReadyForQuery."""
        if self._replays:
            self._say(IGNORED, b"")

    def ticket(self, ticket: bytes) -> None:
        """Give the other node the client's ticket, if there is one."""
        if self._replays and ticket:
            self._say(TICKET, ticket)

    def take_names(self, body: bytes) -> None:
        """The other node tells which statements the client has."""
        self._names = set(body.decode(errors="replace").split("\0")[:-1])

    def forget(self, name: str | None) -> bool:
        """See `ClientNode`."""
        self._say(FORGOTTEN, (name or "").encode())
        known = name in self._names
        if name is None:
            self._names.clear()
        else:
            self._names.discard(name)
        return known

    async def permit(self, transaction: Transaction) -> None:
        """See `ClientNode`."""
        if self._service.busy:
            return  # the other node has asked for this commit itself
        session = self._session
        transaction.number = commit_number(session.instance.random)
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._asked = transaction.number, granted
        self.news(ran=True)
        self._say(PERMIT, encode(Permit(transaction.number, self.ends_batch)))
        self._output.flush()
        await granted

    def _granted(self, number: int) -> None:
        if self._asked is not None and self._asked[0] == number and not self._asked[1].done():
            self._asked[1].set_result(None)
