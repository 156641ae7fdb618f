"""Tracks the holders and waiters of one lock on a row or a table, or one advisory lock. Mode sets are bitmasks.

Holders and waiters are indexed by mode, so no decision examines more than the first few of each mode. A new request
joins the end of the queue, except that a holder's request goes ahead of the first waiter that this holder blocks.

Source: PostgreSQL 15, ProcSleep in src/backend/storage/lmgr/proc.c.

PURE.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final

_END: Final = 1 << 61
"""The last element of every queue position. Positions are lists of integers, which sort in queue order.

A request that is inserted just before another gets a position with a smaller number in that element's slot.
"""
_POSITION: Final = attrgetter("position")


class Request[Owner]:
    """An owner's request for a mode of a lock."""

    def __init__(self, queue: LockQueue[Owner], owner: Owner, mode: int, on_turn: Callable[[], None]) -> None:
        self.queue = queue
        self.owner = owner
        self.mode = mode
        self.on_turn = on_turn
        """Called by the lock table when the request is no longer blocked."""
        self.on_change: Callable[[], None] | None = None
        """Called when this request may have become part of a cycle even though no new wait has started."""
        self.is_queued = False
        self.position: list[int] = []
        self.arrival = 0
        self.passes = 0
        """How many requests have bypassed this one since the holders that originally blocked it left."""


