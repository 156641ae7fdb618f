"""The one way to a shard: call its leader. In the leader's process that is a function call, and elsewhere a message.

A process knows each shard by a handle, which stands for one tenure of one leader. A new leader's reclaim tells every
process of it. That retires the old handle, and ends the calls that wait for a leader which has fallen silent. A process
that has missed a reclaim, or has just begun, asks all nodes what they lead.
Invariant: the handles tile the key space, and a tenure never gives way to an older one.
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
from shardforge.shard.client.door import Door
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
"""How long a call looks for a leader."""
ANSWER_SECONDS: Final = 2.5
"""A call is repeated after this long without an answer. A leader says `Working` well before."""
BYTES_A_SECOND: Final = 5e6
"""A large call is given more time, as if the network had this speed."""
PAUSE_SECONDS_MIN: Final = 0.02
BACKOFF: Final = Backoff(PAUSE_SECONDS_MIN, 0.25)
LOCATE_SECONDS: Final = 0.5
COPY_SECONDS: Final = 2.0
"""How long a follower is given to catch up, for work that reads its files."""


class Shard:
    """The handle of a shard under one leader, or of a span while no leader is known."""

    def __init__(
        self, client: ShardClient, descriptor: ShardDescriptor, age: int, node: int = 0, local: Door | None = None
    ) -> None:
        self.id = descriptor.id
        self.descriptor = descriptor
        """Its epoch is 0 where the span's shard is not known."""
        self.node = NodeId(node)
        self.age = age
        """The newest tenure that this process has heard of for any key of the span."""
        self.tenure = age if node else 0
        self.local = local
        """The door to the leader, if that is in this process."""
        self.leader = None if local is None else local.applied
        self.retired = False
        self.answered: list[TxnId] = []
        """The lone changes whose answers have come. The next lone change confirms them to the leader."""
        self.recovering_at = 0.0
        """When the span's next leader last said that it is still finding its intents."""
        self.listeners: list[Callable[[], None]] = []
        """These are called when the handle is retired."""
        self.copy: Copy | None = None
        """The replica on this machine that is read in place of a leader in another process."""
        self.misses = 0
        """How many reads have found no copy since `missed_ns`. `sharing/copies.py` opens one when they are many."""
        self.missed_ns = 0
        self._client = client

    def retire(self) -> None:
        """End this handle, because another one has taken its place. Its waiting calls get MovedError."""
        self.retired, self.local, self.leader, self.copy = True, None, None, None
        for remote in [remote for remote in self._client.unanswered.values() if remote.shard is self]:
            remote.moved()
        for listener in self.listeners:
            listener()

    # ---- calls -----------------------------------------------------------------------------------

    def call[A: Answer](self, call: Call[A], reply: Reply[A]) -> Awaited | None:
        """Make a call, and give `reply` the answer or the error. Return None if `reply` was called already."""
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
        """Make a call, and return its answer. Raises the refusal, MovedError, or 57P03 if no leader is found."""
        if (refusal := self._client.refusal_of(call)) is not None:
            raise refusal
        leader = self.leader
        if leader is None:
            return await RemoteCall(self._client, self, call).begin().wait()
        answer = leader.answer(call)  # what has to wait does so in the caller's coroutine
        if isinstance(answer, Later):
            return await answer.wait()
        return answer if isinstance(answer, Answer) else await answer

    # ---- reads on this machine -------------------------------------------------------------------

    def reader(self, timestamp: int) -> VersionReader | None:
        """Return a reader of a replica on this machine if that can be read at a timestamp, or else None.

        The replica then has every commit up to the timestamp, on each key that the reader `knows`.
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

    async def copy_at(self, timestamp: Timestamp, spans: Sequence[Bounds] = ()) -> Replica | None:
        """Return this node's replica once its engine has all commits up to a timestamp, or None if it does not soon.

        With `spans`, only the commits on their keys are waited for. Raises what `ask` raises.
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
    """A call to another process. It is repeated until it is answered or its handle is retired.

    Invariant: only the answer to the last copy counts. So the leader has seen that there are several (rule R5).
    """

    def __init__(self, client: ShardClient, shard: Shard, call: Call[A]) -> None:
        super().__init__()
        self.shard = shard
        self._client = client
        self._call = call
        self._number = client.calls = client.calls + 1
        self._pause = 0.0
        """The pause after the last lost copy, or 0 while none was lost."""
        self.framed = False
        """Whether its answer is to come in a frame. Only the first copy goes in one."""
        self.silence = 0.0
        """For how many seconds that answer has been missing, counted in ticks."""
        self._heard = 0.0

    def begin(self) -> Later[A]:
        """Send the first copy."""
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
            self._heard = self._heard or client.now()
            seconds = (2 if self._pause else 1) * ANSWER_SECONDS + len(body) / BYTES_A_SECOND
            client.network.call(shard.node, METHOD, body, seconds).add_done_callback(self._returned)

    def _returned(self, sent: asyncio.Future[bytes]) -> None:
        outcome: Answer | DatabaseError | None = None
        try:
            if not sent.cancelled() and sent.result():
                outcome = decode(sent.result(), ANSWERS)
        except DatabaseError as error:
            outcome = error
        self.take(outcome)

    def take(self, outcome: Answer | DatabaseError | None) -> None:
        """Act on the outcome of the last copy. None means that the copy or its answer may be lost."""
        client, kind = self._client, type(outcome)
        if self._number not in client.unanswered:
            return
        self.framed = False
        if outcome is None or (kind is NetworkError and cast("NetworkError", outcome).sqlstate == "08006"):
            self._repeat()
        elif kind is Working:
            self._heard = client.now()
            self._send(None)
        elif kind is Moved:
            client.forget(self.shard)
        else:
            del client.unanswered[self._number]
            self.settle(cast("A | DatabaseError", outcome))

    def _repeat(self) -> None:
        client, shard = self._client, self.shard
        failure, self._heard = client.failure(shard), self._heard or client.now() - self.silence
        if failure is None and client.now() - max(self._heard, shard.recovering_at) <= UNREACHABLE_SECONDS:
            client.search()
            self._pause = BACKOFF.after(self._pause) or BACKOFF.first
            asyncio.get_running_loop().call_later(self._pause, self._send, self._call)
            return
        name = f"shard {shard.id}" if shard.descriptor.epoch else "a shard"
        problem = f"{name} cannot be reached at present" if failure is None else f"{name} has stopped: {failure}"
        self.take(ConsensusError(problem, hint="Try again in a moment, or look at it with: shardforge cluster status"))

    def moved(self) -> None:
        """End the call with MovedError, and ignore a late answer (rule R6).

        The caller is told in the next iteration of the event loop, when the change of the map is over.
        """
        del self._client.unanswered[self._number]
        asyncio.get_running_loop().call_soon(self.settle, MovedError())

    def give_up(self) -> None:
        """Send no further copy."""
        self._client.unanswered.pop(self._number, None)
        super().give_up()


