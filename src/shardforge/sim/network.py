"""Implements `ports.Network` for simulated nodes, with timers on the virtual clock instead of sockets.

Each process has a `SimNetwork`. The shared `World` decides how long a message takes and whether it arrives. Frames can
be lost, duplicated, delayed and reordered, and calls (RPCs) can be lost or late. The sender learns of a loss when TCP
would report it.

A *frame* is one message between two processes, which carries calls, responses and Raft messages together. A *parcel* is
one of those items, which a scripted test scenario can observe or intercept.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from shardforge.cluster.key import ClusterKey, replaces
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, refused
from shardforge.server.peer.endpoint import Endpoint, Traffic
from shardforge.server.peer.incoming import unknown
from shardforge.server.peer.opening import TrustLevel
from shardforge.shard.calls import messages
from shardforge.shard.transport import wire
from shardforge.sim.world import World

RAFT = "raft"
"""The method name of the parcel that holds all Raft messages of a frame."""
SILENCE_SECONDS = 5.0
"""The time after which TCP gives up on a connection across a cut link."""
BREAK_SECONDS_MAX = 1.0
"""A lossy network loses a call by breaking its connection. The caller notices within this time."""
LATE_SECONDS_MAX = (0.02, 0.2, 5.0)

log = logging.getLogger("shardforge.sim")


class Parcel(NamedTuple):
    """A call, a response or a frame's Raft messages in flight. A response has the first four fields of its call."""

    sender: NodeId
    to: NodeId
    method: str
    body: bytes
    is_answer: bool
    deliver: Callable[[], None]
    time_out: Callable[[], None]
    """Reports a timeout to the caller."""
    answer: bytes | None = None
    """The body of a successful response."""
    framed: bool = False
    """Whether the call or response is carried in a frame."""

    @property
    def call(self) -> messages.Call[messages.Answer] | None:
        """The decoded call to a shard's leader, or None for other methods."""
        return wire.decode(self.body, wire.CALLS)[-1] if self.method == wire.METHOD else None


class _Call(NamedTuple):
    asker: SimNetwork
    to: NodeId
    method: str
    body: bytes
    answer: asyncio.Future[bytes]
    standing: TrustLevel | None = None
    """The caller's authentication level, if it calls by address."""

    @property
    def by_address(self) -> bool:
        """Whether the call is addressed to a network address instead of a node id."""
        return self.standing is not None

    def settle(self, outcome: bytes | BaseException) -> None:
        """Deliver the outcome to the caller, unless it has already given up."""
        if self.answer.done():
            return
        if isinstance(outcome, bytes):
            self.answer.set_result(outcome)
        else:
            self.answer.set_exception(outcome)

    def time_out(self) -> None:
        """Report a timeout to the caller."""
        self.asker._when_awake(partial(self.settle, NetworkError(f"node {self.to} does not answer", "08006")))

    def parcel(self, deliver: Callable[[], None], *, is_answer: bool) -> Parcel:
        """Return the call, or its response, as a parcel that a test scenario can intercept."""
        return Parcel(self.asker.node, self.to, self.method, self.body, is_answer, deliver, self.time_out)


