"""Admission control that limits the memory of connections that have not logged in, on all ports together.

These connections form the *lobby*, and share one memory budget, so that a flood of them cannot exhaust the process's
memory. The listener takes a `Ticket` for each connection that it accepts. The ticket passes through three states:

1. *Silent*: the client has sent nothing yet.
2. *Queued*: its first bytes have arrived, but nothing is read until the budget has room for its buffers.
3. *Served*: its memory is charged to the budget, and its protocol runs the login.

A ticket is released at login, or when its socket closes. Client addresses are served round-robin, and each protocol has
a small reserve.

A full budget never locks out new connections. While any are queued, a periodic tick evicts the served connections that
have gone longest without progress. The longer the queue has waited, the shorter the timeout (*patience*) for each step
of a login, down to `PATIENCE_SECONDS_MIN`. If the delay is the node's own, as during a password check, the timeout is
restarted instead (a *reprieve*), up to `STEPS_MAX` times.
"""

from __future__ import annotations

import asyncio
import enum
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import chain, islice, takewhile
from math import inf
from typing import Final

LIMIT_DIVISOR: Final = 10
"""The budget is a tenth of the process's memory limit, up to `BYTES_MAX`."""
BYTES_MAX: Final = 256 << 20
CONNECTIONS_MAX: Final = 4096
"""Beyond this number, connections wait in the kernel's backlog. A silent or queued one takes about 2 kB here."""
PLAIN_BYTES: Final = 96 << 10
"""The charge for a connection without TLS: the memory of its objects, plus `ALLOWANCE_BYTES`."""
TLS_BYTES: Final = PLAIN_BYTES + (288 << 10)
"""The charge for a TLS connection, for which the event loop allocates another 256 kB."""
GRPC_BYTES: Final = 256 << 10
"""The additional charge for gRPC: the local connection that forwards it to the grpcio server, and its first call."""
ALLOWANCE_BYTES: Final = 64 << 10
"""The bytes that a protocol may buffer without a further charge. Every login fits within this."""

PATIENCE_SECONDS_MAX: Final = 2.0
PATIENCE_SECONDS_MIN: Final = 0.4
PATIENCE_TICKS: Final = 12
"""The minimum number of ticks before an eviction.

A login step takes several event loop iterations, and the client is not at fault if those are slow.
"""
QUEUE_SECONDS: Final = 6.0
"""The timeout shrinks linearly as the oldest queued connection waits, and would reach zero after this time."""
STEPS_MAX: Final = 3
"""The maximum number of login steps, and of reprieves, that restart a timeout. So no client keeps its slot forever."""
TICK_SECONDS: Final = 0.025
EVICTIONS_MAX: Final = 8
"""The maximum number of evictions per tick, so that the handshakes that follow do not block the event loop."""


class Kind(enum.Enum):
    """The protocol of a connection."""

    POSTGRES = enum.auto()
    GRPC = enum.auto()
    PEER = enum.auto()
    HTTP = enum.auto()


