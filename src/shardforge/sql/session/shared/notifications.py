"""Implements LISTEN and NOTIFY across processes.

Each process sends the channels that it listens to (`Listens`) to all others on the *roster*, the list of live
processes. A committing process sends its notifications (`Piece`) to those that listen. A newly started process does not
yet know the channels of the others, so it sends each of them all notifications until their `Listens` arrives.

Each commit is also announced to the listening processes in advance, so that they can deliver in commit order
(`commit_order`). A commit may already be in progress when a process starts listening to a new channel. The committing
process then announces it late, and afterwards sends a *receipt*, which confirms that all commits in progress have been
announced. Release 0.6.0 ignores announcements and receipts, because they are sent as message types that it knows, with
empty content.

Invariant: a listener either receives every notification that is committed after its LISTEN was acknowledged, or its
session is terminated. A process can die between a commit and sending its notifications, so its death terminates all
listeners unless it has sent `Goodbye`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.links import BATCH_SECONDS, Links
from shardforge.sql.session.shared.channels import (
    Channels,
    Deliveries,
    Notification,
    Outgoing,
    Sent,
    SessionChannels,
    may_have_missed,
)
from shardforge.txn.membership import Membership
from shardforge.txn.transaction import Transaction

PIECE_BYTES: Final = 8 * 1024
BATCH_MAX: Final = 64
GOODBYE_SECONDS: Final = 1.0
"""How long a stopping process waits for the others to receive its `Goodbye`."""


class Listens(msgspec.Struct, array_like=True, tag=1):
    """The sender starts or stops listening to these (database, channel) pairs. Its first message lists all."""

    channels: list[tuple[str, str]]
    on: bool
    announces: bool = False
    """Whether the sender announces its commits, and sends receipts. Release 0.6.0 does neither."""
    wants_receipt: bool = False
    is_receipt: bool = False
    """Confirms that the sender has announced all its commits on the channels of the oldest receipt request."""


class Piece(msgspec.Struct, array_like=True, tag=2):
    """Part of a transaction's notifications. Listeners receive all of them together, after the last piece.

    A commit's first piece is empty, and serves as its announcement. An empty last piece withdraws the announcement.
    """

    database: str
    notifications: list[Notification]
    last: bool
    commit: int = 0
    """The sender's id for the commit, set in the announcement and in the last piece."""
    timestamp: int = 0
    """The commit timestamp, in the last piece. Release 0.6.0 sends none."""


class Goodbye(msgspec.Struct, array_like=True, tag=3):
    """The sender has sent all its notifications, and will not commit any more."""


Message = Listens | Piece | Goodbye

NOTIFY: Final = Method("session.notify", tuple[int, list[Message]], NOTHING, BATCH_SECONDS)


class _Peer:
    """The state of another process: its channels, its expected commits, and whether it has sent `Goodbye`."""

    def __init__(self, channels: set[tuple[str, str]] | None) -> None:
        self.channels = channels
        """The (database, channel) pairs that the process listens to.

        None if unknown, in which case it may listen to any.
        """
        self.announces = True
        self.commits: set[int] = set()
        """The ids of its announced commits."""
        self.receipts: deque[_Receipt] = deque()
        self.arriving = Sent()
        self.left = False

    def wanted(self, outgoing: Outgoing) -> frozenset[str]:
        """Return those of a transaction's channels that the process listens to."""
        known = self.channels
        return frozenset(one for one in outgoing.bytes_of if known is None or (outgoing.database, one) in known)


class _Receipt:
    """A receipt that has been requested and has not arrived.

    It is a placeholder in `CommitOrder` for the commits that will be announced late. `floor` is the lower bound on
    their timestamps.
    """

    def __init__(self, floor: int) -> None:
        self.floor = floor


