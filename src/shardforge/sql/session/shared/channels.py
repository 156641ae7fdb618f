"""Implements LISTEN and NOTIFY within one process: listeners, uncommitted notifications, and inboxes.

All of this state is in memory. The `notifications` module connects it to the other processes. A transaction's LISTEN
takes effect when it commits. Its notifications go through these steps:

1. `prepare` *announces* the commit before it has a timestamp, so that later commits wait for it.
2. `conclude` passes the notifications to their listeners once the commit is certain, or withdraws the announcement.
3. `commit_order` holds them back until no earlier commit can arrive, and they then enter the listeners' inboxes.

Each session has an inbox, which its connection drains between transactions (`server.pgwire.delivery`). A sender never
waits for a listener. Instead, a session whose inbox overflows is terminated.

Invariant: no session receives a notification after one with a higher commit timestamp.

Source: PostgreSQL 15, NOTIFY, LISTEN; src/backend/commands/async.c.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final, NamedTuple, Protocol

from shardforge.errors import QueryError, unsupported
from shardforge.sql.session.shared.commit_order import HOLD_SECONDS, CommitOrder
from shardforge.txn.states import TxnState
from shardforge.txn.transaction import Transaction

PAYLOAD_BYTES_MAX: Final = 7999
CHANNEL_BYTES_MAX: Final = 63
CHANNELS_MAX: Final = 10_000
"""Limit on the channels that a session listens to, and on its LISTEN and UNLISTEN changes per transaction."""
SENT_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum total size of one transaction's notifications."""
INBOX_BYTES_MAX: Final = 16 * 1024 * 1024
"""Capacity of a session's inbox: twice the largest transaction's notifications."""
_OVERHEAD_BYTES: Final = 64
"""The size charged for a notification in addition to its channel name and payload."""

type Deliveries = list[asyncio.Future[None]]
"""Futures that each complete when another process has received what was sent to it."""


class Notification(NamedTuple):
    """A message to listeners: the sender's process id, the channel and the payload."""

    process_id: int
    channel: str
    payload: str

    @property
    def size(self) -> int:
        """The approximate size in bytes, which counts towards the limits."""
        return len(self.channel) + len(self.payload) + _OVERHEAD_BYTES


class Sent:
    """The notifications of one transaction, in order and without duplicates."""

    def __init__(self) -> None:
        self.notifications: dict[Notification, None] = {}
        self.bytes = 0
        self.bytes_of: defaultdict[str, int] = defaultdict(int)
        """The size of the notifications, by channel."""

    def add(self, notification: Notification) -> None:
        """Add a notification unless it is a duplicate. Raises: 54000 if the transaction's limit is exceeded."""
        if notification in self.notifications:
            return
        if self.bytes + notification.size > SENT_BYTES_MAX:
            raise QueryError("too many notifications in the NOTIFY queue", "54000")
        self.notifications[notification] = None
        self._count(notification.channel, notification.size)

    def cut(self, count: int) -> None:
        """Keep only the first `count` notifications."""
        while len(self.notifications) > count:
            last, _ = self.notifications.popitem()
            self._count(last.channel, -last.size)

    def _count(self, channel: str, size: int) -> None:
        self.bytes += size
        self.bytes_of[channel] += size
        if not self.bytes_of[channel]:
            del self.bytes_of[channel]


class Outgoing(Sent):
    """The notifications of a local transaction, and the state of its commit."""

    def __init__(self, database: str) -> None:
        super().__init__()
        self.database = database
        self.transaction: Transaction | None = None
        """Set when the commit is announced."""
        self.allocated = 0
        """The timestamp that orders a transaction without writes, whose commit does not allocate one."""

    @property
    def timestamp(self) -> int:
        """The commit's timestamp, once it has succeeded."""
        return (self.transaction is not None and self.transaction.timestamp) or self.allocated