class Ticket:
    """One connection's share of the budget. A ticket without a lobby, as after the login, imposes no limit."""

    def __init__(self, lobby: Lobby | None = None, close: Callable[[], None] | None = None) -> None:
        self.lobby = lobby
        self.close = close
        """Closes the connection immediately. None after the release, so that no reference cycle retains its buffers."""
        self.kind = Kind.POSTGRES
        self.base = 0
        """The base charge for the connection itself, in bytes."""
        self.size = 0
        """The current charge, in bytes."""
        self.since = 0.0
        """The time when it entered its current state, or last made progress."""
        self.steps = 0
        self.delays = 0
        """The number of node operations that the client is currently waiting for."""
        self.reprieves = 0
        """The number of times that the connection was not evicted, because it was waiting for the node.

        When this rises, `authentication` stops delaying the connection's throttled password checks.
        """

        self.is_spared = False
        self._hashing: asyncio.Lock | None = None

    def attach(self, close: Callable[[], None]) -> None:
        """Replace the callback that closes the connection."""
        if self.lobby is not None:
            self.close = close

    def advance(self) -> None:
        """Record that the client has completed a step of its login."""
        if self.steps < STEPS_MAX:
            self.steps += 1
            self.renew()

    def renew(self) -> None:
        """Restart the timeout because the node has made progress for this client.

        Unlike `advance`, this has no limit, so call it only for events that the client cannot trigger at will.
        """
        if self.lobby is not None:
            self.lobby.renew(self)

    def hold(self, size: int) -> bool:
        """Set the charge for a total of `size` buffered bytes. Returns False, without a change, if there is no room."""
        return self.lobby is None or self.lobby.resize(self, self.base + max(size - ALLOWANCE_BYTES, 0))

    @contextmanager
    def delayed(self) -> Iterator[None]:
        """Mark the client as waiting for the node during the block, for example for its password to be judged."""
        self.delays += 1
        try:
            yield
        finally:
            self.delays -= 1

    @contextmanager
    def spared(self) -> Iterator[None]:
        """Prevent eviction during the block. The client must not be able to prolong or repeat this wait."""
        self.is_spared = True
        try:
            yield
        finally:
            self.is_spared = False
            self.renew()

    @asynccontextmanager
    async def hashing(self) -> AsyncIterator[None]:
        """Let a connection hash one password at a time. It cannot be evicted while its first one is hashed."""
        if self.lobby is None:
            yield
        elif self._hashing is None:
            self._hashing = asyncio.Lock()
            async with self._hashing:
                with self.spared():
                    yield
        else:
            async with self._hashing:
                yield

    def release(self) -> None:
        """Release the ticket, because the client has logged in or disconnected."""
        if self.lobby is not None:
            self.lobby.remove(self)


NO_TICKET: Final = Ticket()
"""The ticket for a connection that no listener accepted, as in the simulator."""

_Line = tuple[Kind, str]
"""The key of a queue: a protocol and a client address."""