class ClusterChannels(Channels):
    """The listeners of one process, connected to those of the other processes."""

    def __init__(self, membership: Membership) -> None:
        super().__init__()
        self._membership = membership
        self._peers: dict[int, _Peer] = {}
        self._commits: dict[Outgoing, dict[int, int]] = {}
        """The commits in progress, each with the ids of its announcements by receiver."""
        self._numbers = count(1)
        self._links: Links[Message] = Links(membership, NOTIFY, BATCH_MAX, self._receive)
        self._sync_new_peers(may_listen=True)
        membership.listeners.append(self._on_roster)

    def announce(self, database: str, channel: str, *, on: bool) -> None:
        """Notify the other processes that a channel has gained its first local listener or lost its last."""
        for incarnation in self._active_peers():
            peer = self._peers[incarnation]
            if wants_receipt := on and peer.announces:
                peer.receipts.append(receipt := _Receipt(self.order.newest))
                self.order.expect(receipt, receipt.floor)
            message = Listens([(database, channel)], on, announces=True, wants_receipt=wants_receipt)
            self._links.send(incarnation, message)

    def announced(self) -> Deliveries:
        """Return the deliveries that must complete before all other processes know this one's channels."""
        return self._deliveries(self._active_peers())

    def is_wanted_elsewhere(self, outgoing: Outgoing) -> bool:
        """Whether another process listens to one of a transaction's channels."""
        return bool(self._peers) and any(self._peers[one].wanted(outgoing) for one in self._active_peers())

    def prepare(self, outgoing: Outgoing, transaction: Transaction) -> Deliveries:
        """Announce a commit locally and to the processes that are listening."""
        super().prepare(outgoing, transaction)
        announced = self._commits.setdefault(outgoing, {})
        if not self._peers:
            return []
        for incarnation in self._active_peers():
            self._announce_commit(outgoing, incarnation)
        return self._deliveries(announced)

    def _announce_commit(self, outgoing: Outgoing, incarnation: int) -> None:
        announced = self._commits[outgoing]
        if incarnation not in announced and self._peers[incarnation].wanted(outgoing):
            number = announced[incarnation] = next(self._numbers)
            self._links.send(incarnation, Piece(outgoing.database, [], last=False, commit=number))

    def conclude(self, outgoing: Outgoing, sender: SessionChannels | None, *, committed: bool) -> Deliveries:
        """Deliver a transaction's outcome to the local listeners, and send it to the processes that expect it."""
        announced = self._commits.pop(outgoing, None)
        deliveries = super().conclude(outgoing, sender, committed=committed)
        if not announced:
            return deliveries
        groups: dict[frozenset[str], list[int]] = {}
        for incarnation in self._active_peers():
            if incarnation in announced:
                wanted = self._peers[incarnation].wanted(outgoing) if committed else frozenset()
                groups.setdefault(wanted, []).append(incarnation)
        for wanted, incarnations in groups.items():
            *pieces, last = _pieces(outgoing, wanted)
            for incarnation in incarnations:
                self._links.queue(incarnation, [*pieces, replace(last, commit=announced[incarnation])])
            if wanted:
                deliveries += self._deliveries(incarnations)
        return deliveries

    async def close(self) -> None:
        """Send `Goodbye` to the other processes, unless a commit with notifications is undecided."""
        try:
            if not self.undecided and self._membership.held():
                for incarnation in self._active_peers():
                    self._links.send(incarnation, Goodbye())
                if deliveries := self.announced():
                    await asyncio.wait(deliveries, timeout=GOODBYE_SECONDS)
        finally:
            self._membership.listeners.remove(self._on_roster)
            await self._links.close()
            await super().close()

    def _active_peers(self) -> list[int]:
        """Return the other processes that have not sent `Goodbye`."""
        return [incarnation for incarnation, peer in self._peers.items() if not peer.left]

    def _deliveries(self, incarnations: Iterable[int]) -> Deliveries:
        return [delivery for delivery in map(self._links.delivery, incarnations) if delivery is not None]

    def _on_roster(self) -> None:
        """Handle a roster change. If a process has left without `Goodbye`, terminate the local listeners."""
        roster = self._membership.roster
        gone = [self._peers.pop(incarnation) for incarnation in list(self._peers) if incarnation not in roster]
        if not all(peer.left for peer in gone):
            self._end_listeners()
        for peer in gone:
            self._drop_expectations(peer)
        self._sync_new_peers(may_listen=False)

    def _sync_new_peers(self, *, may_listen: bool) -> None:
        """Send all local channels to the processes that are new to this one.

        `may_listen` is true for processes that joined earlier, whose channels are unknown. One that joined later has no
        acknowledged listeners yet, because its LISTEN waits until this process has received the channel.
        """
        for incarnation in self._membership.roster:
            if incarnation not in self._peers and incarnation != self._membership.incarnation:
                self._peers[incarnation] = _Peer(None if may_listen else set())
                self._links.send(incarnation, Listens(list(self._listeners), on=True, announces=True))

    def _end_listeners(self) -> None:
        for listener in {listener: None for on_channel in self._listeners.values() for listener in on_channel}:
            if listener.relies:
                listener.end(may_have_missed("A process of the cluster was lost."))

    def _drop_expectations(self, peer: _Peer) -> None:
        while peer.receipts:
            self.order.settle(peer.receipts.pop())
        while peer.commits:
            self.order.settle((peer, peer.commits.pop()))
        self._release()

    def _receive(self, sender: int, message: Message) -> None:
        peer = self._peers[sender]
        if isinstance(message, Listens):
            self._on_listens(sender, peer, message)
        elif isinstance(message, Piece):
            self._on_piece(peer, message)
        else:
            peer.left = True
            self._links.give_up(sender)
            self._drop_expectations(peer)

    def _on_listens(self, sender: int, peer: _Peer, message: Listens) -> None:
        channels = peer.channels = peer.channels or set()
        (channels.update if message.on else channels.difference_update)(message.channels)
        peer.announces = message.announces
        if message.on:
            for outgoing in self._commits:
                self._announce_commit(outgoing, sender)
        if message.wants_receipt:
            self._links.send(sender, Listens([], on=False, announces=True, is_receipt=True))
        if message.is_receipt and peer.receipts:
            self._settle(peer.receipts.popleft())
        if not message.announces:
            self._drop_expectations(peer)

    def _on_piece(self, peer: _Peer, piece: Piece) -> None:
        for notification in piece.notifications:
            peer.arriving.add(notification)
        if piece.last:
            sent, peer.arriving = peer.arriving, Sent()
            peer.commits.discard(piece.commit)
            # Without a timestamp, at least order the commit after all that were acknowledged before it began.
            self._arrive((peer, piece.commit), piece.database, sent, piece.timestamp or self.order.newest)
        elif piece.commit:
            peer.commits.add(piece.commit)
            self.order.expect((peer, piece.commit), peer.receipts[0].floor if peer.receipts else self.order.newest)


def _pieces(outgoing: Outgoing, channels: frozenset[str]) -> Iterator[Piece]:
    """Split a commit's notifications on some channels into messages of about `PIECE_BYTES`."""
    piece: list[Notification] = []
    size = 0
    for notification in outgoing.notifications:
        if notification.channel not in channels:
            continue
        if size >= PIECE_BYTES:
            yield Piece(outgoing.database, piece, last=False)
            piece, size = [], 0
        piece.append(notification)
        size += notification.size
    yield Piece(outgoing.database, piece, last=True, timestamp=outgoing.timestamp)