class LockQueue[Owner]:
    """One lock. `conflicts` has, for each mode, the bitmask of the modes that conflict with it."""

    def __init__(self, conflicts: list[int]) -> None:
        self.holders: dict[Owner, int] = {}
        self.granted = 0
        """The modes that are held by at least one owner."""
        self.wanted = 0
        """The modes that at least one request is waiting for."""
        self.number = 0
        """The number of the lock's first wait, which identifies the lock during deadlock detection."""
        self._conflicts = conflicts
        self._arrivals = 0
        self._holding: dict[int, dict[Owner, int]] = {}
        """The holders of each mode, oldest first, each with the value of `_arrivals` when it was granted."""
        self._waiting: dict[int, list[Request[Owner]]] = {}
        """The waiters for each mode, in queue order."""
        self._requests: dict[Owner, Request[Owner]] = {}

    # ---- holders ---------------------------------------------------------------------------------

    def hold(self, owner: Owner, modes: int) -> None:
        """Set the modes that the owner holds, without checking for conflicts."""
        changed, mode = self.holders.get(owner, 0) ^ modes, 0
        if modes:
            self.holders[owner] = modes
        elif changed:
            del self.holders[owner]
        while changed:
            if changed & 1:
                holding = self._holding.get(mode)
                if holding is None:
                    self._holding[mode] = {owner: self._arrivals}
                    self.granted |= 1 << mode
                elif modes >> mode & 1:
                    holding[owner] = self._arrivals
                elif len(holding) > 1:
                    del holding[owner]
                else:
                    del self._holding[mode]
                    self.granted &= ~(1 << mode)
            changed >>= 1
            mode += 1

    def holds_conflicting(self, owner: Owner, mode: int) -> bool:
        """Whether the owner holds a mode that conflicts with this one."""
        return self.holders.get(owner, 0) & self._conflicts[mode] != 0

    def is_held_against(self, owner: Owner, mode: int) -> bool:
        """Whether another owner holds a conflicting mode."""
        conflicts = self._conflicts[mode]
        if self.granted & conflicts:
            for held, holding in self._holding.items():
                if conflicts >> held & 1 and (len(holding) > 1 or owner not in holding):
                    return True
        return False

    def holders_against(self, owner: Owner, mode: int) -> Iterator[Owner]:
        """Yield the other owners that hold a conflicting mode, possibly with duplicates.

        Holders that also wait at the front of the queue come first, so that a bounded search finds a deadlock between
        two upgrades.
        """
        for waiting in self._waiting.values():
            for request in waiting[:2]:
                if request.owner != owner and self.holds_conflicting(request.owner, mode):
                    yield request.owner
        for held, holding in self._holding.items():
            if self._conflicts[mode] >> held & 1:
                for holder in holding:
                    if holder != owner:
                        yield holder

    def waits_for_earlier_holder(self, request: Request[Owner]) -> bool:
        """Whether a holder that blocked the request when it arrived still blocks it."""
        for held, holding in self._holding.items():
            if self._conflicts[request.mode] >> held & 1:
                for holder, arrivals in holding.items():
                    if arrivals >= request.arrival:
                        break
                    if holder != request.owner:
                        return True
        return False

    # ---- waiters ---------------------------------------------------------------------------------

    def add(self, request: Request[Owner], before: Request[Owner] | None) -> None:
        """Queue a request immediately ahead of `before`, or at the end if that is None."""
        self._arrivals += 1
        arrival = request.arrival = self._arrivals
        if before is None:
            request.position = [arrival, _END]
        elif before is self.first():
            request.position = [-arrival, _END]
        else:
            request.position = [*before.position[:-1], arrival, _END]
        request.is_queued = True
        insort(self._waiting.setdefault(request.mode, []), request, key=_POSITION)
        self._requests[request.owner] = request
        self.wanted |= 1 << request.mode

    def remove(self, request: Request[Owner]) -> None:
        """Remove a queued request."""
        waiting = self._waiting[request.mode]
        del waiting[bisect_left(waiting, request.position, key=_POSITION)]
        request.is_queued = False
        if self._requests.get(request.owner) is request:
            del self._requests[request.owner]
        if not waiting:
            del self._waiting[request.mode]
            self.wanted &= ~(1 << request.mode)

    def first(self, modes: int = -1) -> Request[Owner] | None:
        """The first waiter for one of the modes."""
        first: Request[Owner] | None = None
        for mode, waiting in self._waiting.items():
            if modes >> mode & 1 and is_before(waiting[0], first):
                first = waiting[0]
        return first

    def after(self, request: Request[Owner]) -> Request[Owner] | None:
        """Return the waiter immediately behind a queued request."""
        found: Request[Owner] | None = None
        for mode, waiting in self._waiting.items():
            index = bisect_left(waiting, request.position, key=_POSITION) + (1 if mode == request.mode else 0)
            if index < len(waiting) and is_before(waiting[index], found):
                found = waiting[index]
        return found

    def first_waiting_for(self, owner: Owner) -> Request[Owner] | None:
        """Return the first waiter that the owner's locks block. The owner's own request belongs ahead of it."""
        modes = 0
        for mode in self._waiting:
            if self.holds_conflicting(owner, mode):
                modes |= 1 << mode
        return self.first(modes)

    def first_in_way(self, owner: Owner, mode: int) -> Request[Owner] | None:
        """Return the first conflicting waiter that would be ahead of a new request."""
        first = self.first(self._conflicts[mode])
        return first if first is not None and is_before(first, self.first_waiting_for(owner)) else None

    def conflicting_waiters(self, request: Request[Owner], *, every: bool) -> list[Owner]:
        """Return the conflicting waiters ahead of a request: all if `every`, otherwise the first of each mode."""
        found: list[Owner] = []
        for mode, waiting in self._waiting.items():
            if self._conflicts[request.mode] >> mode & 1:
                found += [other.owner for other in (waiting if every else waiting[:1]) if is_before(other, request)]
        return found

    def blockers(self, request: Request[Owner]) -> list[Owner]:
        """Return everything that blocks a request: conflicting holders, and conflicting waiters ahead of it."""
        if not request.is_queued:
            return []
        holders = list(self.holders_against(request.owner, request.mode))
        return list(dict.fromkeys(holders + self.conflicting_waiters(request, every=True)))

    def is_free(self, request: Request[Owner]) -> bool:
        """Whether no holder or waiter blocks a queued request."""
        if self.is_held_against(request.owner, request.mode):
            return False
        first = self.first(self._conflicts[request.mode])
        return first is None or not is_before(first, request)

    def free(self) -> list[Request[Owner]]:
        """Return the requests that can be granted now, in queue order. They do not conflict with each other."""
        found: list[Request[Owner]] = []
        for mode, waiting in self._waiting.items():
            if self.granted & self._conflicts[mode]:
                upgrade = self._sole_upgrade(mode)
                if upgrade is not None and self.is_free(upgrade):
                    found.append(upgrade)
                continue
            for request in waiting:
                if not self.is_free(request):
                    break
                found.append(request)
        found.sort(key=_POSITION)
        return found

    def _sole_upgrade(self, mode: int) -> Request[Owner] | None:
        """If a single holder conflicts with `mode` and is itself waiting for `mode`, return its request."""
        for held, holding in self._holding.items():
            if self._conflicts[mode] >> held & 1 and len(holding) == 1:
                request = self._requests.get(next(iter(holding)))
                if request is not None and request.mode == mode and not self.is_held_against(request.owner, mode):
                    return request
        return None

    def report_change(self) -> None:
        """Trigger deadlock checks. Call this after a holder or waiter has left and the unblocked requests are granted.

        A waiter that no holder blocks has waits-for edges to the first waiters of other modes, and those edges may be
        new.
        """
        for mode in self._waiting:
            if not self.granted & self._conflicts[mode] or self._sole_upgrade(mode) is not None:
                break
        else:
            return
        for first in [waiting[0] for waiting in self._waiting.values()]:
            on_change = first.on_change
            if on_change is not None:
                on_change()

    def requests(self) -> list[Request[Owner]]:
        """Return all waiters in queue order."""
        return sorted([request for waiting in self._waiting.values() for request in waiting], key=_POSITION)


def is_before[Owner](request: Request[Owner], other: Request[Owner] | None) -> bool:
    """Whether `request` is ahead of `other` in the queue. None means the end of the queue."""
    return other is None or request.position < other.position