class Lobby:
    """The connections of one process that have not logged in."""

    def __init__(self, memory_limit: int) -> None:
        limit = min(memory_limit // LIMIT_DIVISOR, BYTES_MAX)
        self._reserve = limit // 16
        self._growth_limit = limit - len(Kind) * self._reserve
        self._admission_limit = limit * 5 // 8
        """The limit for admissions. The rest of the budget lets already admitted connections grow."""
        self.used = 0
        self.evicted_total = 0
        self._used_by: Counter[Kind] = Counter()
        self._silent: dict[Ticket, None] = {}
        """The tickets of connections that have sent nothing. Like the next two dicts, it is in `since` order."""
        self._queued: dict[Ticket, _Line] = {}
        self._served: dict[Ticket, None] = {}
        self._queues: dict[_Line, dict[Ticket, Callable[[], None]]] = {}
        """The queued tickets, each with its start callback. The queue that is served next comes first."""
        self._tick: asyncio.TimerHandle | None = None
        self._tick_times = deque([-inf], PATIENCE_TICKS)
        """The times of the most recent ticks."""

    def __len__(self) -> int:
        return len(self._silent) + len(self._queued) + len(self._served)

    @property
    def queued(self) -> int:
        """The number of connections that wait for room."""
        return len(self._queued)

    @property
    def is_full(self) -> bool:
        """Whether no further connection should be accepted."""
        return len(self) >= CONNECTIONS_MAX

    def enter(self, close: Callable[[], None]) -> Ticket:
        """Return a ticket for a newly accepted connection."""
        ticket = Ticket(self, close)
        ticket.since = _now()
        self._silent[ticket] = None
        return ticket

    def request(self, ticket: Ticket, kind: Kind, host: str, size: int, start: Callable[[], None]) -> None:
        """Call `start` once `size` bytes are reserved for a connection that has sent its first bytes."""
        del self._silent[ticket]
        ticket.kind, ticket.base, ticket.since = kind, size, _now()
        self._queued[ticket] = queue_key = kind, host
        self._queues.setdefault(queue_key, {})[ticket] = start
        if self._tick is None or self._used_by[kind] + size <= self._reserve:
            self._admit()

    def renew(self, ticket: Ticket) -> None:
        """Restart the timeout of a served ticket."""
        del self._served[ticket]
        ticket.since = _now()
        self._served[ticket] = None

    def resize(self, ticket: Ticket, size: int) -> bool:
        """Change the charge of a served ticket, if there is room."""
        growth = size - ticket.size
        if growth > 0 and not self._fits(ticket.kind, growth, self._growth_limit):
            return False
        self._charge(ticket, size)
        return True

    def remove(self, ticket: Ticket) -> None:
        """Remove a ticket, whatever its state."""
        ticket.lobby = ticket.close = None
        ticket.reprieves = 0
        self._silent.pop(ticket, None)
        self._served.pop(ticket, None)
        self._charge(ticket, 0)
        if ticket in self._queued:
            self._dequeue(ticket)
        elif self._queued:  # deferred, because the caller may be closing a socket
            asyncio.get_running_loop().call_soon(self._admit)

    def shed(self) -> None:
        """Evict connections that have stalled for the minimum timeout, because there are too many connections."""
        before = _now() - PATIENCE_SECONDS_MIN
        for ticket in list(
            islice(chain(_stalled(self._silent, before), _stalled(self._served, before)), EVICTIONS_MAX)
        ):
            self._evict(ticket)

    def _fits(self, kind: Kind, size: int, limit: int) -> bool:
        return self.used + size <= limit or self._used_by[kind] + size <= self._reserve

    def _charge(self, ticket: Ticket, size: int) -> None:
        self.used += size - ticket.size
        self._used_by[ticket.kind] += size - ticket.size
        ticket.size = size

    def _dequeue(self, ticket: Ticket) -> Callable[[], None]:
        queue_key = self._queued.pop(ticket)
        start = self._queues[queue_key].pop(ticket)
        if not self._queues[queue_key]:
            del self._queues[queue_key]
        return start

    def _admit(self) -> None:
        while (ticket := self._next()) is not None:
            _, host = self._queued[ticket]
            for queue_key in self._queues_of(host):
                self._queues[queue_key] = self._queues.pop(queue_key)
            start = self._dequeue(ticket)
            ticket.since = _now()
            self._served[ticket] = None
            self._charge(ticket, ticket.base)
            start()
        if self._queued and self._tick is None:
            self._tick = asyncio.get_running_loop().call_later(TICK_SECONDS, self._make_room)

    def _next(self) -> Ticket | None:
        """Return the ticket whose turn it is, if the budget has room for it.

        Otherwise return a later ticket that fits into its own protocol's reserve, or None.
        """
        if not self._queues:
            return None
        _, host = next(iter(self._queues))
        # Among this address's queues, pick the one whose next ticket is oldest. Comparing each queue's oldest ticket
        # would always favour other nodes, whose queues are served newest first (see `_head_of`).
        ticket = min(map(self._head_of, self._queues_of(host)), key=lambda one: one.since)
        if self._fits(ticket.kind, ticket.base, self._admission_limit):
            return ticket
        return next((one for one in map(self._head_of, self._queues) if self._fits(one.kind, one.base, 0)), None)

    def _queues_of(self, host: str) -> list[_Line]:
        return [(kind, host) for kind in Kind if (kind, host) in self._queues]

    def _head_of(self, queue_key: _Line) -> Ticket:
        """Return a queue's oldest ticket, or the newest for peers.

        Another node gives up and redials after two seconds, so its older connections are dead.
        """
        tickets = self._queues[queue_key]
        return next(reversed(tickets) if queue_key[0] is Kind.PEER else iter(tickets))

    def _make_room(self) -> None:
        self._tick = None
        self._admit()
        if not self._queued:
            return
        now = _now()
        self._tick_times.append(now)
        waited = now - next(iter(self._queued)).since
        patience = max(PATIENCE_SECONDS_MAX * (1 - waited / QUEUE_SECONDS), PATIENCE_SECONDS_MIN)
        crowded = {kind for kind, _ in self._queues}  # a flood on one protocol does not shorten another's timeout
        stalled = _stalled(self._served, min(now - patience, self._tick_times[0]))
        victims = (one for one in stalled if one.kind in crowded or one.since <= now - PATIENCE_SECONDS_MAX)
        for ticket in list(islice(victims, min(len(self._queued), EVICTIONS_MAX))):
            self._evict(ticket)

    def _evict(self, ticket: Ticket) -> None:
        if ticket.delays and ticket.reprieves < STEPS_MAX:
            ticket.reprieves += 1
            self.renew(ticket)
            return
        self.evicted_total += 1
        close = ticket.close
        self.remove(ticket)
        if close is not None:
            close()


def _stalled(tickets: dict[Ticket, None], before: float) -> Iterator[Ticket]:
    return (one for one in takewhile(lambda one: one.since <= before, tickets) if not one.is_spared)


def _now() -> float:
    return asyncio.get_running_loop().time()
