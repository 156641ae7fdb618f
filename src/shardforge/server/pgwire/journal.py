"""The messages of a client's present transaction, and their answers: all that a replay needs. PURE.

When the leader is lost, the transaction is lost with it. The gateway then sends the same messages to the next
leader, and compares the answers with those that the client has. If they are the same, the client cannot tell the new
transaction from the old one, and goes on. If they differ, the client is told that its transaction has failed.

Invariant: a replay does not commit before all that the client was told has come again (`replaying`).
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from shardforge.server.pgwire.frontend import Message

BYTES_MAX: Final = 1 << 20
"""A transaction whose messages and answers are larger is not replayed."""
MESSAGE_BYTES: Final = 128
"""The memory that a message takes beside its body."""
REPLAYS_MAX: Final = 6

_ENDING: Final = frozenset(b"QSF")
"""Query, Sync and FunctionCall: each is answered with one ReadyForQuery."""
_BATCHED: Final = frozenset(b"PBDECH")
"""Messages that a Sync is to follow."""
_OF_THE_MOMENT: Final = ("08", "40", "53", "55P03", "57", "58", "72", "XX")
"""Errors that would not come again, such as timeouts and deadlocks: a replay would run the statement to its end."""


class Debt(NamedTuple):
    """The answers that the client waited for when its leader was lost."""

    readies: int
    """How many times ReadyForQuery."""
    midway: bool
    """Whether it had begun another batch of messages."""
    failed: bool
    """Whether it has been told an error since the last ReadyForQuery."""
    status: str
    """The status of the client's transaction."""
    messages: int
    """How many it had sent."""
    statements: dict[bytes, bytes]
    """The statements that the client has prepared."""


