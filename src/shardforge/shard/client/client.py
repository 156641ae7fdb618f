"""Sends calls to shard leaders: by a function call in the leader's own process, and by a message otherwise.

A process has one handle (`Shard`) for each shard, which represents one *tenure*: a period in which one replica leads. A
new leader asks every process for its locks (a *lock reclaim*), which also announces that leader. Each process then
retires its old handle, and fails the calls that were waiting for the unresponsive previous leader. A process that has
missed a reclaim, or has just started, asks all nodes which shards they lead.

The first attempt of a remote call is normally batched with other messages to the same node, in a *frame*. Retries are
sent as separate RPCs.

Invariant: the handles cover the key space without gaps or overlaps, and a tenure is never replaced by an older one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, cast

from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import Bounds, NodeId, ShardId, Timestamp, TxnId
from shardforge.ports import Clock, Network
from shardforge.rpc.calls import pack, unpack
from shardforge.rpc.refusals import decode_error
from shardforge.rpc.retry import Backoff
from shardforge.scheduler.waiting import Signal
from shardforge.shard.calls.messages import Answer, Call, Location, Moved, MovedError, Working
from shardforge.shard.calls.reads import Close
from shardforge.shard.calls.replies import Awaited, Later, Reply
from shardforge.shard.client.local_access import LocalAccess
from shardforge.shard.client.router import Router
from shardforge.shard.copies.copy import Copy
from shardforge.shard.host.host import Host
from shardforge.shard.replica.reader import VersionReader
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START, ShardDescriptor, Span
from shardforge.shard.transport.wire import ANSWERS, METHOD, Returned, decode, encode
from shardforge.versions import NEWEST, too_early

LOCATE: Final = "shard.locate"
UNKNOWN: Final = ShardId(-1)
UNREACHABLE_SECONDS: Final = 10.0
"""How long a call keeps retrying while no leader can be reached."""
ANSWER_SECONDS: Final = 2.5
"""Timeout after which an unanswered call is retried. A live leader responds with `Working` well before this."""
BYTES_PER_SECOND: Final = 5e6
"""The assumed network throughput, used to extend the timeout of large calls."""
PAUSE_SECONDS_MIN: Final = 0.02
BACKOFF: Final = Backoff(PAUSE_SECONDS_MIN, 0.25)
LOCATE_SECONDS: Final = 0.5
COPY_SECONDS: Final = 2.0
"""How long to wait for a follower to catch up before work that reads its files."""


class Shard:
    """A handle to a shard under one leader's tenure, or a placeholder for a span with no known leader."""

    def __init__(
        self,
        client: ShardClient,
        descriptor: ShardDescriptor,
        age: int,
        node: int = 0,
        local: LocalAccess | None = None,
    ) -> None:
        self.id = descriptor.id
        self.descriptor = descriptor
        """The descriptor's epoch is 0 if the span's shard is unknown."""
        self.node = NodeId(node)
        self.age = age
        """The newest tenure that this process has seen for any key in the span."""
        self.tenure = age if node else 0
        self.local = local
        """The direct interface to the leader, if the leader is in this process."""
        self.leader = None if local is None else local.applied
        self.retired = False
        self.answered: list[TxnId] = []
        """The lone changes (single-row transactions) whose responses have arrived.

        The next lone change sends this list, so that the leader can drop their stored outcomes.
        """
        self.recovering_at = 0.0
        """When the span's next leader last reported that it is still recovering its intents."""
        self.listeners: list[Callable[[], None]] = []
        """Callbacks that run when the handle is retired."""
        self.copy: Copy | None = None
        """A replica on this machine that serves reads instead of a leader in another process."""
        self.misses = 0
        """The number of reads that found no local copy since `missed_ns`.

        `sharing/copies.py` opens a copy if this number is high.
        """
        self.missed_ns = 0
        self._client = client

    def retire(self) -> None:
        """Invalidate this handle because another has replaced it. Its outstanding calls fail with MovedError."""
        self.retired, self.local, self.leader, self.copy = True, None, None, None
        for remote in [remote for remote in self._client.unanswered.values() if remote.shard is self]:
            remote.moved()
        for listener in self.listeners:
            listener()

    # ---- calls -----------------------------------------------------------------------------------

    def call[A: Answer](self, call: Call[A], reply: Reply[A]) -> Awaited | None:
        """Send a call and pass its answer or error to `reply`. Return None if `reply` has already been invoked."""
        if (refusal := self._client.refusal_of(call)) is not None:
            reply(refusal)
            return None
        leader = self.leader
        if leader is None:
            return RemoteCall(self._client, self, call).begin().then(reply)
        outcome = leader.begin(call)
        if isinstance(outcome, Later):
            return outcome.then(reply)
        reply(outcome)
        return None

    async def ask[A: Answer](self, call: Call[A]) -> A:
        """Send a call and return its answer. Raises the leader's error, MovedError, or 57P03 if no leader is found."""
        if (refusal := self._client.refusal_of(call)) is not None:
            raise refusal
        leader = self.leader
        if leader is None:
            return await RemoteCall(self._client, self, call).begin().wait()
        answer = leader.answer(call)  # any waiting happens in the caller's coroutine
        if isinstance(answer, Later):
            return await answer.wait()
        return answer if isinstance(answer, Answer) else await answer

    # ---- reads on this machine -------------------------------------------------------------------

    def reader(self, timestamp: int) -> VersionReader | None:
        """Return a reader for a replica on this machine that can serve `timestamp`, or None if there is none.

        The caller must still check each key with the reader's `knows`. If that returns True, the replica has every
        commit to the key up to the timestamp.
        """
        leader = self.leader
        if leader is not None:
            return leader if leader.reads_at(timestamp) else None
        copy = self.copy
        if copy is not None and copy.reads_at(timestamp):
            self._client.replica_reads += 1
            return copy
        if copy is None or not copy.is_usable:
            self._client.on_miss(self)
        return None

    def note_read(self, key: bytes) -> None:
        """See `ShardClient.note_read`."""
        self._client.note_read(key)

    async def copy_at(self, timestamp: Timestamp, spans: Sequence[Bounds] = ()) -> Replica | None:
        """Return this node's replica once its engine has all commits up to `timestamp`, or None if that takes too long.

        If `spans` is given, wait only for commits on those keys. Raises the same errors as `ask`.
        """
        replica = self._client.host.find(self.id)
        if replica is None:
            return None
        closed = await self.ask(Close(timestamp, wait=True, spans=spans))
        applied = Signal()
        if replica.machine.when_applied(closed.index, applied.send):
            await applied.wait(COPY_SECONDS)
        fits = replica.descriptor.epoch == self.descriptor.epoch and replica.machine.collected <= timestamp
        return replica if fits and replica.is_whole and replica.machine.applied >= closed.index else None


