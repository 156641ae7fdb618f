"""LISTEN and NOTIFY between processes.

Each process tells all others which channels it listens to, and a committing process sends notifications to those that
want them. A process that has not named its channels yet gets all.

Invariant: a listener gets every notification that is committed after its LISTEN was answered, or its session is ended.
A process may die between a commit and its notifications, so its death ends all listeners unless it has said goodbye.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

import msgspec

from shardforge.errors import QueryError
from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.links import BATCH_SECONDS, Links
from shardforge.sql.session.shared.channels import Channels, Deliveries, Notification, Sent
from shardforge.txn.membership import Membership

PIECE_BYTES: Final = 8 * 1024
BATCH_MAX: Final = 64
GOODBYE_SECONDS: Final = 1.0
"""How long a stopping process waits for the others to receive its `Goodbye`."""


class Listens(msgspec.Struct, array_like=True, tag=1):
    """The sender begins or ceases to listen to channels, each with its database. Its first message names all."""

    channels: list[tuple[str, str]]
    on: bool


class Piece(msgspec.Struct, array_like=True, tag=2):
    """Some notifications of a transaction. Listeners get all of them together, after the last piece."""

    database: str
    notifications: list[Notification]
    last: bool


class Goodbye(msgspec.Struct, array_like=True, tag=3):
    """The sender has sent all its notifications, and commits no more."""


Message: TypeAlias = Listens | Piece | Goodbye

NOTIFY: Final = Method("session.notify", tuple[int, list[Message]], NOTHING, BATCH_SECONDS)


class _Peer:
    """Another process's channels, its incomplete notifications, and whether it has said goodbye."""

    def __init__(self) -> None:
        self.channels: set[tuple[str, str]] | None = None
        self.arriving = Sent()
        self.left = False


class ClusterChannels(Channels):
    """The listeners of one process, joined to those of the others."""

    def __init__(self, membership: Membership) -> None:
        super().__init__()
        self._membership = membership
        self._peers: dict[int, _Peer] = {}
        self._links: Links[Message] = Links(membership, NOTIFY, BATCH_MAX, self._receive)
        self._on_roster()
        membership.listeners.append(self._on_roster)

    def announce(self, database: str, channel: str, *, on: bool) -> None:
        """Tell the other processes that a channel has its first listener here, or has lost its last."""
        for incarnation in self._staying():
            self._links.send(incarnation, Listens([(database, channel)], on))

    def announced(self) -> Deliveries:
        """Return the deliveries after which all other processes know the channels of this one."""
        return self._deliveries(self._staying())

    def publish(self, database: str, sent: Sent) -> Deliveries:
        """Give a commit's notifications to the listeners here, and send them to the processes that listen."""
        super().publish(database, sent)
        receivers: dict[frozenset[str], list[int]] = {}
        for incarnation in self._staying():
            known = self._peers[incarnation].channels
            if wanted := frozenset(one for one in sent.bytes_of if known is None or (database, one) in known):
                receivers.setdefault(wanted, []).append(incarnation)
        for wanted, incarnations in receivers.items():
            pieces = list(_pieces(database, (one for one in sent.notifications if one.channel in wanted)))
            for incarnation in incarnations:
                self._links.queue(incarnation, pieces)
        return self._deliveries(incarnation for incarnations in receivers.values() for incarnation in incarnations)

    async def close(self) -> None:
        """Say goodbye to the other processes, unless a commit with notifications is undecided."""
        try:
            if not self.undecided and self._membership.held():
                for incarnation in self._staying():
                    self._links.send(incarnation, Goodbye())
                if deliveries := self.announced():
                    await asyncio.wait(deliveries, timeout=GOODBYE_SECONDS)
        finally:
            self._membership.listeners.remove(self._on_roster)
            await self._links.close()

    def _staying(self) -> list[int]:
        """Return the other processes that have not said goodbye."""
        return [incarnation for incarnation, peer in self._peers.items() if not peer.left]

    def _deliveries(self, incarnations: Iterable[int]) -> Deliveries:
        return [delivery for delivery in map(self._links.delivery, incarnations) if delivery is not None]

    def _on_roster(self) -> None:
        """Greet new processes. If one has left the roster without a goodbye, end the listeners here."""
        roster = self._membership.roster
        gone = [self._peers.pop(incarnation) for incarnation in list(self._peers) if incarnation not in roster]
        if not all(peer.left for peer in gone):
            self._end_listeners()
        for incarnation in roster:
            if incarnation not in self._peers and incarnation != self._membership.incarnation:
                self._peers[incarnation] = _Peer()
                self._links.send(incarnation, Listens(list(self._listeners), on=True))

    def _end_listeners(self) -> None:
        for listener in {listener: None for those in self._listeners.values() for listener in those}:
            if listener.relies:
                listener.end(
                    QueryError(
                        "terminating connection because it may have missed notifications",
                        "57P01",
                        detail="A process of the cluster was lost.",
                        hint="Connect and LISTEN again, then read the present state.",
                    )
                )

    def _receive(self, sender: int, message: Message) -> None:
        peer = self._peers[sender]
        if isinstance(message, Listens):
            channels = peer.channels = peer.channels or set()
            (channels.update if message.on else channels.difference_update)(message.channels)
        elif isinstance(message, Piece):
            for notification in message.notifications:
                peer.arriving.add(notification)
            if message.last:
                sent, peer.arriving = peer.arriving, Sent()
                super().publish(message.database, sent)
        else:
            peer.left = True
            self._links.give_up(sender)


def _pieces(database: str, notifications: Iterable[Notification]) -> Iterator[Piece]:
    """Split notifications into messages of about `PIECE_BYTES`."""
    piece: list[Notification] = []
    size = 0
    for notification in notifications:
        if size >= PIECE_BYTES:
            yield Piece(database, piece, last=False)
            piece, size = [], 0
        piece.append(notification)
        size += notification.size
    yield Piece(database, piece, last=True)
