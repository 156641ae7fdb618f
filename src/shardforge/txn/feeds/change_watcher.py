"""Finds out which keys of a table have been committed, and when. A change feed (`feed`) then reads their values.

Each shard leader of the table runs a *watch* (`shard.leader.watches`), which collects a *hint*, the timestamp and the
key, for each committed row. The watcher fetches these hints with `pull`.

A new watch may have missed commits: after a leader change, a split or a merge, or when the previous watch overflowed.
Its spans then form a *gap*, and a *catch-up scan* reads the missing commits from the shards.

Invariant: every commit after the starting timestamp and up to `closed` has been delivered at least once, or is in the
gap. A pull may fail or be cancelled at any point. Only one pull runs at a time.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, Protocol

from shardforge import limits
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.calls.feeds import Pull, Pulled, VersionsIn
from shardforge.shard.calls.reads import Close
from shardforge.shard.client.client import Shard, ShardClient, ask_all
from shardforge.shard.leader.watches import Hint, Watch, watch_of
from shardforge.txn.coordinator import Coordinator

HINTS_MAX = limits.declare(__name__, "HINTS_MAX", 50_000, small=12)
"""The number of hints that one watcher's watches share. A single watch may always hold at least a quarter of it.

This is also the number of hints that a `Backlog` keeps in memory.
"""
SPANS_PER_ROUND: Final = 32


class Keys(Protocol):
    """The keys of a table or an index; see `IndexSpace`."""

    def whole(self) -> list[Bounds]: ...

    def owner(self) -> Callable[[bytes], bool] | None: ...

    def infix(self) -> bytes: ...


@dataclass(slots=True)
class _Part:
    """The watched spans under one leader, and how far that leader's watch has been read."""

    spans: list[Bounds]
    watch: int = 0
    taken: int = 0
    here: Watch | None = None
    """The watch itself, if the leader is in this process."""


@dataclass(frozen=True, slots=True)
class Gap:
    """Commits in these spans with timestamps in (since, until] may not have been delivered."""

    spans: list[Bounds]
    since: Timestamp
    until: Timestamp
    overflowed: bool
    """Whether a watch overflowed, so that the gap is known to contain many commits."""