class ShardClient:
    """One node's map of the shards and their leaders."""

    def __init__(self, host: Host, network: Network, nodes: Callable[[], Iterable[NodeId]], clock: Clock) -> None:
        self.host = host
        self.network = network
        self.calls = clock.wall_us()
        """The number of the last call. A process that starts again does not use its former numbers."""
        self.unanswered: dict[int, RemoteCall[Any]] = {}
        self.listeners: list[Callable[[], None]] = []
        """These are called when the map has changed."""
        self.recovering: list[Location] = []
        """The leaders here that are finding their intents. Their tenure is still 0."""
        self.replica_reads = 0
        """How often a replica was read here that another node leads."""
        self.on_miss: Callable[[Shard], None] = lambda _shard: None
        """This is called when a read has found neither the leader nor a copy here."""
        self._nodes = nodes
        self._clock = clock
        self._is_upgraded = False
        """Whether the gate has allowed the newest version. It never closes again, so no call has to ask it any more."""
        self._searches: dict[NodeId, asyncio.Future[bytes]] = {}
        self._searched = -PAUSE_SECONDS_MIN
        self.router: Router[Shard] = Router([self._vacant(KEY_SPACE_START, KEY_SPACE_END, 0)])
        network.serve(LOCATE, self._on_locate)

    def now(self) -> float:
        """Return the time of the monotonic clock in seconds."""
        return self._clock.monotonic_ns() / 1e9

    def is_alone(self) -> bool:
        """Whether this node knows of no other."""
        return all(node == self.host.node for node in self._nodes())

    def distance_seconds(self, node: NodeId) -> float:
        """Return how much longer than usual an answer from a far node is waited for."""
        return self.host.surroundings.longer_us.get(node, 0) / 1e6

    def refusal_of(self, call: Call[Answer]) -> DatabaseError | None:
        """Return 55000 for a call that the cluster's version does not allow yet, wherever its leader is."""
        if self._is_upgraded:
            return None
        self._is_upgraded = self.host.gate.allows(NEWEST)
        return None if self.host.gate.allows(call.since) else too_early(f"the call {type(call).__name__}", call.since)

    def failure(self, shard: Shard) -> Exception | None:
        """Return the error that has stopped a shard's replica here, if no other node can lead that shard."""
        replica = self.host.find(shard.id)
        return replica.failure if replica is not None and replica.group.alone else None

    # ---- calls in frames -------------------------------------------------------------------------

    def take_answers(self, answers: Sequence[Returned]) -> None:
        """Pass on the answers of a frame."""
        for number, answer in answers:
            remote = self.unanswered.get(number)
            if remote is not None and remote.framed:
                remote.take(decode_error(answer) if isinstance(answer, bytes) else answer)

    def repeat_calls(self, node: NodeId) -> None:
        """Repeat the calls that went to a node in frames, because its connection has broken."""
        for remote in list(self.unanswered.values()):
            if remote.framed and remote.shard.node == node:
                remote.take(None)

    def tick(self, seconds: float) -> None:
        """Count `seconds` of silence, and repeat the calls whose frames have gone unanswered for too long."""
        for remote in list(self.unanswered.values()):
            remote.silence += seconds
            if remote.framed and remote.silence >= ANSWER_SECONDS:
                remote.take(None)

    # ---- calls that follow moves -----------------------------------------------------------------

    async def ask_at[A: Answer](self, key: bytes, call: Call[A]) -> A:
        """Call the leader of a key, and follow the key if it moves. Raises what `Shard.ask` does, except MovedError."""
        while True:
            try:
                return await self.router.shard_of(key).ask(call)
            except MovedError:
                continue

    async def ask_over[A: Answer](self, spans: Iterable[Bounds], call: Call[A]) -> list[tuple[Shard, A]]:
        """Call the leaders of all keys in the spans, and return their answers. Raises what `ask_at` raises."""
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

    def learn(self, location: Location, local: Door | None = None) -> None:
        """Enter what a leader has said of itself into the map, unless a newer tenure is known there."""
        span = location.descriptor.span
        if not location.tenure:
            for shard, _, _ in self.router.shards_of(span.start, span.end):
                shard.recovering_at = self.now()
        elif all(shard.age < location.tenure for shard, _, _ in self.router.shards_of(span.start, span.end)):
            self._install(Shard(self, location.descriptor, location.tenure, location.node, local))

    def seed(self, descriptors: Iterable[ShardDescriptor]) -> None:
        """Enter shards without a leader into the map, in the spans of which nothing is known yet."""
        for descriptor in descriptors:
            known = [shard for shard, _, _ in self.router.shards_of(descriptor.span.start, descriptor.span.end)]
            if not any(shard.descriptor.epoch for shard in known):
                self._install(Shard(self, descriptor, min([shard.age for shard in known])))

    def forget(self, shard: Shard) -> None:
        """Replace a handle whose tenure is over by one without a leader."""
        if not shard.retired:
            self._install(Shard(self, shard.descriptor, shard.age))

    def _install(self, new: Shard) -> None:
        start, end = new.descriptor.span.bounds
        old = [shard for shard, _, _ in self.router.shards_of(start, end)]
        low, high = old[0].descriptor.span.start, old[-1].descriptor.span.end
        before = [self._vacant(low, start, old[0].age)] if low < start else []
        behind = [self._vacant(end, high, old[-1].age)] if end < high else []
        self.router.splice([*before, new, *behind])
        for shard in old:
            shard.retire()
        for listener in self.listeners:
            listener()

    def _vacant(self, start: bytes, end: bytes, age: int) -> Shard:
        return Shard(self, ShardDescriptor(UNKNOWN, Span(start, end), 0), age)

    def search(self) -> None:
        """Ask the other nodes what they lead, unless that was done a moment ago."""
        if self.now() - self._searched < PAUSE_SECONDS_MIN:
            return
        self._searched = self.now()
        for location in self.recovering:
            self.learn(location)
        for node in self._nodes():
            if node != self.host.node and node not in self._searches:
                seconds = LOCATE_SECONDS + self.distance_seconds(node)
                asked = self._searches[node] = self.network.call(node, LOCATE, b"", seconds)
                asked.add_done_callback(partial(self._located, node))

    async def locate(self) -> None:
        """Return when the nodes that answer have said what they lead."""
        self.search()
        if self._searches:
            await asyncio.wait(self._searches.values())

    def _located(self, node: NodeId, asked: asyncio.Future[bytes]) -> None:
        del self._searches[node]
        if not asked.cancelled() and asked.exception() is None:
            for location in unpack(asked.result(), list[Location]):
                self.learn(location)

    def _on_locate(self, _sender: NodeId, _body: bytes) -> bytes:
        serving = [shard.leader.location for shard in self.router.shards if shard.leader is not None]
        return pack(serving + self.recovering)


