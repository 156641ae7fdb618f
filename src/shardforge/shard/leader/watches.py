"""Implements *watches*, which record a shard's committed keys at its leader for a change feed in any process.

A watch collects a *hint* (timestamp and key) for each committed write to its spans. Its *watcher* pulls the hints.
After a pull, the first new hint wakes the watcher, so no polling is needed. A watch ends when its leader steps down,
when it has too many hints, or when its watcher is gone. The next pull creates a new watch, which reports the timestamp
from which it is complete (its `floor`). So a slow or lost watcher never slows down writers.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Iterable
from itertools import count
from typing import Final, Protocol, cast

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, Timestamp
from shardforge.rpc.calls import Method
from shardforge.scheduler.waiting import Signal
from shardforge.scheduler.yielding import free_later
from shardforge.shard.calls.feeds import Pull, Pulled
from shardforge.shard.client.local_access import LocalAccess
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.service import Leaders
from shardforge.shard.locks.pending import Pending, PendingCommit

PAGE_HINTS = limits.declare(__name__, "PAGE_HINTS", 5000, small=3)
CHECK_SECONDS: Final = 10.0
"""The interval at which a watch checks that its watcher in another process still exists."""
RETRY_SECONDS: Final = 0.5

WAKE: Final = Method("shard.wake", tuple[int, bool, int], bool)
"""Wakes a watcher, and returns whether it still exists.

The arguments are the watcher's number, whether there are new hints, and the watch's number if it overflowed.
"""

type Hint = tuple[Timestamp, bytes]

log = logging.getLogger("shardforge.shard")


class Watcher(Protocol):
    """The consumer of watches, as seen in its own process."""

    def wake(self, overflowed: int) -> None:
        """Called when a watch has new hints.

        `overflowed` is the watch's number if it ended with too many hints, otherwise 0.
        """
        ...

    def shards_changed(self) -> None:
        """Called when the node's shard map has changed."""
        ...


class Watch:
    """Buffers the hints for one watcher at one leader."""

    def __init__(self, leader: Leader, number: int, call: Pull) -> None:
        self.number = number
        self.owner = call.node, call.watcher
        self.floor = leader.oracle.last  # the oracle sees each commit's timestamp before the listeners do
        self.hints: list[Hint] = []
        self.first = 0
        """The position of `hints[0]`: the number of hints that the watcher has already received."""
        self.ended = False
        self.has_news = False
        """Whether there are new hints for which the watcher has not been woken yet."""
        self.changed = Signal()
        self._armed = True
        self._leader = leader
        self._call = call
        self._starts = [start for start, _ in call.spans]

    def note(self, keys: Iterable[bytes], timestamp: Timestamp) -> None:
        """Record a hint for each committed key in the spans. The watch ends if it has too many hints."""
        new_hints = [(timestamp, key) for key in keys if self._is_watched(key)]
        if new_hints:
            self.hints += new_hints
            if self._armed:
                self._armed, self.has_news = False, True
                self.changed.send()
            if len(self.hints) > self._call.hints_max:
                self.has_news = True
                self.end()

    def _is_watched(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key) - 1
        return at >= 0 and key < self._call.spans[at][1] and self._call.infix in key

    def end(self) -> None:
        """End the watch and unsubscribe from the leader."""
        # Build a new list, because the leader may be iterating over the old one.
        self._leader.listeners = [one for one in self._leader.listeners if one is not self]
        free_later(self.hints)
        self.ended, self.hints = True, []
        self.changed.send()

    def forget(self, taken: int) -> None:
        """Discard the hints that the watcher has received, which number `taken` in total."""
        if taken > self.first:
            del self.hints[: taken - self.first]
            self.first = taken

    def answer(self, call: Pull) -> Pulled:
        """Return the next page of hints that the watcher has not received."""
        if call.watch == self.number:
            self.forget(call.taken)
        self._armed = True
        commits = _pending_in_spans(self._leader.pending, call)
        closed = min(
            [call.timestamp, *(Timestamp(one.timestamp - 1) if one.timestamp else one.floor for one in commits)]
        )
        pending = None
        listed = all(one.spans is None for one in commits)
        if listed and sum(len(one.keys) for one in commits) <= (call.pending_max or 0):
            pending = [key for one in commits for key in one.keys if self._is_watched(key)]
        return Pulled(self.number, self.floor, self.hints[:PAGE_HINTS], len(self.hints) > PAGE_HINTS, closed, pending)


