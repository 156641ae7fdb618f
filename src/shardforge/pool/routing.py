"""Decides which idle connection a request gets, when a pool opens or replaces one, and where that one goes.

An *address* is the "host:port" of one process. None stands for the user's own connection string, which may lead to any
process. Nothing here waits or uses the network. See docs/internals/pooling.md for the reasons.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from shardforge.pool.tenant_map import Shard, TenantMap
from shardforge.pool.tenants import Key

REFRESH_SECONDS: Final = 5.0
CONNECT_SECONDS: Final = 2
"""The timeout of a connection to an address. It is the shortest that psycopg allows."""
CONFIRM_SECONDS: Final = 60.0
"""A new connection to an address is preceded by one through the connection string, if the last one is this old.

Otherwise a pool would stay with its cluster after a change of DNS, however often it recycles its connections.
"""
BACKOFF_SECONDS_MIN: Final = 1.0
BACKOFF_SECONDS_MAX: Final = 30.0
EXPLORING_PAUSE: Final = 5
"""After a connection has timed out, no unproven address is tried for this many times as long.

Otherwise a firewall that drops packets would cost a timeout for each process.
"""
QUIET_SECONDS: Final = 1.0
"""A connection that was not checked out for this long is tested first."""
SURPLUS_SECONDS: Final = 1.0
"""A connection that no tenant of its process has used for this long may be replaced."""
REPLACE_SECONDS: Final = 0.25
"""The shortest interval between replacements. A login costs more than a transaction gains from its leader."""
ADDRESSES_MAX: Final = 1024


@dataclass(slots=True, eq=False)
class Link:
    """What is known about one connection."""

    address: str | None
    cluster: str | None
    """The id of the cluster that the address led to, or None if the server did not tell."""
    used_at: float
    wanted_at: float
    """When a tenant of its process last got it."""


@dataclass(slots=True)
class Request:
    """A request for a connection from the library's pool."""

    wanted: str | None
    due: Key | None = None
    """The tenant to look up on the connection, until that is done."""
    elsewhere: str | None = None
    """The result of that lookup, if neither the request nor the connection had that address."""
    is_optional: bool = False
    """Whether the caller already has a connection, and takes another only if that leads to `wanted`."""
    may_open: bool = True
    """Whether the pool may open a connection although it has an idle one."""
    has_spare: bool = False
    """Whether the pool had an idle connection, to which the request can fall back."""
    opens: bool = False
    """Whether `Router.pick` has decided on a new connection to `wanted`."""


class NothingBetterError(Exception):
    """The pool can offer an optional request no connection to its leader."""


class Answer(NamedTuple):
    """The result of a lookup."""

    address: str | None
    shard: Shard | None
    cluster: str


@dataclass(slots=True)
class _Health:
    is_proven: bool = False
    """Whether the last connection attempt succeeded."""
    backoff: float = 0.0
    retry_at: float = -inf
    claimed_until: float = -inf
    hung_at: float = -inf