class RemoteCall[A: Answer](Later[A]):
    """A call to another process. It is retried until it is answered or its handle is retired.

    Invariant: only the response to the latest attempt is accepted. This guarantees that the leader knows that the call
    was sent more than once, and can reject a late duplicate (rule R5).
    """

    def __init__(self, client: ShardClient, shard: Shard, call: Call[A]) -> None:
        super().__init__()
        self.shard = shard
        self._client = client
        self._call = call
        self._number = client.calls = client.calls + 1
        self._pause = 0.0
        """The backoff after the last lost attempt, or 0 if no attempt was lost."""
        self.framed = False
        """Whether the response is expected in a frame. Only the first attempt is sent in one."""
        self.silence = 0.0
        """How long the response to the first attempt has been outstanding, in seconds accumulated by ticks."""
        self._last_heard_at = 0.0

    def begin(self) -> Later[A]:
        """Send the first attempt."""
        if self.shard.retired:
            self.settle(MovedError())
        else:
            self._client.unanswered[self._number] = self
            self._send(self._call)
        return self

    def _send(self, call: Call[A] | None) -> None:
        shard, client = self.shard, self._client
        if not shard.tenure:
            self.take(None)
        elif self._number in client.unanswered:
            body = encode((shard.id, shard.tenure, self._number, self._pause > 0, call))
            self.framed = call is not None and not self._pause and client.host.peers.try_call(shard.node, body)
            if self.framed:
                return
            self._last_heard_at = self._last_heard_at or client.now()
            seconds = (2 if self._pause else 1) * ANSWER_SECONDS + len(body) / BYTES_PER_SECOND
            client.network.call(shard.node, METHOD, body, seconds).add_done_callback(self._on_rpc_done)

    def _on_rpc_done(self, sent: asyncio.Future[bytes]) -> None:
        outcome: Answer | DatabaseError | None = None
        try:
            if not sent.cancelled() and sent.result():
                outcome = decode(sent.result(), ANSWERS)
        except DatabaseError as error:
            outcome = error
        self.take(outcome)

    def take(self, outcome: Answer | DatabaseError | None) -> None:
        """Handle the outcome of the latest attempt. None means that the request or its response may have been lost."""
        client, kind = self._client, type(outcome)
        if self._number not in client.unanswered:
            return
        self.framed = False
        if outcome is None or (kind is NetworkError and cast("NetworkError", outcome).sqlstate == "08006"):
            self._retry()
        elif kind is Working:
            self._last_heard_at = client.now()
            self._send(None)
        elif kind is Moved:
            client.forget(self.shard)
        else:
            del client.unanswered[self._number]
            self.settle(cast("A | DatabaseError", outcome))

    def _retry(self) -> None:
        client, shard = self._client, self.shard
        failure, self._last_heard_at = client.failure(shard), self._last_heard_at or client.now() - self.silence
        if failure is None and client.now() - max(self._last_heard_at, shard.recovering_at) <= UNREACHABLE_SECONDS:
            client.search()
            self._pause = BACKOFF.after(self._pause) or BACKOFF.first
            asyncio.get_running_loop().call_later(self._pause, self._send, self._call)
            return
        name = f"shard {shard.id}" if shard.descriptor.epoch else "a shard"
        problem = f"{name} cannot be reached at present" if failure is None else f"{name} has stopped: {failure}"
        self.take(
            ConsensusError(problem, hint="Try again in a moment, or check its state with: shardforge cluster status")
        )

    def moved(self) -> None:
        """Fail the call with MovedError, and ignore any late response (rule R6).

        The caller is notified in the next iteration of the event loop, after the shard map has been fully updated.
        """
        del self._client.unanswered[self._number]
        asyncio.get_running_loop().call_soon(self.settle, MovedError())

    def give_up(self) -> None:
        """Abandon the call and stop retrying it."""
        self._client.unanswered.pop(self._number, None)
        super().give_up()


