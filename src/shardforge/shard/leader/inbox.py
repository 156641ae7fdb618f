"""The calls of other nodes to the leaders on this one.

A call may wait for a lock for hours, and its caller has to tell that from a lost message. So a call that takes a second
is answered with `Working`, and goes on. The caller asks again by its number. A copy of a running call joins it.
An answer goes back as its call has come: in a frame, or alone.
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
"""A caller is told `Working` after so many ticks."""
KEPT_TICKS: Final = 60
"""An answer that nobody asks for is kept for so many."""
UNKNOWN: Final = b""
"""No call has the number that was asked for, so the caller sends its call again."""

log = logging.getLogger("shardforge.shard")


class _Running:
    """A call whose answer has not left yet."""

    def __init__(self, inbox: Inbox, sender: NodeId, number: int) -> None:
        self.inbox = inbox
        self.sender = sender
        self.number = number
        self.framed = False
        """Whether a copy waits that has come in a frame."""
        self.waiters: list[asyncio.Future[bytes]] = []
        """The copies that have come alone."""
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
        """Answer the copies that wait. False: none has got this."""
        told = (self.framed and self.inbox.try_answer(self.sender, self.number, outcome)) or bool(self.waiters)
        self.framed = False
        while self.waiters:
            waiter = self.waiters.pop()
            if isinstance(outcome, bytes):
                settle(waiter, outcome)
            elif not waiter.done():
                waiter.set_exception(outcome)
        return told


class Inbox:
    """Passes calls to the tenures that they name, and keeps those that have to wait."""

    def __init__(self, led: dict[ShardId, Leader], network: Network, peers: Peers) -> None:
        self.running: dict[tuple[int, int], _Running] = {}
        self._led = led
        self._peers = peers
        peers.on_calls = self._on_calls
        network.serve(METHOD, self._on_call)

    def _on_calls(self, sender: NodeId, envelopes: Sequence[Envelope]) -> None:
        for envelope in envelopes:
            try:
                found = self._begin(sender, envelope)
            except Exception:  # the other calls of the frame go on
                log.exception("a call of node %d has ended on an internal error", sender)
                found = internal_error()
            if isinstance(found, _Running):
                found.framed = True
                found.deliver()
            elif not self.try_answer(sender, envelope[2], found):
                _Running(self, sender, envelope[2]).outcome = found

    def try_answer(self, sender: NodeId, number: int, outcome: bytes | DatabaseError) -> bool:
        """Answer in a frame. False: the outcome has to be kept until its caller fetches it."""
        answer = outcome if isinstance(outcome, bytes) else encode(encode_error(outcome))
        return self._peers.try_answer(sender, number, answer)

    def _on_call(self, sender: NodeId, body: bytes) -> bytes | Awaitable[bytes]:
        found = self._begin(sender, decode(body, CALLS))
        if isinstance(found, bytes):
            return found
        if not isinstance(found, _Running):
            raise found
        waiter: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        found.waiters.append(waiter)
        found.deliver()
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
        """Tell the callers of slow calls that these go on."""
        for name, running in list(self.running.items()):
            running.ticks += 1
            if running.ticks >= PATIENCE_TICKS:
                running.tell(WORKING)
            if running.ticks > KEPT_TICKS and running.outcome is not None:
                del self.running[name]


def _encoded(outcome: Answer | DatabaseError) -> bytes | DatabaseError:
    if isinstance(outcome, DatabaseError):
        return MOVED if isinstance(outcome, MovedError) else outcome
    return encode(outcome)


def _requests_in(call: Call[Answer]) -> int:
    """The keys that the shard's load counts. Those that no other node has sent count as the leader's own."""
    if type(call) is ReadKeys or type(call) is LockRun:
        return len(call.keys)
    if type(call) is LockEach:
        return sum([len(keys) for _, keys in call.parts])
    if type(call) is OnePhaseCommit or type(call) is Prewrite:
        return len(call.writes) or 1
    return len(call.spans) if type(call) is ScanSpans else 1
