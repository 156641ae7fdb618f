"""The holders and waiters of one lock: a row, a table or an advisory lock. Sets of modes are bits of a number.

Holders and waiters are indexed by mode, so no decision looks at more than the first few of each mode.
A request joins the queue at its end. That of a holder goes before the first waiter that waits for this holder.
Source: PostgreSQL 15, ProcSleep in src/backend/storage/lmgr/proc.c.
PURE.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final

_END: Final = 1 << 61
"""The last number of each position. Whoever goes right before that position has a smaller number in its place."""
_POSITION: Final = attrgetter("position")


class Request[Owner]:
    """An owner's request for a mode of a lock."""

    def __init__(self, queue: LockQueue[Owner], owner: Owner, mode: int, on_turn: Callable[[], None]) -> None:
        self.queue = queue
        self.owner = owner
        self.mode = mode
        self.on_turn = on_turn
        """The lock's table calls this when nobody is in the way any more."""
        self.on_change: Callable[[], None] | None = None
        """Called when a cycle may lead through this request although no wait has begun."""
        self.is_queued = False
        self.position: list[int] = []
        self.arrival = 0
        self.passes = 0
        """How many requests have passed it since it waits only for later holders."""


class LockQueue[Owner]:
    """One lock. `conflicts` has the conflicting modes of each mode."""

    def __init__(self, conflicts: list[int]) -> None:
        self.holders: dict[Owner, int] = {}
        self.granted = 0
        """The modes that anybody holds."""
        self.wanted = 0
        """The modes that anybody waits for."""
        self.number = 0
        """The number of its first wait, which names it in the search for deadlocks."""
        self._conflicts = conflicts
        self._arrivals = 0
        self._holding: dict[int, dict[Owner, int]] = {}
        """The holders of each mode, oldest first, each with the number of arrivals before its grant."""
        self._waiting: dict[int, list[Request[Owner]]] = {}
        """The waiters for each mode, in their order."""
        self._requests: dict[Owner, Request[Owner]] = {}

    # ---- holders ---------------------------------------------------------------------------------

    def hold(self, owner: Owner, modes: int) -> None:
        """Let the owner hold exactly these modes, whoever else holds the lock."""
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

    def holds_against(self, owner: Owner, mode: int) -> bool:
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
        """Yield the other owners that hold a conflicting mode, some of them twice.

        Those at the front of the queue come first, so that a short search finds a deadlock between two upgrades.
        """
        for waiting in self._waiting.values():
            for request in waiting[:2]:
                if request.owner != owner and self.holds_against(request.owner, mode):
                    yield request.owner
        for held, holding in self._holding.items():
            if self._conflicts[mode] >> held & 1:
                for holder in holding:
                    if holder != owner:
                        yield holder

    def waits_for_earlier_holder(self, request: Request[Owner]) -> bool:
        """Whether a holder that was in the request's way at its arrival still is."""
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
        """Queue a request right before another one, or at the end."""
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
        """Take a queued request out."""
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
        """The waiter right behind a queued request."""
        found: Request[Owner] | None = None
        for mode, waiting in self._waiting.items():
            index = bisect_left(waiting, request.position, key=_POSITION) + (1 if mode == request.mode else 0)
            if index < len(waiting) and is_before(waiting[index], found):
                found = waiting[index]
        return found

    def first_waiting_for(self, owner: Owner) -> Request[Owner] | None:
        """The first waiter that conflicts with what the owner holds. The owner's request belongs before it."""
        modes = 0
        for mode in self._waiting:
            if self.holds_against(owner, mode):
                modes |= 1 << mode
        return self.first(modes)

    def first_in_way(self, owner: Owner, mode: int) -> Request[Owner] | None:
        """The first conflicting waiter that a new request would stand behind."""
        first = self.first(self._conflicts[mode])
        return first if first is not None and is_before(first, self.first_waiting_for(owner)) else None

    def waiters_against(self, request: Request[Owner], *, every: bool) -> list[Owner]:
        """The conflicting waiters before a request: `every` one, or the first of each mode."""
        found: list[Owner] = []
        for mode, waiting in self._waiting.items():
            if self._conflicts[request.mode] >> mode & 1:
                found += [other.owner for other in (waiting if every else waiting[:1]) if is_before(other, request)]
        return found

    def blockers(self, request: Request[Owner]) -> list[Owner]:
        """All that a request waits for: conflicting holders, and conflicting waiters before it."""
        if not request.is_queued:
            return []
        holders = list(self.holders_against(request.owner, request.mode))
        return list(dict.fromkeys(holders + self.waiters_against(request, every=True)))

    def is_free(self, request: Request[Owner]) -> bool:
        """Whether no holder and no waiter is in the way of a queued request."""
        if self.is_held_against(request.owner, request.mode):
            return False
        first = self.first(self._conflicts[request.mode])
        return first is None or not is_before(first, request)

    def free(self) -> list[Request[Owner]]:
        """The requests whose turn has come, in their order. They do not conflict with each other."""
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
        """The request for a mode, if there is one, of the only holder that conflicts with that mode."""
        for held, holding in self._holding.items():
            if self._conflicts[mode] >> held & 1 and len(holding) == 1:
                request = self._requests.get(next(iter(holding)))
                if request is not None and request.mode == mode and not self.is_held_against(request.owner, mode):
                    return request
        return None

    def report_change(self) -> None:
        """Call this after a holder or a waiter has left, and the free requests are granted.

        A waiter that no holder blocks has edges to the first waiters of other modes. Those edges may be new.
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
        """All waiters, in their order."""
        return sorted([request for waiting in self._waiting.values() for request in waiting], key=_POSITION)


def is_before[Owner](request: Request[Owner], other: Request[Owner] | None) -> bool:
    """Whether a request stands before another one. None is the end of the queue."""
    return other is None or request.position < other.position