class ShardClient:
    """One node's map from key spans to shard handles, and its outstanding calls to remote leaders."""

    def __init__(self, host: Host, network: Network, nodes: Callable[[], Iterable[NodeId]], clock: Clock) -> None:
        self.host = host
        self.network = network
        self.calls = clock.wall_us()
        """The number of the last call. It starts from the wall clock, so that a restarted process reuses no numbers."""
        self.unanswered: dict[int, RemoteCall[Any]] = {}
        self.listeners: list[Callable[[], None]] = []
        """Callbacks that run when the shard map changes."""
        self.recovering: list[Location] = []
        """The local leaders that are still recovering their intents. Their tenure is still 0."""
        self.replica_reads = 0
        """The number of local reads of a replica whose shard is led by another node."""
        self.on_reads: Callable[[Sequence[bytes]], None] | None = None
        """Receives the keys that this process reads and that no leader counts. Set only while tenants are sampled."""
        self.on_miss: Callable[[Shard], None] = lambda _shard: None
        """Called when a read finds neither the leader nor a usable copy on this machine."""
        self._nodes = nodes
        self._clock = clock
        self._is_upgraded = False
        """Whether the newest cluster version is known to be active. That never reverts, so calls can skip the check."""
        self._searches: dict[NodeId, asyncio.Future[bytes]] = {}
        self._last_search_at = -PAUSE_SECONDS_MIN
        self.router: Router[Shard] = Router([self._placeholder(KEY_SPACE_START, KEY_SPACE_END, 0)])
        network.serve(LOCATE, self._on_locate)

    def now(self) -> float:
        """Return the time of the monotonic clock in seconds."""
        return self._clock.monotonic_ns() / 1e9

    def note_read(self, key: bytes) -> None:
        """Report a key that is read from a replica without its leader's knowledge."""
        if self.on_reads is not None:
            self.on_reads([key])

    def note_scan(self, start: bytes, rows: list[tuple[bytes, bytes]]) -> None:
        """Report the rows that a scan has found from `start` on. If it found none, it counts as a read of `start`."""
        if self.on_reads is not None:
            self.on_reads([row[0] for row in rows] or [start])

    def is_alone(self) -> bool:
        """Whether this node knows of no other node."""
        return all(node == self.host.node for node in self._nodes())

    def distance_seconds(self, node: NodeId) -> float:
        """Return the extra time to allow for a response from a distant node."""
        return self.host.surroundings.longer_us.get(node, 0) / 1e6

    def refusal_of(self, call: Call[Answer]) -> DatabaseError | None:
        """Return error 55000 if the cluster version does not allow the call yet, even if its leader is local."""
        if self._is_upgraded:
            return None
        self._is_upgraded = self.host.gate.allows(NEWEST)
        return None if self.host.gate.allows(call.since) else too_early(f"the call {type(call).__name__}", call.since)

    def failure(self, shard: Shard) -> Exception | None:
        """Return the error that stopped the shard's local replica, if no other node can lead that shard."""
        replica = self.host.find(shard.id)
        return replica.failure if replica is not None and replica.group.alone else None

    # ---- calls in frames -------------------------------------------------------------------------

    def take_answers(self, answers: Sequence[Returned]) -> None:
        """Dispatch the responses in a frame to their calls."""
        for number, answer in answers:
            remote = self.unanswered.get(number)
            if remote is not None and remote.framed:
                remote.take(decode_error(answer) if isinstance(answer, bytes) else answer)

    def retry_calls(self, node: NodeId) -> None:
        """Retry the calls that were sent to a node in frames, because the connection to it broke."""
        for remote in list(self.unanswered.values()):
            if remote.framed and remote.shard.node == node:
                remote.take(None)

    def tick(self, seconds: float) -> None:
        """Advance the calls' timers by `seconds`, and retry the calls sent in frames that have timed out."""
        for remote in list(self.unanswered.values()):
            remote.silence += seconds
            if remote.framed and remote.silence >= ANSWER_SECONDS:
                remote.take(None)

    # ---- calls that follow leader changes --------------------------------------------------------

    async def ask_at[A: Answer](self, key: bytes, call: Call[A]) -> A:
        """Call the leader of a key, retrying on MovedError. Raises the other errors of `Shard.ask`."""
        while True:
            try:
                return await self.router.shard_of(key).ask(call)
            except MovedError:
                continue

    async def ask_over[A: Answer](self, spans: Iterable[Bounds], call: Call[A]) -> list[tuple[Shard, A]]:
        """Call the leader of every shard that overlaps the spans, and return the answers. Raises like `ask_at`."""
        found: list[tuple[Shard, A]] = []
        while True:
            shards = list({shard: None for start, end in spans for shard, _, _ in self.router.shards_of(start, end)})
            answers = await ask_all([(shard, call) for shard in shards])
            pairs = list(zip(shards, answers, strict=True))
            found += [(shard, answer) for shard, answer in pairs if answer is not None]
            spans = [shard.descriptor.span.bounds for shard, answer in pairs if answer is None]
            if not spans:
                return found

    # ---- the map ---------------------------------------------------------------------------------

    def learn(self, location: Location, local: LocalAccess | None = None) -> None:
        """Record a leader's location in the map, unless a newer tenure is already known for its span."""
        span = location.descriptor.span
        if not location.tenure:
            for shard, _, _ in self.router.shards_of(span.start, span.end):
                shard.recovering_at = self.now()
        elif all(shard.age < location.tenure for shard, _, _ in self.router.shards_of(span.start, span.end)):
            self._install(Shard(self, location.descriptor, location.tenure, location.node, local))

    def seed(self, descriptors: Iterable[ShardDescriptor]) -> None:
        """Add leaderless handles for shards whose spans are still entirely unknown."""
        for descriptor in descriptors:
            known = [shard for shard, _, _ in self.router.shards_of(descriptor.span.start, descriptor.span.end)]
            if not any(shard.descriptor.epoch for shard in known):
                self._install(Shard(self, descriptor, min([shard.age for shard in known])))

    def forget(self, shard: Shard) -> None:
        """Replace a handle whose tenure has ended with a leaderless one."""
        if not shard.retired:
            self._install(Shard(self, shard.descriptor, shard.age))

    def _install(self, new: Shard) -> None:
        start, end = new.descriptor.span.bounds
        old = [shard for shard, _, _ in self.router.shards_of(start, end)]
        low, high = old[0].descriptor.span.start, old[-1].descriptor.span.end
        before = [self._placeholder(low, start, old[0].age)] if low < start else []
        after = [self._placeholder(end, high, old[-1].age)] if end < high else []
        self.router.splice([*before, new, *after])
        for shard in old:
            shard.retire()
        for listener in self.listeners:
            listener()

    def _placeholder(self, start: bytes, end: bytes, age: int) -> Shard:
        return Shard(self, ShardDescriptor(UNKNOWN, Span(start, end), 0), age)

    def search(self) -> None:
        """Ask the other nodes which shards they lead. Repeated searches are rate-limited."""
        if self.now() - self._last_search_at < PAUSE_SECONDS_MIN:
            return
        self._last_search_at = self.now()
        for location in self.recovering:
            self.learn(location)
        for node in self._nodes():
            if node != self.host.node and node not in self._searches:
                seconds = LOCATE_SECONDS + self.distance_seconds(node)
                future = self._searches[node] = self.network.call(node, LOCATE, b"", seconds)
                future.add_done_callback(partial(self._on_located, node))

    async def locate(self) -> None:
        """Search for leaders, and wait until every node has responded or timed out."""
        self.search()
        if self._searches:
            await asyncio.wait(self._searches.values())

    def _on_located(self, node: NodeId, future: asyncio.Future[bytes]) -> None:
        del self._searches[node]
        if not future.cancelled() and future.exception() is None:
            for location in unpack(future.result(), list[Location]):
                self.learn(location)

    def _on_locate(self, _sender: NodeId, _body: bytes) -> bytes:
        serving = [shard.leader.location for shard in self.router.shards if shard.leader is not None]
        return pack(serving + self.recovering)


