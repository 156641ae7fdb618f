"""Fetches timestamps from the controller, and caches the latest roster and timeline for one process.

The *controller* is the meta shard's leader. The *roster* lists the live processes, and the *timeline* maps timestamps
to wall time. Both arrive with the controller's responses.

All requests made before the next batch of messages (a *frame*) is sent share one message. A request never joins a
message that was already sent, because that response could miss a commit that has been acknowledged since. In the
controller's own process, allocating a timestamp is a function call.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, cast

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId, Timestamp
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.calls.controller import Allocate, Leave, News, Reserve
from shardforge.shard.calls.messages import Call, MovedError
from shardforge.shard.calls.replies import Awaited, Later, Reply, tell
from shardforge.shard.client.client import ShardClient
from shardforge.shard.oracle.authority import Authority
from shardforge.shard.state.descriptor import META_START
from shardforge.shard.state.ledger import Roster
from shardforge.shard.timeline.horizon import Horizon
from shardforge.shard.timeline.timeline import Timeline

UNDER_WAY_MAX: Final = 4


class _Request:
    """One `Allocate` call, and the callers that share it."""

    def __init__(self) -> None:
        self.replies: list[tuple[int, Reply[Sequence[Timestamp]]]] = []
        """Each caller's number of timestamps, and its callback."""
        self.since = Timestamp(0)
        """The newest timestamp that was known when the request was sent."""
        self.awaited: Awaited | None = None

    def tell(self, outcome: Sequence[Timestamp] | DatabaseError) -> None:
        first = 0
        for count, reply in self.replies:
            tell(reply, outcome if isinstance(outcome, DatabaseError) else outcome[first : first + count])
            first += count


