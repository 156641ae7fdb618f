"""LISTEN and NOTIFY within one process: the listeners, the notifications of open transactions, and the inboxes.

All of this is in memory, and `notifications` joins it to the other processes. A transaction's notifications go out once
its commit is certain, in the order in which commits are answered. Its LISTEN takes effect at the same moment.

Each session has an inbox, which its connection empties between transactions (`server.pgwire.delivery`). A sender never
waits for a listener: a session whose inbox is full is ended.

Source: PostgreSQL 15, NOTIFY, LISTEN; src/backend/commands/async.c.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol, TypeAlias

from shardforge.errors import QueryError, unsupported

PAYLOAD_BYTES_MAX: Final = 7999
CHANNEL_BYTES_MAX: Final = 63
CHANNELS_MAX: Final = 10_000
"""The most channels that a session listens to, and the most changes of them in a transaction."""
SENT_BYTES_MAX: Final = 8 * 1024 * 1024
"""The largest size of a transaction's notifications."""
INBOX_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size of a session's inbox: room for the largest transaction's notifications, and as much again."""
_OVERHEAD_BYTES: Final = 64
"""The cost of a notification beside its texts."""

Deliveries: TypeAlias = list[asyncio.Future[None]]
"""Each future is done when another process has what it was sent."""


class Notification(NamedTuple):
    """A message to listeners: the sender, the channel, and a text."""

    process_id: int
    channel: str
    payload: str

    @property
    def size(self) -> int:
        """The approximate size in bytes, which counts towards the limits."""
        return len(self.channel) + len(self.payload) + _OVERHEAD_BYTES


class Sent:
    """The notifications of one transaction, in order. Each is sent once."""

    def __init__(self) -> None:
        self.notifications: dict[Notification, None] = {}
        self.bytes = 0
        self.bytes_of: defaultdict[str, int] = defaultdict(int)
        """The size of the notifications, by channel."""

    def add(self, notification: Notification) -> None:
        """Add a notification, unless an equal one is there. Raises: 54000 for more than a transaction may send."""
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


class _Unread(NamedTuple):
    """The notifications of one transaction that a listener has not read. All listeners share them."""

    rest: Iterator[Notification]
    bytes_of: dict[str, int]
    """Their size by channel, for the channels that the listener listens to. It is never empty."""


class Receiver(Protocol):
    """A session's connection, as far as notifications and notices go."""

    def wake(self) -> None:
        """Note that there is something to send: a notification in the inbox, or a notice of a running statement."""
        ...

    def end(self, error: QueryError) -> None:
        """End the connection with an error, because the client would miss notifications."""
        ...


class Channels:
    """The listeners of one instance."""

    def __init__(self) -> None:
        self._listeners: dict[tuple[str, str], dict[SessionChannels, None]] = {}
        self.undecided = 0
        """How many commits with notifications are not decided yet, though their sessions have gone on."""

    def add(self, listener: SessionChannels, database: str, channel: str) -> None:
        """Make a session a listener of a channel of its database."""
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
        """Tell other processes, if there are any, that a channel has its first listener here or has lost its last."""

    def announced(self) -> Deliveries:
        """Return the deliveries after which all processes know the channels of this one."""
        return []

    async def close(self) -> None:
        """Stop when the instance ends, after its sessions. Only a subclass has something to do here."""

    def publish(self, database: str, sent: Sent) -> Deliveries:
        """Put the notifications of a committed transaction into their listeners' inboxes."""
        told: defaultdict[SessionChannels, dict[str, int]] = defaultdict(dict)
        for channel, size in sent.bytes_of.items():
            for listener in self._listeners.get((database, channel), ()):
                told[listener][channel] = size
        for listener, bytes_of in told.items():
            listener.receive(_Unread(iter(sent.notifications), bytes_of))
        return []

    def usage(self) -> float:
        """Return how full the fullest inbox is, from 0 to 1."""
        listeners = (listener for those in self._listeners.values() for listener in those)
        return max((listener.inbox_bytes for listener in listeners), default=0) / INBOX_BYTES_MAX