class _Unread:
    """A listener's position in one transaction's notifications, which are shared by all listeners."""

    __slots__ = ("bytes_of", "rest")

    def __init__(self, rest: Iterator[Notification], bytes_of: dict[str, int]) -> None:
        self.rest = rest
        self.bytes_of = bytes_of
        """The unread size of each channel that the listener listens to.

        Never empty while this object is in an inbox.
        """


class _Arrival:
    """A commit whose notifications are waiting for earlier commits, with its listeners at the time it arrived."""

    __slots__ = ("timestamp", "unread", "waiter")

    def __init__(self, timestamp: int, unread: dict[SessionChannels, _Unread]) -> None:
        self.timestamp = timestamp
        self.unread = unread
        self.waiter: asyncio.Future[None] | None = None


def may_have_missed(detail: str) -> QueryError:
    """Return the error that terminates a listener which cannot receive all of its notifications in order."""
    return QueryError(
        "terminating connection because it may have missed notifications",
        "57P01",
        detail=detail,
        hint="Connect and LISTEN again, then read the current state.",
    )


class Receiver(Protocol):
    """The interface to a session's connection, for notifications and notices."""

    def wake(self) -> None:
        """Signal that there is something to send: a notification in the inbox, or a running statement's notice."""
        ...

    def end(self, error: QueryError) -> None:
        """Terminate the connection with an error, because the client would miss notifications."""
        ...