class Journal:
    """One client's, over all its leaders."""

    def __init__(self, statements: dict[bytes, bytes], status: str = "I", *, skipping: bool = False) -> None:
        """`status` and `skipping`: where the client is, if that is amid a transaction of which nothing is kept."""
        self.statements = statements
        """The client's prepared statements: by name, the Parse messages."""
        self._before: dict[bytes, bytes | None] = {}
        """The earlier statements under the names that the transaction has changed."""
        self.messages: deque[Message] = deque()
        self._count = 0
        """Messages of the transaction, kept or not."""
        self._first = 0
        """Messages before the transaction."""
        self._ends: deque[int] = deque()
        """After how many messages of the client each ReadyForQuery is due that has yet to come."""
        self._told: list[bytes | memoryview] = []
        self._earlier = 0
        """The number of bytes that have yet to be written of the answers to an earlier transaction."""
        self._expected = memoryview(b"")
        """The answers that the client was told, and the replay has not brought yet."""
        self._message_bytes = self._told_bytes = 0
        self._replays = 0
        self.whole = status == "I" and not skipping
        """Whether the transaction can be replayed."""
        self.changes_restorable = False
        """Whether the transaction is known to have changed those of the session."""
        self.diverged = False
        """Whether a replay has brought other answers."""
        self.midway = skipping
        """Whether the client has begun a batch of messages, and has not sent its Sync."""
        self.failed = skipping
        self.status = status
        self.debt: Debt | None = None
        """The debt of the first loss, as long as the replay has not brought all that the client was told."""

    @property
    def answered(self) -> bool:
        """Whether the client has been told ReadyForQuery behind all that it has sent."""
        return not self._ends and not self.midway

    @property
    def empty(self) -> bool:
        """Whether nothing is under way."""
        return not self._count

    @property
    def only_own(self) -> bool:
        """Whether all answers to earlier transactions have been written."""
        return not self._earlier

    @property
    def replaying(self) -> bool:
        """Whether the client knows more than the replay has brought."""
        return self.debt is not None or self.diverged

    # ---- what the client sends -------------------------------------------------------------------

    def sent(self, message: Message) -> None:
        """The client has sent a message."""
        self._count += 1
        self._await(message[0], self._first + self._count)
        if self.whole:
            self.messages.append(message)
            self._message_bytes += len(message[1]) + MESSAGE_BYTES
            self._limit()

    def _await(self, kind: int, number: int) -> None:
        if kind in _ENDING:
            self._ends.append(number)
            self.midway = False
        elif kind in _BATCHED:
            self.midway = True

    def prepared(self, name: bytes, body: bytes | None) -> None:
        """A statement has been prepared; None: it is closed."""
        self._before.setdefault(name, self.statements.get(name))
        _put(self.statements, name, body)

    # ---- what it is told -------------------------------------------------------------------------

    def tell(self, data: bytes | memoryview) -> bytes | memoryview:
        """The part of these answers that the client does not have yet."""
        if self.replaying:
            data = self._compared(bytes(data))
        earlier = min(self._earlier, len(data))
        self._earlier -= earlier
        if len(data) > earlier and self.whole:
            self._told.append(data[earlier:])
            self._told_bytes += len(data) - earlier
            self._limit()
        return data

    def _compared(self, data: bytes) -> bytes:
        known = min(len(data), len(self._expected))
        if self.diverged or data[:known] != self._expected[:known]:
            self.diverged = True
            return b""
        self._expected = self._expected[known:]
        if not self._expected:
            self.debt = None
        return data[known:]

    def error(self, sqlstate: str) -> None:
        """A statement has failed."""
        self.failed = True
        if sqlstate.startswith(_OF_THE_MOMENT):
            self.spoil()

    def ignored(self) -> None:
        """A message that asks for ReadyForQuery gets none: it came amid a COPY, or behind an error."""
        self._ends.popleft()

    def ready(self, status: str, unwritten: int) -> None:
        """ReadyForQuery is the last of so many bytes that have yet to be written."""
        end = self._ends.popleft()
        self.status, self.failed = status, False
        if status == "I":
            self._begin(end - self._first, unwritten)

    def ended(self, unwritten: int) -> None:
        """The transaction has ended with the last message, amid a batch."""
        self.status = "I"
        self._begin(self._count, unwritten)

    def _begin(self, done: int, unwritten: int) -> None:
        """Forget so many messages: another transaction begins behind them."""
        if self.replaying:
            self.diverged = True
            return
        self._first += done
        self._count -= done
        if not self._count:
            self.messages.clear()
            self._message_bytes, self.whole = 0, True
        while len(self.messages) > self._count:
            self._message_bytes -= len(self.messages.popleft()[1]) + MESSAGE_BYTES
        self._before.clear()
        self._told.clear()
        self.changes_restorable = False
        self._earlier, self._told_bytes, self._replays = unwritten, 0, 0

    def _limit(self) -> None:
        if self._message_bytes + self._told_bytes > BYTES_MAX and not self.replaying:
            self.spoil()

    def spoil(self) -> None:
        """The transaction is not to be replayed."""
        if self.replaying:
            self.diverged = True
            return
        self.whole = False
        self.messages.clear()
        self._told.clear()
        self._message_bytes = self._told_bytes = 0

    # ---- when the leader is lost -----------------------------------------------------------------

    def owed(self, status: str) -> Debt:
        """The answers that the client waits for. `status`: of its transaction, unless this was a replay."""
        return self.debt or Debt(len(self._ends), self.midway, self.failed, status, self._count, dict(self.statements))

    def replay(self, debt: Debt) -> int:
        """Go back to the transaction's beginning; the number of this replay, or 0 if there can be none."""
        if not self.whole or self.diverged or self._replays >= REPLAYS_MAX:
            return 0
        self._replays += 1
        self._expected = memoryview(b"".join(self._told))
        self.debt = debt if self._expected else None
        for name, body in self._before.items():
            _put(self.statements, name, body)
        self._before.clear()
        self._ends.clear()
        self.status, self.failed = "I", False
        for number, (kind, _) in enumerate(self.messages, self._first + 1):
            self._await(kind, number)
        return self._replays


def _put(statements: dict[bytes, bytes], name: bytes, body: bytes | None) -> None:
    if body is None:
        statements.pop(name, None)
    else:
        statements[name] = body