def _pending_in_spans(pending: Pending, call: Pull) -> list[PendingCommit]:
    """Return the pending commits that affect a reader of the spans (rule R2)."""
    return [
        commit
        for commit in pending.commits.values()
        if commit.hides_from(call.timestamp) and any(commit.touches(start, end) for start, end in call.spans)
    ]


def watch_of(leader: Leader | LocalAccess, node: NodeId, watcher: int) -> Watch | None:
    """Return a watcher's watch at a leader, or None."""
    listeners = (leader if isinstance(leader, Leader) else cast("Leader", leader.applied)).listeners
    return next((one for one in listeners if isinstance(one, Watch) and one.owner == (node, watcher)), None)


class Watches:
    """Serves pulls at one node's leaders, and wakes that node's watchers."""

    def __init__(self, leaders: Leaders) -> None:
        self.watchers: dict[int, Watcher] = {}
        self._leaders = leaders
        self._node = leaders.host.node
        self._numbers = count(leaders.clock.wall_us() + 1)  # watches from before a restart may still exist
        leaders.handle(Pull.answered_by(self._on_pull))
        leaders.calls.answer(WAKE, self._on_wake)
        leaders.client.listeners.append(self._on_map_change)

    def register(self, watcher: Watcher) -> int:
        """Register a watcher, and return the number that identifies it in pulls."""
        number = next(self._numbers)
        self.watchers[number] = watcher
        return number

    def unregister(self, number: int) -> None:
        """End a watcher's local watches. Its watches on other nodes detect its absence themselves."""
        del self.watchers[number]
        for leader in self._leaders.led.values():
            if (watch := watch_of(leader, self._node, number)) is not None:
                watch.end()

    def _on_map_change(self) -> None:
        for watcher in self.watchers.values():
            watcher.shards_changed()

    async def _on_wake(self, call: tuple[int, bool, int]) -> bool:
        watcher = self.watchers.get(call[0])
        if watcher is not None and call[1]:
            watcher.wake(call[2])
        return watcher is not None

    async def _on_pull(self, leader: Leader, call: Pull) -> Pulled:
        leader.oracle.hear(call.timestamp)  # commits that prewrite from now on get later timestamps
        for commit in _pending_in_spans(leader.pending, call) if call.pending_max is None else ():
            while leader.pending.commits.get(commit.txn) is commit and commit.hides_from(call.timestamp):
                await leader.wait_for(commit)
        leader.check()
        watch = watch_of(leader, call.node, call.watcher)
        if watch is None:
            watch = Watch(leader, next(self._numbers), call)
            leader.listeners.append(watch)
            _ = leader.tasks.spawn(self._notify_owner(watch))
        return watch.answer(call)

    async def _notify_owner(self, watch: Watch) -> None:
        """Wake a watch's owner whenever there are new hints, until the watch ends or the owner is gone."""
        leaders, (node, number), there = self._leaders, watch.owner, True
        while there and (watch.has_news or not watch.ended):
            if not watch.has_news:
                await watch.changed.wait(None if node == self._node else CHECK_SECONDS)
            has_news, watch.has_news = watch.has_news, False
            try:
                there = await leaders.calls.to(node, WAKE, (number, has_news, watch.number if watch.ended else 0))
            except DatabaseError as error:
                log.debug("could not notify node %d of commits: %s", node, error)
                watch.has_news |= has_news
                await leaders.clock.sleep(RETRY_SECONDS)
                there = node in leaders.oracle.members.values()
        watch.end()