class _Gathering[A: Answer](Later[list[A | None]]):
    """Collects the outcomes of several concurrent calls."""

    def __init__(self) -> None:
        super().__init__()
        self._outcomes: list[A | DatabaseError | None] = []
        self._awaited: list[Awaited | None] = []
        self._remaining = 0

    def begin(self, calls: Sequence[tuple[Shard, Call[A]]]) -> Later[list[A | None]]:
        self._remaining = len(calls)
        for index, (shard, call) in enumerate(calls):
            self._outcomes.append(None)
            self._awaited.append(shard.call(call, partial(self._take, index)))
        if not calls:
            self.settle([])
        return self

    def _take(self, place: int, outcome: A | DatabaseError) -> None:
        self._outcomes[place] = None if isinstance(outcome, MovedError) else outcome
        self._remaining -= 1
        if not self._remaining:
            errors = [one for one in self._outcomes if isinstance(one, DatabaseError)]
            self.settle(errors[0] if errors else cast("list[A | None]", self._outcomes))

    def give_up(self) -> None:
        super().give_up()
        for awaited in self._awaited:
            if awaited is not None:
                awaited.give_up()


def call_all[A: Answer](calls: Sequence[tuple[Shard, Call[A]]], reply: Reply[list[A | None]]) -> Awaited:
    """Send several calls concurrently. `reply` receives the list that `ask_all` would return, or its error."""
    gathering: _Gathering[A] = _Gathering()
    gathering.begin(calls).then(reply)
    return gathering


async def ask_all[A: Answer](calls: Sequence[tuple[Shard, Call[A]]]) -> list[A | None]:
    """Send several calls concurrently, and return their answers, with None for each that failed with MovedError.

    Raises: the first other error, after all calls have completed.
    """
    if len(calls) != 1:
        gathering: _Gathering[A] = _Gathering()
        return await gathering.begin(calls).wait()
    try:
        return [await calls[0][0].ask(calls[0][1])]
    except MovedError:
        return [None]