class Router:
    """The routing state of one pool. Thread-safe."""

    def __init__(self, clock: Callable[[], float], refresh_seconds: float = REFRESH_SECONDS) -> None:
        self.now = clock
        self.cluster: str | None = None
        """The id of the cluster to which the connection string has last led. No other cluster's addresses are used."""
        self._lock = threading.Lock()
        self._map = TenantMap(refresh_seconds)
        self._health: OrderedDict[str | None, _Health] = OrderedDict()
        self._can_connect = True
        """False after a failed connection attempt, when a closed connection might be irreplaceable."""
        self._refresh_seconds = refresh_seconds
        self._look_up_at = self._explore_at = self._replace_at = self._confirm_at = -inf

    # ---- tenants ---------------------------------------------------------------------------------

    def route(self, key: Key) -> tuple[str | None, bool]:
        """Return the tenant's last known address, and whether the caller should look it up."""
        with self._lock:
            now = self.now()
            return self._map.address_of(key), now >= self._look_up_at and self._map.claim_lookup(key, now)

    def learn(self, key: Key, answer: Answer | None, link: Link) -> str | None:
        """Record the answer to a lookup on a connection, or None if it was rejected. Returns the tenant's address."""
        with self._lock:
            now = self.now()
            if answer is not None and self.cluster is None and link.cluster is None:  # it has been upgraded
                self.cluster = link.cluster = answer.cluster
            if answer is not None and answer.cluster == self.cluster:
                self._map.learn(key, answer.address, answer.shard, now)
                return answer.address
            self._map.learn(key, None, None, now)
            if self.cluster is None:  # such a server would reject the lookups of all other tenants too
                self._look_up_at = now + self._refresh_seconds
            return None

    def follow(self, cluster: str | None) -> None:
        """Record where the connection string leads now, and forget everything about any other cluster."""
        with self._lock:
            self._confirm_at = self.now() + CONFIRM_SECONDS
            if cluster != self.cluster:
                self.cluster, self._look_up_at = cluster, -inf
                self._map.clear()
                self._health.clear()

    # ---- idle connections ------------------------------------------------------------------------

    def pick(self, request: Request, idle: Sequence[Link], *, has_room: bool) -> int | None:
        """Return the position of the idle connection to use, or None for a new one. `idle` is in order of return.

        If it sets `request.opens` and also returns a position, the new connection must replace that one. Raises
        NothingBetterError.
        """
        with self._lock:
            now, wanted = self.now(), request.wanted
            request.opens = False
            if wanted is not None:
                for place in reversed(range(len(idle))):  # the newest, so that a surplus stays unused
                    if idle[place].address == wanted:
                        idle[place].wanted_at = now
                        return place
            spare = min(reversed(range(len(idle))), key=lambda place: idle[place].wanted_at, default=None)
            has_surplus = spare is not None and now - idle[spare].wanted_at >= SURPLUS_SECONDS
            if wanted is not None and request.may_open and (has_room or has_surplus):
                request.opens = self._claim_login(wanted, now, replaces=not has_room)
            if request.is_optional and not request.opens:
                raise NothingBetterError
            return None if request.opens and has_room else spare

    def _claim_login(self, address: str, now: float, *, replaces: bool) -> bool:
        health = self._health_of(address)
        if not self._may_try(address, now) or now < health.claimed_until:
            return False
        if replaces:
            if now < self._replace_at or not self._can_connect:
                return False
            self._replace_at = now + REPLACE_SECONDS
        if not health.is_proven:  # only one request at a time risks the timeout
            health.claimed_until = now + CONNECT_SECONDS
        return True

    def is_doomed(self, link: Link) -> bool:
        """Whether a connection must be closed untested, because its process has hung or is in another cluster."""
        health = self._health.get(link.address)
        is_foreign = link.address is not None and link.cluster != self.cluster
        return is_foreign or (health is not None and link.used_at <= health.hung_at)

    def is_quiet(self, link: Link) -> bool:
        """Whether a connection has been idle for so long that it needs a health check."""
        return self.now() - link.used_at >= QUIET_SECONDS

    def note_hung(self, link: Link) -> None:
        """Record that a query of the pool has timed out on a connection."""
        with self._lock:
            now = self.now()
            self._back_off(link.address, now).hung_at = now
            self._avoid_connection_string(now)
            self._look_up_at = now + BACKOFF_SECONDS_MIN  # the cause may be an outage of the whole cluster

    # ---- new connections -------------------------------------------------------------------------

    def claim_confirmation(self) -> bool:
        """Return whether the caller should find out where the connection string leads. Only one caller is chosen."""
        with self._lock:
            now = self.now()
            if self.cluster is None or now < max(self._confirm_at, self._health_of(None).retry_at):
                return False
            self._confirm_at = now + CONFIRM_SECONDS
            return True

    def targets(self, wanted: str | None) -> list[str | None]:
        """Return the addresses to try for a new connection, in order."""
        with self._lock:
            if self.cluster is None:
                return [None]
            now = self.now()
            first = [wanted] if wanted is not None and self._may_try(wanted, now) else []
            proven = (address for address, health in self._health.items() if health.is_proven)
            other = next((address for address in proven if address not in (None, wanted)), None)
            if other is None:
                return [*first, None]
            # The connection string may list the process that has just failed.
            if wanted is not None or now < self._health_of(None).retry_at:
                return [*first, other, None]
            return [None, other]

    def note_connected(self, address: str | None, cluster: str | None, began: float) -> Link:
        """Record a successful attempt that started at `began`, and return the new connection's link."""
        with self._lock:
            now, health = self.now(), self._health_of(address)
            health.is_proven, health.backoff, health.claimed_until = True, 0.0, -inf
            health.retry_at = -inf
            if address is None and now - began >= CONNECT_SECONDS:
                self._avoid_connection_string(now)
            self._health.move_to_end(address)  # so that `targets` rotates
            self._can_connect = True
            return Link(address, cluster, now, -inf if address is None else now)

    def note_failed(self, address: str | None, began: float) -> bool:
        """Record a failed attempt that started at `began`. Returns whether it is the first since a success."""
        with self._lock:
            now = self.now()
            is_first = not self._health_of(address).backoff
            self._back_off(address, now)
            self._can_connect = False
            if address is not None and now - began >= CONNECT_SECONDS / 2:
                self._explore_at = now + EXPLORING_PAUSE * (now - began)
                self._avoid_connection_string(now)
            return is_first

    def _avoid_connection_string(self, now: float) -> None:
        """Try proven addresses first for a while, because the string may list an unresponsive process."""
        self._health_of(None).retry_at = now + BACKOFF_SECONDS_MAX

    def _may_try(self, address: str, now: float) -> bool:
        health = self._health_of(address)
        return now >= health.retry_at and (health.is_proven or now >= self._explore_at)

    def _back_off(self, address: str | None, now: float) -> _Health:
        health = self._health_of(address)
        if now >= health.retry_at:  # concurrent failures count once
            health.backoff = min(max(2 * health.backoff, BACKOFF_SECONDS_MIN), BACKOFF_SECONDS_MAX)
            health.retry_at = now + health.backoff
        health.is_proven, health.claimed_until = False, -inf
        if address is not None:
            self._map.expire(address)
        return health

    def _health_of(self, address: str | None) -> _Health:
        health = self._health.get(address)
        if health is None:
            if len(self._health) >= ADDRESSES_MAX:
                self._health.popitem(last=False)
            health = self._health[address] = _Health()
        return health