class Oracle:
    """A node's client for timestamps and the roster. Calls raise 57P03 if there is no controller for too long."""

    def __init__(self, authority: Authority, client: ShardClient, tasks: Tasks) -> None:
        self.last = Timestamp(0)
        """The newest timestamp that this process has seen. All future allocations are above it."""
        self.roster = Roster()
        self.members: dict[int, NodeId] = {}
        """The members of `roster`."""
        self.horizon = Horizon()
        self.timeline = Timeline()
        """Maps timestamps to wall time. It covers every timestamp that this process has allocated."""
        self.listeners: list[Callable[[], None]] = []
        """Callbacks that run when the roster changes."""
        self._authority = authority
        self._client = client
        self._tasks = tasks
        self._next: _Request | None = None
        """The request that has not been sent yet, which new callers join."""
        self._under_way: list[_Request] = []
        self._stopped = False
        self._dated = Timestamp(0)
        """The timeline is known to be complete up to this timestamp. `last` may be later, if learned from a peer."""
        authority.on_roster = self._learn_roster
        authority.on_timeline = self._learn_timeline

    @property
    def full(self) -> str:
        """Describes the disks that are so full that only deletes are accepted. Empty if there are none."""
        return self.horizon.full if self._authority.state is None else self._authority.full

    @property
    def pending_lower_bound(self) -> Timestamp:
        """A lower bound on every timestamp that this process will still receive."""
        return self._under_way[0].since if self._under_way else self.last

    @property
    def present(self) -> Timestamp:
        """The timestamp from which ages are measured. Only on the controller does it advance without allocations."""
        return self._authority.present() or self._dated

    def age_us(self, timestamp: int) -> int:
        """Return a lower bound on the age of a timestamp."""
        return self.timeline.age_us(timestamp, self.present)

    def ago(self, age_us: int) -> Timestamp:
        """Return the newest timestamp that is at least `age_us` older than the last one."""
        return self.timeline.before(min(self.last, self.present), age_us)

    def expiry_us(self, since: Timestamp, seconds: float) -> int:
        """Return the wall-clock time that is `seconds` after the timestamp `since`."""
        return self.timeline.time_of(since) + int(seconds * 1e6)

    def has_expired(self, since: Timestamp, expiry_us: int) -> bool:
        """Whether the lifetime given by `expiry_us` has elapsed. `since` is 0 in data stored by earlier releases."""
        since = since or self.present
        return self.timeline.time_of(since) + self.age_us(since) > expiry_us

    def _learn_timeline(self, timeline: Timeline) -> None:
        self.timeline = timeline

    def hear(self, timestamp: int) -> None:
        """Record that this timestamp has been allocated by some process."""
        if timestamp > self.last:
            self.last = Timestamp(timestamp)

    def _learn_roster(self, roster: Roster) -> None:
        state = self._authority.state
        salvaged = state is not None and state.meta.group.only_copy and roster is state.meta.machine.ledger.roster
        if roster.version > self.roster.version or (salvaged and roster != self.roster):
            self.roster, self.members = roster, roster.members
            for listener in list(self.listeners):
                listener()

    async def ask(self, call: Call[News]) -> Sequence[int]:
        """Call the controller, update the cached state from its response, and return the response's numbers."""
        news = await self._call_controller(call)
        self._take(news)
        return news.numbers

    async def _call_controller(self, call: Call[News]) -> News:
        # Bypass the shard client, because the meta shard's own tenure needs a timestamp to start.
        if self._authority.state is not None and isinstance(call, Allocate):
            with suppress(MovedError):
                allocated = self._authority.allocate(call)
                return allocated if isinstance(allocated, News) else await allocated
        return await self._client.ask_at(META_START, call)

    def _take(self, news: News) -> None:
        self.hear(news.last)
        if news.segments:
            self.timeline = self.timeline.extended(news.segments)
        if news.segments is not None and news.last > self._dated:
            self._dated = news.last
        if news.roster is not None:
            self._learn_roster(news.roster)
        if news.horizon is not None:
            self.horizon = news.horizon

    def try_next(self) -> Timestamp | None:
        """Allocate a timestamp without waiting, or return None if the caller must await `next`."""
        allocated = self._authority.try_next()
        if allocated is not None:
            self.last = allocated
        return allocated

    async def next(self) -> Timestamp:
        """Allocate a timestamp that is above all earlier ones."""
        allocated = self.try_next()
        if allocated is not None:
            return allocated
        later: Later[Sequence[Timestamp]] = Later()
        self.allocate(1, later.settle)
        return (await later.wait())[0]

    def allocate(self, count: int, reply: Reply[Sequence[Timestamp]]) -> None:
        """Allocate `count` increasing timestamps and pass them to `reply`.

        When `reply` is called, `roster` is at least as new as those timestamps.
        """
        found = self._authority.try_next_many(count)
        if found is not None:
            self.last = found[-1]
            reply(found)
            return
        if self._next is None:
            self._next = _Request()
            self._client.host.peers.before_leaving(self._send_next)
        self._next.replies.append((count, reply))

    def _allocation(self, count: int, after: int = 0) -> Allocate:
        return Allocate(self.roster.version, count, Timestamp(after), self.timeline.newest)

    def _send_next(self) -> None:
        """Send the open request, because the frames are about to be sent. No more callers can join it."""
        request = self._next
        if request is not None and len(self._under_way) < UNDER_WAY_MAX:
            request.since, self._next = self.last, None
            self._under_way.append(request)
            self._send(request)

    def _send(self, request: _Request) -> None:
        call = self._allocation(sum([count for count, _ in request.replies]))
        reply = partial(self._answered, request)
        if self._stopped:
            reply(ConsensusError("the node is stopping"))
        elif self._authority.state is None:
            request.awaited = self._client.router.shard_of(META_START).call(call, reply)
        else:  # this process is the controller, and is waiting for its lease or the next window
            later: Later[News] = Later()
            later.settle_by(self._tasks.spawn(self._call_controller(call)))
            request.awaited = later.then(reply)

    def _answered(self, request: _Request, news: News | DatabaseError) -> None:
        if isinstance(news, MovedError):
            self._send(request)
            return
        if isinstance(news, DatabaseError):
            request.tell(news)
        else:
            self._take(news)
            request.tell(cast("Sequence[Timestamp]", news.numbers))
        self._under_way.remove(request)
        if self._next is not None:
            self._client.host.peers.before_leaving(self._send_next)

    def stop(self) -> None:
        """Fail all current and future timestamp requests."""
        self._stopped = True
        for request in list(self._under_way):
            if request.awaited is not None:
                request.awaited.give_up()
            self._send(request)

    async def refresh(self) -> Timestamp:
        """Fetch the current roster, and return the last allocated timestamp. This writes no log entry."""
        await self.ask(self._allocation(0))
        return self.last

    async def reserve(self, distance_us: int) -> Timestamp | None:
        """Reserve a timestamp `distance_us` ahead, or return None if none is available. `reach` skips ahead to it."""
        numbers = await self.ask(Reserve(distance_us))
        return Timestamp(numbers[0]) if numbers else None

    async def reach(self, reserved: Timestamp) -> Timestamp:
        """Allocate a timestamp above a reserved one. INFINITY means above all reservations."""
        return Timestamp((await self.ask(self._allocation(1, reserved)))[0])

    async def report_exit(self, incarnation: int) -> None:
        """Have a process declared dead immediately. The process must have exited."""
        await self.ask(Leave(incarnation))
