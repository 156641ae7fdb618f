"""Caches the address of each tenant's leader.

A client cannot have the shard map, whose boundaries contain other tenants' values. So it looks up each tenant once.
The tenants of a shard then share one *route*, and a lookup for any of them refreshes it for all. The number of lookups
therefore grows with the shards, and not with the tenants. A split or merge changes a shard's epoch, so its tenants are
then looked up one by one.

PURE.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from math import inf
from typing import Final
from weakref import WeakValueDictionary

from shardforge.pool.tenants import Key

TENANTS_MAX: Final = 100_000
LEADERLESS_SECONDS: Final = 1.0
"""The lifetime of a route to a shard without a known leader. An election takes about this long."""

type Shard = tuple[int, int]
"""A shard's id and epoch."""


@dataclass(slots=True, weakref_slot=True, eq=False)
class _Route:
    address: str | None = None
    expires_at: float = -inf


class TenantMap:
    """The routes of the most recently used tenants."""

    def __init__(self, lifetime_seconds: float, size: int = TENANTS_MAX) -> None:
        self._lifetime_seconds = lifetime_seconds
        self._size = size
        self._tenants: OrderedDict[Key, _Route] = OrderedDict()
        self._shards: WeakValueDictionary[Shard, _Route] = WeakValueDictionary()

    def __len__(self) -> int:
        return len(self._tenants)

    def address_of(self, key: Key) -> str | None:
        """Return the tenant's last known address, even if it has expired."""
        route = self._tenants.get(key)
        if route is None:
            return None
        self._tenants.move_to_end(key)
        return route.address

    def claim_lookup(self, key: Key, now: float) -> bool:
        """Return whether the caller should look the tenant up. Only one caller is chosen for an expired route."""
        route = self._tenants.get(key)
        if route is None:
            return True
        if now < route.expires_at:
            return False
        route.expires_at = now + self._lifetime_seconds
        return True

    def learn(self, key: Key, address: str | None, shard: Shard | None, now: float) -> None:
        """Record the result of a lookup."""
        route = _Route() if shard is None else self._shards.setdefault(shard, _Route())
        former = self._tenants.pop(key, route)
        former.expires_at = -inf  # if the tenant has left that shard, the lookup has not confirmed it for the others
        is_leaderless = address is None and shard is not None
        route.address = address
        route.expires_at = now + min(self._lifetime_seconds, LEADERLESS_SECONDS if is_leaderless else inf)
        self._tenants[key] = route
        if len(self._tenants) > self._size:
            self._tenants.popitem(last=False)

    def expire(self, address: str) -> None:
        """Expire the routes to an address."""
        for route in list(self._shards.values()):
            if route.address == address:
                route.expires_at = -inf

    def clear(self) -> None:
        """Remove all routes."""
        self._tenants.clear()
        self._shards.clear()
