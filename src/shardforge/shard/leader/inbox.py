"""Receives calls from other nodes and dispatches them to the leaders on this node.

A call may wait hours for a lock, and its caller must be able to distinguish that from a lost message. So a call that
runs for a second gets the response `Working` and keeps running. The caller then polls with the call's number. A
duplicate of a running call attaches to that call.

A response is sent the same way as its request: batched in a frame, or as a separate RPC.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Sequence
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Network
from shardforge.rpc.refusals import encode_error
from shardforge.scheduler.waiting import settle
from shardforge.shard.calls.commits import OnePhaseCommit, Prewrite
from shardforge.shard.calls.locks import LockEach, LockRun
from shardforge.shard.calls.messages import Answer, Call, MovedError, TxnCall
from shardforge.shard.calls.reads import ReadKeys, ScanSpans
from shardforge.shard.calls.replies import Later, internal_error
from shardforge.shard.leader.leader import Leader
from shardforge.shard.transport.peers import Peers
from shardforge.shard.transport.wire import CALLS, METHOD, MOVED, WORKING, Envelope, decode, encode

PATIENCE_TICKS: Final = 4
"""The number of ticks after which the caller gets `Working`."""
RETAIN_TICKS: Final = 60
"""The number of ticks for which a response is kept if the caller does not fetch it."""
UNKNOWN: Final = b""
"""The response to a poll for an unknown call number. The caller then resends the call."""

log = logging.getLogger("shardforge.shard")


class _Running:
    """A call whose response has not been sent yet."""

    def __init__(self, inbox: Inbox, sender: NodeId, number: int) -> None:
        self.inbox = inbox
        self.sender = sender
        self.number = number
        self.framed = False
        """Whether a request that arrived in a frame is waiting for the response."""
        self.waiters: list[asyncio.Future[bytes]] = []
        """The waiting requests that arrived as separate RPCs."""
        self.outcome: bytes | DatabaseError | None = None
        self.ticks = 0
        inbox.running[sender, number] = self

    def end(self, outcome: Answer | DatabaseError) -> None:
        self.outcome = _encoded(outcome)
        self.deliver()

    def deliver(self) -> None:
        if self.outcome is not None and self.tell(self.outcome):
            del self.inbox.running[self.sender, self.number]

    def tell(self, outcome: bytes | DatabaseError) -> bool:
        """Send `outcome` to the waiting requests. Return False if none received it."""
        delivered = (self.framed and self.inbox.try_answer(self.sender, self.number, outcome)) or bool(self.waiters)
        self.framed = False
        while self.waiters:
            waiter = self.waiters.pop()
            if isinstance(outcome, bytes):
                settle(waiter, outcome)
            elif not waiter.done():
                waiter.set_exception(outcome)
        return delivered


class Inbox:
    """Dispatches calls to the tenures that they name, and tracks the calls that have to wait."""

    def __init__(self, led: dict[ShardId, Leader], network: Network, peers: Peers) -> None:
        self.running: dict[tuple[int, int], _Running] = {}
        self._led = led
        self._peers = peers
        peers.on_calls = self._on_calls
        network.serve(METHOD, self._on_call)

    def _on_calls(self, sender: NodeId, envelopes: Sequence[Envelope]) -> None:
        for envelope in envelopes:
            try:
                result = self._begin(sender, envelope)
            except Exception:  # must not affect the other calls in the frame
                log.exception("a call from node %d failed with an internal error", sender)
                result = internal_error()
            if isinstance(result, _Running):
                result.framed = True
                result.deliver()
            elif not self.try_answer(sender, envelope[2], result):
                _Running(self, sender, envelope[2]).outcome = result

    def try_answer(self, sender: NodeId, number: int, outcome: bytes | DatabaseError) -> bool:
        """Respond in a frame. Return False if the outcome must instead be kept until the caller fetches it."""
        answer = outcome if isinstance(outcome, bytes) else encode(encode_error(outcome))
        return self._peers.try_answer(sender, number, answer)

    def _on_call(self, sender: NodeId, body: bytes) -> bytes | Awaitable[bytes]:
        result = self._begin(sender, decode(body, CALLS))
        if isinstance(result, bytes):
            return result
        if not isinstance(result, _Running):
            raise result
        waiter: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        result.waiters.append(waiter)
        result.deliver()
        return waiter

    def _begin(self, sender: NodeId, envelope: Envelope) -> bytes | DatabaseError | _Running:
        shard, tenure, number, repeated, call = envelope
        leader = self._led.get(shard)
        if leader is not None and repeated and isinstance(call, TxnCall):
            leader.repeated.add(call.txn)
        running = self.running.get((sender, number)) if self.running else None
        if running is not None:
            running.ticks = 0
            return running
        if leader is None or leader.tenure != tenure:
            return MOVED
        if call is None:
            return UNKNOWN
        leader.load.called(sender, _requests_in(call))
        outcome = leader.begin(call)
        if not isinstance(outcome, Later):
            return _encoded(outcome)
        running = _Running(self, sender, number)
        outcome.then(running.end)
        return running

    def tick(self) -> None:
        """Send `Working` to the callers of slow calls, and discard responses that were never fetched."""
        for name, running in list(self.running.items()):
            running.ticks += 1
            if running.ticks >= PATIENCE_TICKS:
                running.tell(WORKING)
            if running.ticks > RETAIN_TICKS and running.outcome is not None:
                del self.running[name]


def _encoded(outcome: Answer | DatabaseError) -> bytes | DatabaseError:
    if isinstance(outcome, DatabaseError):
        return MOVED if isinstance(outcome, MovedError) else outcome
    return encode(outcome)


def _requests_in(call: Call[Answer]) -> int:
    """Return how many keys a call adds to the shard's load. Load that no other node sent counts as local."""
    if type(call) is ReadKeys or type(call) is LockRun:
        return len(call.keys)
    if type(call) is LockEach:
        return sum([len(keys) for _, keys in call.parts])
    if type(call) is OnePhaseCommit or type(call) is Prewrite:
        return len(call.writes) or 1
    return len(call.spans) if type(call) is ScanSpans else 1