class Channels:
    """The listeners of one instance, and the delivery of notifications to them."""

    def __init__(self) -> None:
        self._listeners: dict[tuple[str, str], dict[SessionChannels, None]] = {}
        self.order: CommitOrder[_Arrival] = CommitOrder()
        self._unstamped: dict[Outgoing, Transaction] = {}
        """Announced local commits that had not yet requested their timestamps when `_raise_floors` last ran."""
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self.undecided = 0
        """The number of commits with notifications that are still undecided although their sessions have moved on."""

    def add(self, listener: SessionChannels, database: str, channel: str) -> None:
        """Register a session as a listener on a channel of its database."""
        if (database, channel) not in self._listeners:
            self.announce(database, channel, on=True)
        self._listeners.setdefault((database, channel), {})[listener] = None

    def remove(self, listener: SessionChannels, database: str, channel: str) -> None:
        """Remove a session from the listeners of a channel."""
        listeners = self._listeners[database, channel]
        del listeners[listener]
        if not listeners:
            del self._listeners[database, channel]
            self.announce(database, channel, on=False)

    def announce(self, database: str, channel: str, *, on: bool) -> None:
        """Notify other processes, if any, that a channel has gained its first local listener or lost its last."""

    def announced(self) -> Deliveries:
        """Return the deliveries that must complete before all processes know this one's channels."""
        return []

    async def close(self) -> None:
        """Stop the timer. Called when the instance shuts down, after its sessions have ended."""
        if self._timer is not None:
            self._timer.cancel()

    # ---- local commits ---------------------------------------------------------------------------

    def is_wanted_elsewhere(self, outgoing: Outgoing) -> bool:
        """Whether another process listens to one of a transaction's channels."""
        return False

    def prepare(self, outgoing: Outgoing, transaction: Transaction) -> Deliveries:
        """Announce a commit. It must not allocate its timestamp until the returned deliveries are complete."""
        outgoing.transaction = transaction
        self.order.expect(outgoing, self.order.newest)
        if transaction.has_written:
            self._unstamped[outgoing] = transaction
        return []

    def conclude(self, outgoing: Outgoing, sender: SessionChannels | None, *, committed: bool) -> Deliveries:
        """Deliver a commit's notifications, or withdraw its announcement.

        Returns a future for `sender` to await if it listens to these notifications itself and they are being held back.
        """
        assert outgoing.transaction or not (committed and outgoing.notifications), "each commit is announced"
        self._unstamped.pop(outgoing, None)
        if not committed:
            self._settle(outgoing)
            return []
        arrival = self._arrive(outgoing, outgoing.database, outgoing, outgoing.timestamp)
        if arrival is None or sender not in arrival.unread:
            return []
        arrival.waiter = self._loop.create_future()
        return [arrival.waiter]

    def leave_behind(self, outgoing: Outgoing) -> Callable[[bool], None]:
        """Take over the notifications of an undecided commit, and return a callback for its decision.

        The decision may never arrive, and the announcement delays all other notifications, so it is withdrawn after a
        timeout.
        """
        self.undecided += 1
        withdrawal = self._loop.call_later(HOLD_SECONDS, partial(self.conclude, outgoing, None, committed=False))

        def decided(committed: bool) -> None:
            self.undecided -= 1
            withdrawal.cancel()
            if committed and outgoing.transaction is not None:
                self.prepare(outgoing, outgoing.transaction)  # the announcement may have been withdrawn
            self.conclude(outgoing, None, committed=committed)

        return decided

    # ---- commit ordering -------------------------------------------------------------------------

    def _arrive(self, key: Hashable, database: str, sent: Sent, timestamp: int) -> _Arrival | None:
        """Pass a commit's notifications to their listeners. Returns an `_Arrival` if they had to be queued."""
        by_listener: dict[SessionChannels, dict[str, int]] = {}
        for channel, size in sent.bytes_of.items():
            for listener in self._listeners.get((database, channel), ()):
                by_listener.setdefault(listener, {})[channel] = size
        self.order.settle(key)
        if self.order.try_pass(timestamp):
            for listener, bytes_of in by_listener.items():
                listener.receive(listener.hold(sent, bytes_of), timestamp)
            return None
        arrival = _Arrival(timestamp, {one: one.hold(sent, bytes_of) for one, bytes_of in by_listener.items()})
        if by_listener:
            self.order.add(timestamp, arrival, self._loop.time())
            self._raise_floors()
        self._release()
        return arrival

    def _raise_floors(self) -> None:
        """Raise the floors (lower bounds on the timestamps) of announced commits that have not begun to prewrite.

        These commits have no timestamp yet, so they will get later ones than any commit that has arrived (rule R1). The
        arrived commits then need not wait for them.
        """
        for outgoing, transaction in list(self._unstamped.items()):
            if transaction.is_open or transaction.state is TxnState.COMMITTING:
                self.order.expect(outgoing, self.order.newest)
            else:
                del self._unstamped[outgoing]

    def _settle(self, key: Hashable) -> None:
        self.order.settle(key)
        self._release()

    def _release(self) -> None:
        for arrival in self.order.release(self._loop.time()):
            for listener, unread in arrival.unread.items():
                listener.receive(unread, arrival.timestamp)
            arrival.unread.clear()
            if arrival.waiter is not None:
                arrival.waiter.set_result(None)
        if self._timer is None and (deadline := self.order.deadline) is not None:
            self._timer = self._loop.call_at(deadline, self._on_deadline)

    def _on_deadline(self) -> None:
        self._timer = None
        self._release()

    def usage(self) -> float:
        """Return the usage of the fullest inbox, from 0 to 1."""
        listeners = (listener for on_channel in self._listeners.values() for listener in on_channel)
        return max((listener.inbox_bytes for listener in listeners), default=0) / INBOX_BYTES_MAX


