"""A watch notes at a shard's leader which keys of some spans are committed, for a watcher in any process.

The watcher pulls these *hints*. After a pull, the first new hint wakes it, so nobody polls. A watch ends with its
tenure, when it has too many hints, and when its watcher has gone. The next pull makes a new one, which says from
which timestamp on it is complete. So a slow or lost watcher costs writers nothing.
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
from shardforge.shard.client.door import Door
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.service import Leaders
from shardforge.shard.locks.pending import Pending, PendingCommit

PAGE_HINTS = limits.declare(__name__, "PAGE_HINTS", 5000, small=3)
CHECK_SECONDS: Final = 10.0
"""So often a watch asks whether its watcher in another process is still there."""
RETRY_SECONDS: Final = 0.5

WAKE: Final = Method("shard.wake", tuple[int, bool, int], bool)
"""Takes a watcher, whether it has news, and its watch if that has overflowed. Gives whether it is still there."""

type Hint = tuple[Timestamp, bytes]

log = logging.getLogger("shardforge.shard")


class Watcher(Protocol):
    """The owner of watches, in its own process."""

    def wake(self, overflowed: int) -> None:
        """A watch has news. `overflowed`: its number if it has ended with too many hints, else 0."""
        ...

    def shards_changed(self) -> None:
        """The node's map of the shards has changed."""
        ...


class Watch:
    """A listener of one leader."""

    def __init__(self, leader: Leader, number: int, call: Pull) -> None:
        self.number = number
        self.owner = call.node, call.watcher
        self.floor = leader.oracle.last  # a leader hears of each timestamp before its listeners do
        self.hints: list[Hint] = []
        self.first = 0
        """So many hints were taken before these."""
        self.ended = False
        self.has_news = False
        """Whether the watcher has yet to be woken."""
        self.changed = Signal()
        self._armed = True
        self._leader = leader
        self._call = call
        self._starts = [start for start, _ in call.spans]

    def note(self, keys: Iterable[bytes], timestamp: Timestamp) -> None:
        """Keep a hint for each committed key of the spans. Too many hints end the watch."""
        mine = [(timestamp, key) for key in keys if self._is_mine(key)]
        if mine:
            self.hints += mine
            if self._armed:
                self._armed, self.has_news = False, True
                self.changed.send()
            if len(self.hints) > self._call.hints_max:
                self.has_news = True
                self.end()

    def _is_mine(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key) - 1
        return at >= 0 and key < self._call.spans[at][1] and self._call.infix in key

    def end(self) -> None:
        """Listen no more."""
        self._leader.listeners = [one for one in self._leader.listeners if one is not self]  # it may be in a loop
        free_later(self.hints)
        self.ended, self.hints = True, []
        self.changed.send()

    def forget(self, taken: int) -> None:
        """The watcher has so many hints."""
        if taken > self.first:
            del self.hints[: taken - self.first]
            self.first = taken

    def answer(self, call: Pull) -> Pulled:
        """The first hints that the watcher lacks."""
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
            pending = [key for one in commits for key in one.keys if self._is_mine(key)]
        return Pulled(self.number, self.floor, self.hints[:PAGE_HINTS], len(self.hints) > PAGE_HINTS, closed, pending)


def _pending_in_spans(pending: Pending, call: Pull) -> list[PendingCommit]:
    """The pending commits that a reader of the spans has to heed (rule R2)."""
    return [
        commit
        for commit in pending.commits.values()
        if commit.hides_from(call.timestamp) and any(commit.touches(start, end) for start, end in call.spans)
    ]


def watch_of(leader: Leader | Door, node: NodeId, watcher: int) -> Watch | None:
    """A watcher's watch at a leader."""
    listeners = (leader if isinstance(leader, Leader) else cast("Leader", leader.applied)).listeners
    return next((one for one in listeners if isinstance(one, Watch) and one.owner == (node, watcher)), None)


class Watches:
    """Answers pulls at one node's leaders, and wakes that node's watchers."""

    def __init__(self, leaders: Leaders) -> None:
        self.watchers: dict[int, Watcher] = {}
        self._leaders = leaders
        self._node = leaders.host.node
        self._numbers = count(leaders.clock.wall_us() + 1)  # watches of the node's last run may still be there
        leaders.handle(Pull.answered_by(self._on_pull))
        leaders.calls.answer(WAKE, self._on_wake)
        leaders.client.listeners.append(self._on_map)

    def register(self, watcher: Watcher) -> int:
        """The number by which a new watcher pulls."""
        number = next(self._numbers)
        self.watchers[number] = watcher
        return number

    def unregister(self, number: int) -> None:
        """End a watcher's watches here. Those at other nodes find out by themselves."""
        del self.watchers[number]
        for leader in self._leaders.led.values():
            if (watch := watch_of(leader, self._node, number)) is not None:
                watch.end()

    def _on_map(self) -> None:
        for watcher in self.watchers.values():
            watcher.shards_changed()

    async def _on_wake(self, call: tuple[int, bool, int]) -> bool:
        watcher = self.watchers.get(call[0])
        if watcher is not None and call[1]:
            watcher.wake(call[2])
        return watcher is not None

    async def _on_pull(self, leader: Leader, call: Pull) -> Pulled:
        leader.oracle.hear(call.timestamp)  # what is prewritten from now on is later
        for commit in _pending_in_spans(leader.pending, call) if call.pending_max is None else ():
            while leader.pending.commits.get(commit.txn) is commit and commit.hides_from(call.timestamp):
                await leader.wait_for(commit)
        leader.check()
        watch = watch_of(leader, call.node, call.watcher)
        if watch is None:
            watch = Watch(leader, next(self._numbers), call)
            leader.listeners.append(watch)
            _ = leader.tasks.spawn(self._attend(watch))
        return watch.answer(call)

    async def _attend(self, watch: Watch) -> None:
        """Wake a watch's owner, for as long as both are there."""
        leaders, (node, number), there = self._leaders, watch.owner, True
        while there and (watch.has_news or not watch.ended):
            if not watch.has_news:
                await watch.changed.wait(None if node == self._node else CHECK_SECONDS)
            has_news, watch.has_news = watch.has_news, False
            try:
                there = await leaders.calls.to(node, WAKE, (number, has_news, watch.number if watch.ended else 0))
            except DatabaseError as error:
                log.debug("node %d is not told of commits for now: %s", node, error)
                watch.has_news |= has_news
                await leaders.clock.sleep(RETRY_SECONDS)
                there = node in leaders.oracle.members.values()
        watch.end()
