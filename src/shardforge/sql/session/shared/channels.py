"""LISTEN and NOTIFY: who listens to what, what transactions are about to send, and what sessions are still to be told.

All of it is in the memory of the session's process; `cluster.notifications` joins the processes.
What a transaction sends goes out once it is committed for good, in the order in which commits are answered; what it
listens to counts from then on. Each session has an inbox, which its connection empties between transactions (`delivery`
of the protocol). Nobody waits for a listener: one whose inbox is full is ended.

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
        """Bytes, about: what limits are counted in."""
        return len(self.channel) + len(self.payload) + _OVERHEAD_BYTES


class Sent:
    """The notifications of one transaction, in order. Each is sent once."""

    def __init__(self) -> None:
        self.notifications: dict[Notification, None] = {}
        self.bytes = 0
        self.bytes_of: defaultdict[str, int] = defaultdict(int)
        """The size of the notifications, by channel."""

    def add(self, notification: Notification) -> None:
        """Raises: 54000 for more than a transaction may send."""
        if notification in self.notifications:
            return
        if self.bytes + notification.size > SENT_BYTES_MAX:
            raise QueryError("too many notifications in the NOTIFY queue", "54000")
        self.notifications[notification] = None
        self._count(notification.channel, notification.size)

    def cut(self, count: int) -> None:
        """Keep the first so many."""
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
    """Their size by channel, for the channels that it listens to; never empty."""


class Receiver(Protocol):
    """A session's connection, as far as notifications and notices go."""

    def wake(self) -> None:
        """There is something in the inbox, or a notice amid a statement."""
        ...

    def end(self, error: QueryError) -> None:
        """End the connection, because it cannot be told everything."""
        ...


class Channels:
    """The listeners of one instance."""

    def __init__(self) -> None:
        self._listeners: dict[tuple[str, str], dict[SessionChannels, None]] = {}
        self.undecided = 0
        """How many commits with notifications are not decided yet, though their sessions have gone on."""

    def add(self, listener: SessionChannels, database: str, channel: str) -> None:
        """A session listens to a channel of its database."""
        if (database, channel) not in self._listeners:
            self.announce(database, channel, on=True)
        self._listeners.setdefault((database, channel), {})[listener] = None

    def remove(self, listener: SessionChannels, database: str, channel: str) -> None:
        """A session no longer listens to a channel."""
        listeners = self._listeners[database, channel]
        del listeners[listener]
        if not listeners:
            del self._listeners[database, channel]
            self.announce(database, channel, on=False)

    def announce(self, database: str, channel: str, *, on: bool) -> None:
        """Tell other processes, if there are any, that a channel has its first listener here or has lost its last."""

    def announced(self) -> Deliveries:
        """The deliveries after which all processes know the channels of this one."""
        return []

    async def close(self) -> None:
        """The instance ends, after its sessions."""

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
        """How full the fullest inbox is, from 0 to 1."""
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
        """Set by a connection that can be told something between statements."""
        self.listening: dict[str, None] = {}
        self.inbox: deque[_Unread] = deque()
        self.inbox_bytes = 0
        self.changed = False
        """Whether the transaction has something to send or to change at its end."""
        self._changes: list[tuple[str, bool]] = []
        """(channel, listen or not), "" for all: to be carried out at commit."""
        self._sent = Sent()
        self.deliveries: Deliveries = []
        """COMMIT is answered after these."""
        self.relies = False
        """Whether a LISTEN was answered, so that the client counts on missing nothing."""

    def speak(self) -> None:
        """Let the client hear of the session's notices soon, not only at the end of the statement."""
        if self.receiver is not None:
            self.receiver.wake()

    # ---- in a transaction ------------------------------------------------------------------------

    def _begin(self, command: str) -> None:
        self._begin_transaction(command)
        self.changed = True

    def listen(self, channel: str) -> None:
        """Be told of a channel's notifications, from the commit on. Raises: 53400; 0A000 without a connection."""
        if self.receiver is None:
            raise unsupported("LISTEN in a session that nothing can be sent to between its statements")
        self._begin("LISTEN")
        self._change(channel, on=True)

    def unlisten(self, channel: str = "") -> None:
        """Stop listening to a channel, from the commit on; "": to all."""
        if self.listening or self._changes:
            self._begin("UNLISTEN")
            self._change(channel, on=False)

    def _change(self, channel: str, *, on: bool) -> None:
        if on and len(self.listening) + len(self._changes) >= CHANNELS_MAX:
            raise QueryError("too many channels to listen to", "53400", hint="UNLISTEN some of them.")
        self._changes.append((channel, on))

    def notify(self, channel: str, payload: str) -> None:
        """Send at commit. Raises: 22023; 54000 for more than a transaction may send."""
        if not channel:
            raise QueryError("channel name cannot be empty", "22023")
        if len(channel[: CHANNEL_BYTES_MAX + 1].encode()) > CHANNEL_BYTES_MAX:
            raise QueryError("channel name too long", "22023")
        if len(payload[: PAYLOAD_BYTES_MAX + 1].encode()) > PAYLOAD_BYTES_MAX:
            raise QueryError("payload string too long", "22023")
        self._begin("NOTIFY")
        self._sent.add(Notification(self._process_id, channel, payload))

    def mark(self) -> tuple[int, int]:
        """Where a savepoint is."""
        return len(self._changes), len(self._sent.notifications)

    def rollback_to(self, mark: tuple[int, int]) -> None:
        """Forget what came after a savepoint."""
        changes, sent = mark
        del self._changes[changes:]
        self._sent.cut(sent)

    def leave_behind(self) -> Callable[[bool], None]:
        """Take what the transaction sends, whose commit is not decided yet. Tell the result whether it committed."""
        channels, database, sent = self._channels, self._database, self._take()
        channels.undecided += 1

        def decided(committed: bool) -> None:
            channels.undecided -= 1
            if committed:
                channels.publish(database, sent)

        return decided

    def _take(self) -> Sent:
        sent, self._sent = self._sent, Sent()
        return sent

    def transaction_ended(self, *, committed: bool) -> None:
        """Carry out what the transaction wanted, or forget it."""
        self.changed = False
        changes, self._changes = self._changes, []
        sent = self._take()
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
        """Something is to be told; a session that has too much of that is ended."""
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
        """End the session, which listens."""
        assert self.receiver is not None, "who listens has a connection"
        self.close()
        self.receiver.end(error)

    def take(self, bytes_max: int = INBOX_BYTES_MAX) -> Sequence[Notification]:
        """The oldest of what is to be told, out of the inbox: one at least, if there is any."""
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
        """The session ends: it listens to nothing, and is told nothing."""
        for channel in self.listening:
            self._channels.remove(self, self._database, channel)
        self.listening.clear()
        self.inbox.clear()
        self.inbox_bytes = 0