class SessionChannels:
    """One session's channels, its inbox, and the changes and notifications of its transaction."""

    def __init__(self, channels: Channels, database: str, process_id: int, begin: Callable[[str], None]) -> None:
        """`begin` opens a transaction for the command that it is given, or refuses the command."""
        self._channels = channels
        self._database = database
        self._process_id = process_id
        self._begin_transaction = begin
        self.receiver: Receiver | None = None
        """The session's connection, if it can send something between two statements."""
        self.listening: dict[str, None] = {}
        self.inbox: deque[_Unread] = deque()
        self.inbox_bytes = 0
        self.changed = False
        """Whether the transaction has something to send or to change at its end."""
        self._changes: list[tuple[str, bool]] = []
        """The LISTENs and UNLISTENs that await the commit, as (channel, listens). "" stands for all channels."""
        self._sent = Sent()
        self.deliveries: Deliveries = []
        """The messages to other processes that must arrive before COMMIT is answered."""
        self.relies = False
        """Whether a LISTEN was answered, so that the client counts on missing nothing."""

    def speak(self) -> None:
        """Have the connection send the session's notices soon, and not only at the end of the statement."""
        if self.receiver is not None:
            self.receiver.wake()

    # ---- in a transaction ------------------------------------------------------------------------

    def _begin(self, command: str) -> None:
        self._begin_transaction(command)
        self.changed = True

    def listen(self, channel: str) -> None:
        """Listen to a channel from the commit on. Raises: 53400, and 0A000 in a session without a connection."""
        if self.receiver is None:
            raise unsupported("LISTEN in a session that nothing can be sent to between its statements")
        self._begin("LISTEN")
        self._change(channel, on=True)

    def unlisten(self, channel: str = "") -> None:
        """Stop listening to a channel from the commit on, or to all channels for ""."""
        if self.listening or self._changes:
            self._begin("UNLISTEN")
            self._change(channel, on=False)

    def _change(self, channel: str, *, on: bool) -> None:
        if on and len(self.listening) + len(self._changes) >= CHANNELS_MAX:
            raise QueryError("too many channels to listen to", "53400", hint="UNLISTEN some of them.")
        self._changes.append((channel, on))

    def notify(self, channel: str, payload: str) -> None:
        """Queue a notification for the commit. Raises: 22023, and 54000 for more than a transaction may send."""
        if not channel:
            raise QueryError("channel name cannot be empty", "22023")
        if len(channel[: CHANNEL_BYTES_MAX + 1].encode()) > CHANNEL_BYTES_MAX:
            raise QueryError("channel name too long", "22023")
        if len(payload[: PAYLOAD_BYTES_MAX + 1].encode()) > PAYLOAD_BYTES_MAX:
            raise QueryError("payload string too long", "22023")
        self._begin("NOTIFY")
        self._sent.add(Notification(self._process_id, channel, payload))

    def mark(self) -> tuple[int, int]:
        """Return the position that `rollback_to` takes for a savepoint made now."""
        return len(self._changes), len(self._sent.notifications)

    def rollback_to(self, mark: tuple[int, int]) -> None:
        """Forget the changes and notifications that came after a mark."""
        changes, sent = mark
        del self._changes[changes:]
        self._sent.cut(sent)

    def leave_behind(self) -> Callable[[bool], None]:
        """Take the notifications of a transaction whose commit is undecided, so that the session can go on.

        Call the returned function with the decision. It sends them if the transaction has committed.
        """
        channels, database, sent = self._channels, self._database, self._take_sent()
        channels.undecided += 1

        def decided(committed: bool) -> None:
            channels.undecided -= 1
            if committed:
                channels.publish(database, sent)

        return decided

    def _take_sent(self) -> Sent:
        sent, self._sent = self._sent, Sent()
        return sent

    def transaction_ended(self, *, committed: bool) -> None:
        """Carry out the transaction's LISTEN, UNLISTEN and NOTIFY if it has committed, and otherwise forget them."""
        self.changed = False
        changes, self._changes = self._changes, []
        sent = self._take_sent()
        if committed:
            for channel, on in changes:
                self._carry_out(channel, on=on)
            self.deliveries = self._channels.publish(self._database, sent)
            if any(on for _, on in changes):
                self.deliveries += self._channels.announced()
            if not self.deliveries:
                self.relies = bool(self.listening)

    async def delivered(self) -> None:
        """Return when the other processes have the commit's notifications, and know its new channels.

        The messages go on after a cancellation.
        """
        deliveries, self.deliveries = self.deliveries, []
        try:
            await asyncio.wait(deliveries)
        finally:
            self.relies = bool(self.listening)

    def _carry_out(self, channel: str, *, on: bool) -> None:
        channels, database = self._channels, self._database
        if on:
            self.listening[channel] = None
            channels.add(self, database, channel)
            return
        for name in [channel] if channel else list(self.listening):
            if name in self.listening:
                del self.listening[name]
                channels.remove(self, database, name)
                self.inbox_bytes -= sum(unread.bytes_of.pop(name, 0) for unread in self.inbox)
        self.inbox = deque(unread for unread in self.inbox if unread.bytes_of)

    # ---- the inbox -------------------------------------------------------------------------------

    def receive(self, unread: _Unread) -> None:
        """Put notifications into the inbox, and wake the connection. End the session if the inbox is full."""
        assert self.receiver is not None, "who listens has a connection"
        self.inbox.append(unread)
        self.inbox_bytes += sum(unread.bytes_of.values())
        if self.inbox_bytes <= INBOX_BYTES_MAX:
            self.receiver.wake()
            return
        self.end(
            QueryError(
                "terminating connection because it has not received its notifications",
                "54000",
                detail=f"More than {INBOX_BYTES_MAX} bytes of them are waiting.",
                hint="Read what the server sends, and keep a listening session's transactions short.",
            )
        )

    def end(self, error: QueryError) -> None:
        """End this listening session with an error."""
        assert self.receiver is not None, "who listens has a connection"
        self.close()
        self.receiver.end(error)

    def take(self, bytes_max: int = INBOX_BYTES_MAX) -> Sequence[Notification]:
        """Remove the oldest notifications from the inbox and return them: about `bytes_max`, and one at least."""
        taken: list[Notification] = []
        size = 0
        while self.inbox and size < bytes_max:
            rest, bytes_of = self.inbox[0]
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
        """Stop listening and empty the inbox, because the session ends."""
        for channel in self.listening:
            self._channels.remove(self, self._database, channel)
        self.listening.clear()
        self.inbox.clear()
        self.inbox_bytes = 0