class ChangeWatcher:
    """Manages the watches for one reader of commits. They start with the first pull. It must be closed."""

    def __init__(
        self,
        coordinator: Coordinator,
        keys: Keys,
        since: Timestamp,
        deliver: Callable[[Sequence[Hint]], None],
        wake: Callable[[], None],
    ) -> None:
        """`deliver` receives the hints that each pull finds. `wake` is called when a pull may find something new."""
        self.spans = sorted(keys.whole())
        self.owns = keys.owner()
        self.closed = since
        self.gap: Gap | None = None
        self._infix = keys.infix()
        self._deliver = deliver
        self._wake = wake
        self._oracle = coordinator.oracle
        self._client = coordinator.client
        self._node = coordinator.client.host.node
        self._parts: dict[Shard, _Part] = {}
        self._generation = 0
        self._overflowed = -1
        """The most recent watch that is known to have overflowed."""
        assert coordinator.watches is not None, "stale reads see no changes"
        self._watches = coordinator.watches
        self._number = self._watches.register(self)

    def close(self) -> None:
        """End the watches."""
        self._watches.unregister(self._number)

    def wake(self, overflowed: int) -> None:
        """Called when a watch has new hints, or has ended because it overflowed."""
        self._overflowed = overflowed or self._overflowed
        self._wake()

    def shards_changed(self) -> None:
        """Request a pull if a leader has changed, because its watch ended without a notification."""
        if any(shard.retired for shard in self._parts):
            self._wake()

    def skip_to(self, timestamp: Timestamp) -> None:
        """Skip the commits up to a timestamp, because the caller has them from another source."""
        self.closed, gap = max(self.closed, timestamp), self.gap
        if gap is not None and timestamp > gap.since:
            self.gap = None if timestamp >= gap.until else Gap(gap.spans, timestamp, gap.until, gap.overflowed)

    @property
    def backlog(self) -> int | None:
        """The number of hints waiting at this node's leaders, or None if a watch has overflowed or ended."""
        found = 0
        for part in self._parts.values():
            if part.watch == self._overflowed or (part.here is not None and part.here.ended):
                return None
            if part.here is not None:
                found += len(part.here.hints)
        return None if self.gap is not None and self.gap.overflowed else found

    # ---- hints -----------------------------------------------------------------------------------

    async def pull(self, timestamp: Timestamp, pending_max: int | None = None) -> list[bytes] | None:
        """Deliver the commits up to an allocated timestamp, and possibly later ones.

        With `pending_max`, do not wait for pending commits, and return their keys instead. Return None if a shard has
        more than `pending_max` such keys.
        """
        self._oracle.hear(timestamp)
        empty = Pulled(0, timestamp, (), False, timestamp, ())
        latest = {shard: empty for shard, part in self._divided().items() if _is_quiet(shard, part, timestamp)}
        while shards := [shard for shard in self._divided() if shard not in latest or latest[shard].more]:
            calls = [(shard, self._call(self._parts[shard], timestamp, pending_max)) for shard in shards]
            for shard, response in zip(shards, await ask_all(calls), strict=True):
                if response is not None:
                    latest[shard] = response
                    self._take(shard, response)
                    if response.more:
                        await yield_now()
        responses = [latest[shard] for shard in self._parts]
        self.closed = max(self.closed, min(response.closed for response in responses))
        if any(response.pending is None for response in responses):
            return None
        return [key for response in responses for key in filter(self.owns, response.pending or ())]

    def _divided(self) -> dict[Shard, _Part]:
        router = self._client.router
        if router.generation != self._generation:
            spans: dict[Shard, list[Bounds]] = defaultdict(list)
            for start, end in self.spans:
                for shard, low, high in router.shards_of(start, end):
                    spans[shard].append((low, high))
            self._parts = {shard: self._parts.get(shard) or _Part(some) for shard, some in spans.items()}
            self._generation = router.generation
        return self._parts

    def _call(self, part: _Part, timestamp: Timestamp, pending_max: int | None) -> Pull:
        share = HINTS_MAX // min(len(self._parts), 4)
        return Pull(
            self._node, self._number, part.spans, self._infix, share, part.watch, part.taken, timestamp, pending_max
        )

    def _take(self, shard: Shard, response: Pulled) -> None:
        part, owns = self._parts[shard], self.owns
        if response.watch != part.watch:
            if response.floor > self.closed:
                gap = self.gap or Gap([], self.closed, response.floor, overflowed=False)
                spans, until = gap.spans + part.spans, max(gap.until, response.floor)
                self.gap = Gap(_merge_spans(spans), gap.since, until, gap.overflowed or bool(part.watch))
            part.watch, part.taken = response.watch, 0
            part.here = None if shard.local is None else watch_of(shard.local, self._node, self._number)
        if response.hints:
            part.taken += len(response.hints)
            self._deliver(response.hints if owns is None else [hint for hint in response.hints if owns(hint[1])])
            if part.here is not None:  # a remote leader drops them at the next pull
                part.here.forget(part.taken)

    # ---- gaps ------------------------------------------------------------------------------------

    async def catch_up_scan(self) -> AsyncGenerator[list[Hint]]:
        """Iterate over the gap's hints, unordered. The gap is then closed, unless a pull has widened it meanwhile.

        Raises 72000 if their versions may have been garbage collected.
        """
        gap = self.gap
        assert gap is not None, "there is one"
        async with aclosing(hints_between(self._client, gap.spans, self.owns, gap.since, gap.until)) as pages:
            async for hints in pages:
                yield hints
        if self.gap is gap:
            self.gap = None

    async def take_over(self, other: ChangeWatcher, added: list[Bounds]) -> None:
        """Leave the gap to the watcher `other`, which has been watching all spans except `added`.

        Call this after the first pull. Only the `added` spans remain in this watcher's gap.
        """
        if self.gap is not None:
            await other.pull(self.gap.until)
            self.gap = Gap(_merge_spans(added), self.gap.since, self.gap.until, overflowed=False) if added else None


async def hints_between(
    client: ShardClient,
    spans: Sequence[Bounds],
    owns: Callable[[bytes], bool] | None,
    after: Timestamp,
    until: Timestamp,
) -> AsyncGenerator[list[Hint]]:
    """Iterate over the commits in (after, until], unordered. Raises 72000 if their versions may have been collected."""
    await client.ask_over(spans, Close(until, wait=True))
    waiting = deque(spans)
    while waiting:
        some = [waiting.popleft() for _ in range(min(len(waiting), SPANS_PER_ROUND))]  # a hashed table has hundreds
        parts = [client.router.part(start, end) for start, end in some]
        calls = [(shard, VersionsIn(low, high, after, until)) for shard, low, high in parts]
        for (start, end), (_, _, high), page in zip(some, parts, await ask_all(calls), strict=True):
            rest = start if page is None else page.resume or high
            if rest < end:
                waiting.append((rest, end))
            if page is not None and page.found:
                yield [(timestamp, key) for key, timestamp in page.found if owns is None or owns(key)]
                await yield_now(queued=True)
        await yield_now(queued=True)


def _is_quiet(shard: Shard, part: _Part, timestamp: Timestamp) -> bool:
    """Whether a local leader has nothing to report. This shortcut matters, since queries pull from many shards."""
    watch = part.here
    reader = None if watch is None or watch.ended or watch.hints or shard.local is None else shard.reader(timestamp)
    return reader is not None and reader.is_quiet


def _merge_spans(spans: Sequence[Bounds]) -> list[Bounds]:
    """Merge the spans into sorted, disjoint spans that cover the same keys."""
    found: list[Bounds] = []
    for start, end in sorted(spans):
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(end, found[-1][1])
        else:
            found.append((start, end))
    return found