class SessionChannels:
    """One session's channels and inbox, and its transaction's pending LISTEN changes and notifications."""

    def __init__(self, channels: Channels, database: str, process_id: int, begin: Callable[[str], None]) -> None:
        """`begin` takes a command name, and either opens a transaction for it or rejects it."""
        self._channels = channels
        self._database = database
        self._process_id = process_id
        self._begin_transaction = begin
        self.receiver: Receiver | None = None
        """The session's connection, if it can send messages between statements."""
        self.listening: dict[str, int] = {}
        """Maps each channel to a timestamp such that all commits up to it preceded the LISTEN."""
        self.inbox: deque[_Unread] = deque()
        self._held: dict[_Unread, None] = {}
        """Notifications that are waiting for earlier commits before they enter the inbox."""
        self._received = 0
        """The commit timestamp of the notifications that last entered the inbox."""
        self.inbox_bytes = 0
        """The size of the inbox, including held notifications."""
        self.changed = False
        """Whether the transaction has notifications to send or LISTEN changes to apply when it ends."""
        self._changes: list[tuple[str, bool]] = []
        """The uncommitted LISTENs and UNLISTENs, as (channel, listens). "" means all channels."""
        self._sent = Outgoing(database)
        self.deliveries: Deliveries = []
        """The messages to other processes that must arrive before COMMIT is acknowledged."""
        self.relies = False
        """Whether a LISTEN has been acknowledged to the client, which from then on must not miss a notification."""

    def speak(self) -> None:
        """Make the connection send the session's notices soon, rather than at the end of the statement."""
        if self.receiver is not None:
            self.receiver.wake()

    # ---- in a transaction ------------------------------------------------------------------------

    def _begin(self, command: str) -> None:
        self._begin_transaction(command)
        self.changed = True

    def listen(self, channel: str) -> None:
        """Start listening to a channel at commit. Raises: 53400, and 0A000 in a session without a connection."""
        if self.receiver is None:
            raise unsupported("LISTEN in a session that cannot receive messages between statements")
        self._begin("LISTEN")
        self._change(channel, on=True)

    def unlisten(self, channel: str = "") -> None:
        """Stop listening to a channel at commit, or to all channels for ""."""
        if self.listening or self._changes:
            self._begin("UNLISTEN")
            self._change(channel, on=False)

    def _change(self, channel: str, *, on: bool) -> None:
        if on and len(self.listening) + len(self._changes) >= CHANNELS_MAX:
            raise QueryError("too many channels to listen to", "53400", hint="UNLISTEN some of them.")
        self._changes.append((channel, on))

    def notify(self, channel: str, payload: str) -> None:
        """Queue a notification until commit. Raises: 22023, and 54000 if the transaction's limit is exceeded."""
        if not channel:
            raise QueryError("channel name cannot be empty", "22023")
        if len(channel[: CHANNEL_BYTES_MAX + 1].encode()) > CHANNEL_BYTES_MAX:
            raise QueryError("channel name too long", "22023")
        if len(payload[: PAYLOAD_BYTES_MAX + 1].encode()) > PAYLOAD_BYTES_MAX:
            raise QueryError("payload string too long", "22023")
        self._begin("NOTIFY")
        self._sent.add(Notification(self._process_id, channel, payload))

    def mark(self) -> tuple[int, int]:
        """Return a savepoint position for `rollback_to`."""
        return len(self._changes), len(self._sent.notifications)

    def rollback_to(self, mark: tuple[int, int]) -> None:
        """Discard the LISTEN changes and notifications made since a mark."""
        changes, sent = mark
        del self._changes[changes:]
        self._sent.cut(sent)

    # ---- at the end of a transaction -------------------------------------------------------------

    def try_prepare(self, transaction: Transaction) -> bool:
        """Do `prepare` for a transaction with writes, if that needs no waiting. Otherwise return False."""
        if self._sent.notifications:
            if self._channels.is_wanted_elsewhere(self._sent):
                return False
            self._channels.prepare(self._sent, transaction)
        return True

    async def prepare(self, transaction: Transaction) -> None:
        """Announce the transaction's notifications, just before it commits. Raises 57P03."""
        outgoing = self._sent
        if not outgoing.notifications:
            return
        if deliveries := self._channels.prepare(outgoing, transaction):
            await asyncio.wait(deliveries)
        if not transaction.has_written:
            outgoing.allocated = await transaction.coordinator.oracle.next()

    def leave_behind(self) -> Callable[[bool], None]:
        """Detach the notifications of a transaction whose commit is undecided, so that the session can continue.

        Call the returned function with the decision. It sends the notifications if the transaction committed.
        """
        return self._channels.leave_behind(self._take_sent())

    def _take_sent(self) -> Outgoing:
        sent, self._sent = self._sent, Outgoing(self._database)
        return sent

    def transaction_ended(self, *, committed: bool) -> None:
        """Apply the transaction's LISTEN, UNLISTEN and NOTIFY if it committed, and otherwise discard them."""
        self.changed = False
        changes, self._changes = self._changes, []
        outgoing = self._take_sent()
        if committed:
            for channel, on in changes:
                self._carry_out(channel, on=on)
        self.deliveries = self._channels.conclude(outgoing, self, committed=committed)
        if committed and any(on for _, on in changes):
            self.deliveries += self._channels.announced()
        if committed and not self.deliveries:
            self.relies = bool(self.listening)

    async def delivered(self) -> None:
        """Wait until the other processes have received the commit's notifications and its new channels.

        Cancelling this does not stop the messages.
        """
        deliveries, self.deliveries = self.deliveries, []
        try:
            await asyncio.wait(deliveries)
        finally:
            self.relies = bool(self.listening)

    def _carry_out(self, channel: str, *, on: bool) -> None:
        channels, database = self._channels, self._database
        if on:
            self.listening.setdefault(channel, channels.order.newest)
            channels.add(self, database, channel)
            return
        for name in [channel] if channel else list(self.listening):
            if name in self.listening:
                del self.listening[name]
                channels.remove(self, database, name)
                self.inbox_bytes -= sum(unread.bytes_of.pop(name, 0) for unread in chain(self.inbox, self._held))
        self.inbox = deque(unread for unread in self.inbox if unread.bytes_of)

    # ---- the inbox -------------------------------------------------------------------------------

    def hold(self, sent: Sent, bytes_of: dict[str, int]) -> _Unread:
        """Hold a commit's notifications on these channels until `receive`. Terminates the session on overflow."""
        unread = _Unread(iter(sent.notifications), bytes_of)
        self._held[unread] = None
        self.inbox_bytes += sum(bytes_of.values())
        if self.inbox_bytes > INBOX_BYTES_MAX:
            self.end(
                QueryError(
                    "terminating connection because it has not received its notifications",
                    "54000",
                    detail=f"More than {INBOX_BYTES_MAX} bytes of them are waiting.",
                    hint="Read what the server sends, and keep a listening session's transactions short.",
                )
            )
        return unread

    def receive(self, unread: _Unread, timestamp: int) -> None:
        """Move held notifications to the inbox and wake the connection. Terminates the session if out of order."""
        assert self.receiver is not None, "a listener has a connection"
        self._held.pop(unread, None)
        if not unread.bytes_of:
            return
        if timestamp >= self._received:
            self._received = timestamp
            self.inbox.append(unread)
            self.receiver.wake()
        elif all(timestamp <= self.listening[channel] for channel in unread.bytes_of):
            self.inbox_bytes -= sum(unread.bytes_of.values())  # it was committed before the LISTEN
        else:
            self.end(may_have_missed("A commit was decided so late that later notifications had been delivered."))

    def end(self, error: QueryError) -> None:
        """Terminate this listening session with an error."""
        assert self.receiver is not None, "a listener has a connection"
        self.close()
        self.receiver.end(error)

    def take(self, bytes_max: int = INBOX_BYTES_MAX) -> Sequence[Notification]:
        """Remove and return the oldest notifications in the inbox: about `bytes_max` bytes, and at least one."""
        taken: list[Notification] = []
        size = 0
        while self.inbox and size < bytes_max:
            rest, bytes_of = self.inbox[0].rest, self.inbox[0].bytes_of
            found = next(one for one in rest if one.channel in bytes_of)
            taken.append(found)
            size += found.size
            bytes_of[found.channel] -= found.size
            if not bytes_of[found.channel]:
                del bytes_of[found.channel]
            if not bytes_of:
                self.inbox.popleft()
        self.inbox_bytes -= size
        return taken

    def close(self) -> None:
        """Stop listening and empty the inbox, because the session is ending."""
        for channel in self.listening:
            self._channels.remove(self, self._database, channel)
        self.listening.clear()
        self.inbox.clear()
        while self._held:
            self._held.popitem()[0].bytes_of.clear()
        self.inbox_bytes = 0
