"""Reserves memory for the messages of logged-in clients before their bytes are read.

When a protocol learns the length of a long message, it calls `try_expect` or `expect` to reserve memory from the node's
budget. It calls `watch` while the bytes arrive, and `arrived` once they have. `hold` accounts for the messages that are
received but not yet answered.

Invariant: a message longer than `SHORT_BYTES` is read only after the budget has granted the memory for all its copies.
A stalled message keeps that memory only while no one else is waiting for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from shardforge import unpatched
from shardforge.errors import QueryError
from shardforge.scheduler.budget import WAIT_SECONDS, Budget
from shardforge.scheduler.heap import trim
from shardforge.scheduler.metering import MARGIN_PART, POLL_SECONDS, measured_room
from shardforge.server.formats import LARGE_BYTES

COPIES: Final = 4
"""A message is held in four forms: as received, as fields, as decoded values, and as the row that stores them."""
LONE_COPIES: Final = 3
"""The peak number of those copies for a single message, which is all that a message needs if no other is in memory.

A series of messages needs one more, because the last copy is freed only after the next message has begun.
"""
TEXT_COPIES: Final = 7
"""The number of copies for SQL text. The parser makes more, in one step that the memory check cannot interrupt."""
SHORT_BYTES: Final = 64 << 10
"""The bytes that a connection may buffer without a reservation."""
TRIM_POLLS: Final = 10
PROGRESS_SECONDS: Final = 1.0
PROGRESS_BYTES: Final = 32 << 10
PROGRESS_DIVISOR: Final = 200
"""An interval is slow if a message advances by less than `PROGRESS_BYTES`, or than its length divided by this
number.
"""
SLOW_INTERVALS_MAX: Final = 3
"""A message has stalled after this many consecutive slow intervals. A busy event loop can cause a single one."""


class Reservation:
    """The memory reserved for the messages of one connection or one call."""

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self.size = 0
        self._arriving = 0
        """The part of `size` that is for the message being received."""
        self._watch: asyncio.TimerHandle | None = None

    def hold(self, size: int) -> bool:
        """Account for `size` bytes of received messages. Returns False if the caller should stop reading ahead.

        All connections together read ahead by at most a sixteenth of the limit.
        """
        budget = self._budget
        self._resize(size + self._arriving)
        return budget.messages <= budget.limit // MARGIN_PART

    def try_expect(self, length: int, copies: int = COPIES) -> bool:
        """Reserve memory for a message of `length` bytes if there is room now. Raises 53200 if it can never fit."""
        budget, size = self._budget, length * copies
        # Messages can always use a sixteenth of the limit, regardless of the budget's other users.
        if budget.messages + size > budget.limit // MARGIN_PART and not self._has_room(length, copies):
            return False
        self._arriving += size
        budget.arriving += size
        self._resize(self.size + size)
        return True

    def _has_room(self, length: int, copies: int) -> bool:
        budget, measured = self._budget, measured_room()
        margin = budget.limit // MARGIN_PART
        spare = margin if length > LARGE_BYTES else 0  # a large message must not block moderate ones
        needed = length * copies + spare
        if measured is None:
            if needed > budget.room_for_messages:
                raise self._refusal(length)
            return needed <= budget.free
        # The budget's free space is pessimistic, because it assumes that the caches are full. So while other messages
        # hold little memory, this message may use the memory that is measured as free.
        lone_bytes = length * (LONE_COPIES if copies == COPIES else copies)
        if lone_bytes > budget.limit - budget.users["program"]():
            raise self._refusal(length)
        if budget.messages <= margin:
            return lone_bytes + spare <= measured
        return needed <= min(budget.free, measured - budget.messages)

    async def expect(self, length: int, copies: int = COPIES) -> None:
        """Reserve memory for a message of `length` bytes, waiting for others to release some. Raises 53200."""
        with self._budget.awaited():
            for poll in range(int(WAIT_SECONDS / POLL_SECONDS)):
                if self.try_expect(length, copies):
                    return
                if poll % TRIM_POLLS == 0 and self._budget.messages <= self._budget.limit // MARGIN_PART:
                    await asyncio.to_thread(trim)  # freed memory may not have been returned to the system yet
                await unpatched.sleep(POLL_SECONDS)
        raise self._refusal(length)

    def watch(self, length: int, received: Callable[[], int | None], refuse: Callable[[QueryError], None]) -> None:
        """Call `refuse` if the expected message stalls while others are waiting for memory.

        `received` returns the bytes received so far, or None while the node is assembling a complete message.
        """
        loop, step = asyncio.get_running_loop(), max(PROGRESS_BYTES, length // PROGRESS_DIVISOR)

        def check(before: int, slow: int) -> None:
            now = received()
            slow = 0 if now is None or now - before >= step else slow + 1
            if slow >= SLOW_INTERVALS_MAX and self._budget.waiting:
                self._budget.messages_refused_total += 1
                detail = f"A message of {length} bytes arrived too slowly while others waited for its memory."
                refuse(QueryError("out of memory", "53200", detail=detail, hint="Retry the statement."))
            else:
                self._watch = loop.call_later(PROGRESS_SECONDS, check, before if now is None else now, slow)

        if self._watch is None and self._arriving:
            self._watch = loop.call_later(PROGRESS_SECONDS, check, received() or 0, 0)

    def arrived(self) -> None:
        """Record that the expected message has arrived. Its memory stays reserved until the next `hold`."""
        self._budget.arriving -= self._arriving
        self._arriving = 0
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None

    def release(self) -> None:
        """Release all reserved memory."""
        self.arrived()
        self._resize(0)

    def _resize(self, size: int) -> None:
        margin = self._budget.limit // MARGIN_PART
        if size > margin:  # cap the charge, so that a huge message leaves room for moderate ones
            size = min(size, max(self._budget.room_for_messages - margin, margin + 1))
        growth, self.size = size - self.size, size
        self._budget.messages += growth
        if growth < 0:
            self._budget.given_back.send()

    def _refusal(self, length: int) -> QueryError:
        self._budget.messages_refused_total += 1
        return QueryError(
            "out of memory",
            "53200",
            detail=f"The {self._budget.limit} bytes of cluster.memory have no room for a message of {length} bytes.",
            hint="Send smaller messages or fewer at once, or give the node more memory.",
        )


def too_long(maximum: int) -> QueryError:
    """Return the error for a message that exceeds its protocol's limit."""
    return QueryError(f"the message is longer than the maximum of {maximum} bytes", "54000")