class SimNetwork(Endpoint):
    """One process's network endpoint. It has no real handshake, but compares cluster keys as a handshake would."""

    def __init__(self, world: World, address: str, run: str = "", on_key: Callable[[], None] = lambda: None) -> None:
        super().__init__(NodeId(0), "", run)
        self.claims.on_higher = self._lost
        self._address = address
        self._world = world
        self._on_key = on_key
        self._addresses: dict[NodeId, str] = {}
        self._sent = 0
        self._asked: dict[tuple[NodeId, int], bytes] = {}
        """The calls received in frames, kept to build the parcels for their responses."""
        self._pending_responses: dict[int, tuple[asyncio.Future[bytes], _Call]] = {}
        """The pending responses to other nodes, in the order of their calls."""
        self._calls = 0
        self._answers: Counter[NodeId] = Counter()
        self._waiting: list[Callable[[], None]] = []
        """The deliveries that arrived while the node was paused."""
        world.networks[address] = self

    def use_key(self, key: ClusterKey) -> None:
        """Start using a cluster key that the node has stored."""
        if self.cluster_id and key.secret and replaces(key, self._world.key):
            self._world.key = key
        super().use_key(key)
        self._on_key()

    def traffic(self) -> Traffic:
        """Return the number of frames sent."""
        return Traffic(self._sent)

    async def close(self) -> None:
        """Disconnect the node as it stops."""
        self.unplug()

    def unplug(self) -> None:
        """Disconnect the node, so that it sends and receives nothing more. Its pending responses are lost."""
        if not self._closed:
            self._closed = True
            del self._world.networks[self._address]
            for other in self._world.networks.values():
                if self._can_handshake(other):
                    asyncio.get_running_loop().call_later(self._world.delay(), other._lost, self.node)
            for node in sorted(self._addresses):
                self._break(node)
        answering, self._pending_responses = self._pending_responses, {}
        for answer, call in answering.values():
            answer.cancel()
            self._lose_call(call, self.node, call.asker.node)

    @property
    def nodes(self) -> list[NodeId]:
        """The other nodes whose addresses are known."""
        return list(self._addresses)

    def set_address(self, node: NodeId, address: str, *, unless_connected: bool = False) -> None:
        """Record a node's address."""
        if not (unless_connected and self.is_clear(node)):
            self._addresses[node] = address

    def forget(self, node: NodeId) -> None:
        """Forget a node's address."""
        self._addresses.pop(node, None)

    def _process_of(self, node: NodeId) -> SimNetwork | None:
        """Return the running process that this one reaches under a node id, or None."""
        other = self._world.networks.get(self._addresses.get(node, ""))
        return other if other is not None and other.node == node else None

    def _can_handshake(self, other: SimNetwork) -> bool:
        """Whether a handshake between the two members would succeed.

        As a side effect, each learns the other's claim: the fencing number that decides which process owns a node id.
        """
        mine, theirs = self.claims, other.claims
        if not (mine.holds and theirs.holds and self.node and other.node) or self._is_apart(other):
            return False
        if self._is_foreign(other) or not (self._accepts(other) and other._accepts(self)):
            return False
        return theirs.admit(self.node, mine.own) and mine.admit(other.node, theirs.own)

    def _accepts(self, other: SimNetwork) -> bool:
        """Whether this process accepts the other's cluster key.

        If either has no key, the check passes. `sim.run` checks separately for missing keys.
        """
        mine, theirs = self._key, other._key.secret
        return theirs in (mine.secret, mine.other) or not (mine.secret and theirs)

    def _is_apart(self, other: SimNetwork | None) -> bool:
        apart = self._world.apart
        return bool(apart) and other is not None and frozenset((self._address, other._address)) in apart

    def progress(self, node: NodeId) -> int:
        """Return the number of responses received from a node."""
        return self._answers[node]

    def is_clear(self, node: NodeId) -> bool:
        """Whether each side can connect to the other. A cut link fails silently, so it is not detected here."""
        other, directions = self._process_of(node), ((self.node, node), (node, self.node))
        known = other is not None and other._process_of(self.node) is self and self._can_handshake(other)
        return known and self._world.blocked.isdisjoint(directions)

    def _lost(self, node: NodeId) -> None:
        if not self._closed and (node, self.node) not in self._world.cut | self._world.blocked:
            self._when_awake(partial(self._lose, node))
            self._broken(node)

    def _broken(self, node: NodeId) -> None:
        self._when_awake(partial(self._break, node))

    # ---- frames ----------------------------------------------------------------------------------

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send a frame, possibly twice, without the items that a test scenario intercepts."""
        world, loop = self._world, asyncio.get_running_loop()
        if self._closed or node not in self._addresses:
            return
        self._sent += 1
        decoded = wire.decode_frame(frame)
        delivered = wire.Frame(
            decoded.number,
            decoded.raft if decoded.raft and self._passes(self._raft_parcel(node, decoded.raft)) else (),
            [one for one in decoded.calls if self._passes(self._call_parcel(node, one))],
            [one for one in decoded.answers if self._passes(self._answer_parcel(node, one))],
        )
        late_seconds = self._extra_delay() if delivered.calls or delivered.answers else 0.0
        if late_seconds:
            self._break_after(world.delay(), node)
        twice = world.weather.duplicates and world.random.random() < world.weather.duplicates
        for _ in range(2 if twice else 1):
            loop.call_later(late_seconds + world.transit(self.node, node), self._deliver, node, delivered)

    def _raft_parcel(self, node: NodeId, raft: Sequence[wire.Addressed]) -> Parcel:
        deliver = partial(self._deliver, node, wire.Frame(0, raft))
        return Parcel(self.node, node, RAFT, wire.encode(raft), False, deliver, lambda: None)

    def _call_parcel(self, node: NodeId, envelope: wire.Envelope) -> Parcel:
        number = envelope[2]
        deliver = partial(self._deliver, node, wire.Frame(-number, calls=[envelope]))
        time_out = partial(self._time_out, self.node, node, number)
        return Parcel(self.node, node, wire.METHOD, wire.encode(envelope), False, deliver, time_out, None, True)

    def _answer_parcel(self, node: NodeId, returned: wire.Returned) -> Parcel:
        number, answer = returned
        deliver = partial(self._deliver, node, wire.Frame(0, answers=[returned]))
        time_out = partial(self._time_out, node, self.node, number)
        data = None if isinstance(answer, bytes) else wire.encode(answer)
        return Parcel(node, self.node, wire.METHOD, self._asked[node, number], True, deliver, time_out, data, True)

    def _time_out(self, caller: NodeId, called: NodeId, number: int) -> None:
        """Make a caller treat one call in a frame as lost."""
        if (network := self if caller == self.node else self._process_of(caller)) is not None:
            network._when_awake(partial(network._receive, called, wire.Frame(0, answers=[(number, None)])))

    def _passes(self, parcel: Parcel) -> bool:
        for watch in self._world.watchers:
            watch(parcel)
        return not self._world.intercept(parcel)

    def _post(self, parcel: Parcel, late_seconds: float = 0.0) -> None:
        if self._passes(parcel):
            transit = self._world.transit(self.node, parcel.sender if parcel.is_answer else parcel.to)
            asyncio.get_running_loop().call_later(late_seconds + transit, parcel.deliver)

    def _extra_delay(self) -> float:
        """Return the extra delay of a message that arrives after its connection has broken. Usually 0."""
        rng, share = self._world.random, self._world.weather.late
        return rng.uniform(0, rng.choice(LATE_SECONDS_MAX)) if share and rng.random() < share else 0.0

    def _deliver(self, node: NodeId, frame: wire.Frame[Any, Any]) -> None:
        to, blocked = self._process_of(node), (self.node, node) in self._world.blocked
        if to is not None and self._reaches(to) and not blocked:
            to._when_awake(partial(to._receive_from, self, frame))
        elif frame.calls or frame.answers:
            silent = blocked or (self.node, node) in self._world.cut or self._is_apart(to)
            self._break_after(self._loss_detection_delay(silent=silent), node)

    def _break_after(self, seconds: float, node: NodeId) -> None:
        """Notify both ends, after a delay, that the connection to a node has broken."""
        asyncio.get_running_loop().call_later(seconds, self._broken, node)
        if (other := self._process_of(node)) is not None:
            asyncio.get_running_loop().call_later(seconds, other._broken, self.node)

    def _loss_detection_delay(self, *, silent: bool) -> float:
        """Return the delay after which TCP would report the loss."""
        world = self._world
        if silent:
            return SILENCE_SECONDS
        return world.random.uniform(0, BREAK_SECONDS_MAX) if world.weather.loss else world.delay()

    def _receive_from(self, sender: SimNetwork, frame: wire.Frame[Any, Any]) -> None:
        # A copy of the sender may have taken over its node id while this node was paused.
        if self.claims.admit(sender.node, sender.claims.own):
            self._receive(sender.node, frame)

    def _receive(self, sender: NodeId, frame: wire.Frame[Any, Any]) -> None:
        for envelope in frame.calls:
            self._asked[sender, envelope[2]] = wire.encode(envelope)
        data = wire.encode(frame)
        self._world.deliveries += 1
        self._world.note(b"%d>%d %s" % (sender, self.node, data))
        self.take_frame(sender, data)

    def _reaches(self, to: SimNetwork, *, by_address: bool = False) -> bool:
        """Whether a message from this process reaches another process."""
        if to._closed or not self._world.arrives(self.node, to.node):
            return False
        if not by_address and self._is_foreign(to) and not self._is_apart(to):
            is_proven = self._key.secret in to._key.accepted
            to.note_foreign(self._address, self.cluster_id, TrustLevel.PROVEN if is_proven else TrustLevel.UNKNOWN)
        return not self._is_apart(to) if by_address else self._can_handshake(to)

    def _is_foreign(self, other: SimNetwork) -> bool:
        return bool(self.cluster_id) and other.cluster_id not in ("", self.cluster_id)

    def _when_awake(self, work: Callable[[], None]) -> None:
        if self._world.paused(self.node):
            self._waiting.append(work)
        else:
            work()

    def wake(self) -> None:
        """Deliver the messages that arrived during a pause. The node's other work may run first."""
        waiting, self._waiting = self._waiting, []
        asyncio.get_running_loop().call_later(self._world.delay(), self._deliver_waiting, waiting)

    def _deliver_waiting(self, waiting: list[Callable[[], None]]) -> None:
        for work in waiting:
            if not self._closed:
                work()

    # ---- calls -----------------------------------------------------------------------------------

    def send_back(self, node: NodeId, frame: bytes) -> None:
        """Send a reply frame like any other frame."""
        self.send(node, frame)

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> asyncio.Future[bytes]:
        """Call another node. The future resolves to its response or to a DatabaseError."""
        if self._closed or node not in self._addresses:
            return refused(NetworkError(f"the address of node {node} is not known", "08006"))
        call = _Call(self, node, method, body, asyncio.get_running_loop().create_future())
        return self._call(call, self._process_of(node), seconds)

    async def ask(self, address: str, method: str, body: bytes, timeout: float, *, proves: bool = True) -> bytes:
        """Call whichever process is at an address. Raises DatabaseError."""
        to = self._world.networks.get(address)
        if self._closed or to is None:
            raise NetworkError(f"{address} cannot be reached", "08006")
        if proves and not to._accepts(self):
            raise NetworkError(f"the cluster at {address} has another key", "28000")
        standing = TrustLevel.PROVEN if proves and (self.cluster_id or self._key.secret) else TrustLevel.TRUSTED
        call = _Call(self, to.node, method, body, asyncio.get_running_loop().create_future(), standing)
        return await self._call(call, to, timeout)

    def _call(self, call: _Call, to: SimNetwork | None, seconds: float) -> asyncio.Future[bytes]:
        loop, world, late_seconds = asyncio.get_running_loop(), self._world, self._extra_delay()
        timer = loop.call_later(world.delay() if late_seconds else seconds, call.time_out)
        call.answer.add_done_callback(lambda _: timer.cancel())
        self._post(call.parcel(partial(self._ask, call, to), is_answer=False), late_seconds)
        return call.answer

    def _ask(self, call: _Call, to: SimNetwork | None) -> None:
        """Deliver a call. It can outlive its caller, but fails if the process that was called has exited."""
        blocked = (self.node, call.to) in self._world.blocked
        if to is not None and self._reaches(to, by_address=call.by_address) and not blocked:
            to._when_awake(partial(to._answer, call))
        else:
            self._lose_call(call, self.node, call.to, apart=self._is_apart(to))

    def _lose_call(self, call: _Call, sender: NodeId, to: NodeId, *, apart: bool = False) -> None:
        """Lose a call or its response, and notify the caller when TCP would."""
        world = self._world
        silent = apart or (sender, to) in world.cut or (call.asker.node, call.to) in world.blocked
        asyncio.get_running_loop().call_later(self._loss_detection_delay(silent=silent), call.time_out)

    def _handle(self, call: _Call) -> bytes | Awaitable[bytes]:
        method = call.method.encode()
        if call.standing is not None:
            return self._handlers.of_stranger(method)(call.standing, call.body)
        if method not in self._handlers.of_members:
            raise unknown(method)
        return self._handlers.of_members[method](call.asker.node, call.body)

    def _answer(self, call: _Call) -> None:
        try:
            answer = self._handle(call)
        except Exception as error:  # noqa: BLE001  # any error is returned to the caller
            self._tell(call, error)
            return
        if isinstance(answer, bytes):
            self._tell(call, answer)
            return
        self._calls = number = self._calls + 1
        future = asyncio.ensure_future(answer)
        self._pending_responses[number] = future, call
        future.add_done_callback(partial(self._answered, number, call))

    def _answered(self, number: int, call: _Call, answer: asyncio.Future[bytes]) -> None:
        given_up = NetworkError("the call was cancelled on the other node", "08006")
        outcome = given_up if answer.cancelled() else answer.exception() or answer.result()
        if self._pending_responses.pop(number, None) is not None:
            self._tell(call, outcome)

    def _tell(self, call: _Call, outcome: bytes | BaseException) -> None:
        if isinstance(outcome, BaseException) and not isinstance(outcome, DatabaseError):
            log.error('answering "%s" ended on an internal error', call.method, exc_info=outcome)
            outcome = DatabaseError("internal error", "XX000")
        parcel = call.parcel(partial(self._hand_over, call, outcome), is_answer=True)
        self._post(parcel._replace(answer=outcome) if isinstance(outcome, bytes) else parcel)

    def _hand_over(self, call: _Call, outcome: bytes | BaseException) -> None:
        asker = call.asker
        if not self._closed and self._reaches(asker, by_address=call.by_address):
            asker._when_awake(partial(asker._take_answer, call, outcome))
        else:
            self._lose_call(call, self.node, asker.node, apart=self._is_apart(asker))

    def _take_answer(self, call: _Call, outcome: bytes | BaseException) -> None:
        self._answers[call.to] += not call.by_address
        call.settle(outcome)