class _Gathering[A: Answer](Later[list[A | None]]):
    """The outcomes of several calls."""

    def __init__(self) -> None:
        super().__init__()
        self._outcomes: list[A | DatabaseError | None] = []
        self._awaited: list[Awaited | None] = []
        self._left = 0

    def begin(self, calls: Sequence[tuple[Shard, Call[A]]]) -> Later[list[A | None]]:
        self._left = len(calls)
        for place, (shard, call) in enumerate(calls):
            self._outcomes.append(None)
            self._awaited.append(shard.call(call, partial(self._take, place)))
        if not calls:
            self.settle([])
        return self

    def _take(self, place: int, outcome: A | DatabaseError) -> None:
        self._outcomes[place] = None if isinstance(outcome, MovedError) else outcome
        self._left -= 1
        if not self._left:
            errors = [one for one in self._outcomes if isinstance(one, DatabaseError)]
            self.settle(errors[0] if errors else cast("list[A | None]", self._outcomes))

    def give_up(self) -> None:
        super().give_up()
        for awaited in self._awaited:
            if awaited is not None:
                awaited.give_up()


def call_all[A: Answer](calls: Sequence[tuple[Shard, Call[A]]], reply: Reply[list[A | None]]) -> Awaited:
    """Make several calls at once. `reply` gets the list that `ask_all` would return, or its error."""
    gathering: _Gathering[A] = _Gathering()
    gathering.begin(calls).then(reply)
    return gathering


async def ask_all[A: Answer](calls: Sequence[tuple[Shard, Call[A]]]) -> list[A | None]:
    """Make calls at once, and return their answers; None for each that met MovedError.

    Raises: the first other error, when all calls have ended.
    """
    if len(calls) != 1:
        gathering: _Gathering[A] = _Gathering()
        return await gathering.begin(calls).wait()
    try:
        return [await calls[0][0].ask(calls[0][1])]
    except MovedError:
        return [None]
