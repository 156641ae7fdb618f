"""Batches all traffic to another process into *frames*: Raft messages of all shards, calls to leaders, and answers.

Sending is postponed by one event loop iteration at a time for as long as more content keeps arriving, up to `WAIT_NS`.
It never waits for a timer. Frames may be lost, delayed or duplicated.

Calls and answers get only limited space in a frame, so that they do not delay heartbeats. They get no space unless the
direct link works in both directions. Whatever does not fit is sent separately with `Network.call`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from shardforge.errors import NetworkError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.ports import Clock, Network
from shardforge.raft.messages import Message
from shardforge.shard.transport.wire import WORKING, Addressed, Envelope, Frame, Returned, decode_frame, encode

WAIT_NS: Final = 1_000_000
"""A frame waits for more content until at most this long after the previous frames were sent."""
ROOM_BYTES: Final = 256 * 1024
DEDUP_FRAMES: Final = 1024
"""A duplicate frame is detected unless more than this many other frames have arrived in between."""

_raw: Final[Callable[[bytes], object]] = msgspec.Raw

log = logging.getLogger("shardforge.shard")


class _Unsent:
    def __init__(self) -> None:
        self.raft: list[Addressed] = []
        self.calls: list[object] = []
        self.answers: list[object] = []
        self.size = 0


class Peers:
    """Sends and receives the frames of one process."""

    def __init__(self, network: Network, clock: Clock, on_raft: Callable[[NodeId, Sequence[Addressed]], None]) -> None:
        self.on_calls: Callable[[NodeId, Sequence[Envelope]], None] = lambda _sender, _calls: None
        self.on_answers: Callable[[Sequence[Returned]], None] = lambda _answers: None
        self.preface: Callable[[int], Message] | None = None
        """Builds the message that precedes all Raft messages to a node, unless the node is in `informed`."""
        self.informed: set[int] = set()
        self._flush_callbacks: list[Callable[[], None]] = []
        self._on_raft = on_raft
        self._network = network
        self._clock = clock
        self._unsent: dict[int, _Unsent] = {}
        self._due = False
        self._stirred = False
        """Whether anything was added since `_flush` last checked."""
        self._items = 0
        self._shared = False
        """Whether the previous frames had several items. If not, a single item is sent without delay."""
        self._sent_ns = 0
        self._number = clock.wall_us()
        """The number of the last frame.

        It starts from the wall clock, so that a restarted process reuses no numbers.
        """
        self._seen: set[int] = set()
        self._seen_before: set[int] = set()
        network.on_frame(self._on_frame)

    def add(self, shard: ShardId, messages: Sequence[Message]) -> None:
        """Send a shard's Raft messages."""
        for message in messages:
            self._unsent_to(message.to).raft.append((shard, message))

    def try_call(self, node: NodeId, envelope: bytes) -> bool:
        """Add a call to the next frame. Return False if it does not fit."""
        unsent = self._unsent_to(node)
        fits = self._takes(node, unsent, len(envelope))
        if fits:
            unsent.calls.append(_raw(envelope))
        return fits

    def try_answer(self, node: NodeId, number: int, answer: bytes) -> bool:
        """Add an answer to the next frame. If it does not fit, send `Working` so that the caller fetches it."""
        unsent = self._unsent_to(node)
        fits = self._takes(node, unsent, len(answer))
        unsent.answers.append((number, _raw(answer if fits else WORKING)))
        return fits

    def _takes(self, node: NodeId, unsent: _Unsent, size: int) -> bool:
        if not unsent.size and not self._network.is_clear(node):
            return False
        if unsent.size + size > ROOM_BYTES:
            return False
        unsent.size += size
        return True

    def before_leaving(self, callback: Callable[[], None]) -> None:
        """Schedule a flush, and call `callback` once just before it. The callback may still add calls to the frames."""
        self._flush_callbacks.append(callback)
        self._schedule_flush()

    def _schedule_flush(self) -> None:
        """Record that there is more to send, and schedule a flush."""
        self._stirred = self._due or self._shared
        self._items += 1
        if not self._due:
            self._due = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _unsent_to(self, node: int) -> _Unsent:
        self._schedule_flush()
        unsent = self._unsent.get(node)
        if unsent is None:
            unsent = self._unsent[node] = _Unsent()
        return unsent

    def _flush(self) -> None:
        now_ns = self._clock.monotonic_ns()
        if self._stirred and now_ns < self._sent_ns + WAIT_NS:
            self._stirred = False
            asyncio.get_running_loop().call_soon(self._flush)
            return
        try:
            while self._flush_callbacks:
                self._flush_callbacks.pop(0)()
        finally:
            self._due = False
        frames, self._unsent, self._sent_ns = self._unsent, {}, now_ns
        self._shared, self._items = self._items > 1, 0
        for node, unsent in frames.items():
            if unsent.raft and node not in self.informed and self.preface is not None:
                unsent.raft.insert(0, (META_SHARD, self.preface(node)))
            if unsent.calls or unsent.answers:
                self._number += 1
                send = self._network.send if unsent.raft or unsent.calls else self._network.send_back
                send(NodeId(node), encode(Frame(self._number, unsent.raft, unsent.calls, unsent.answers)))
            elif unsent.raft:
                self._network.send(NodeId(node), encode(unsent.raft))

    def _on_frame(self, sender: NodeId, data: bytes) -> None:
        try:
            frame = decode_frame(data)
        except NetworkError as error:
            log.warning("node %d: %s", sender, error)
            return
        self._stirred = True
        if frame.raft:
            self._on_raft(sender, frame.raft)
        if frame.answers:
            self.on_answers(frame.answers)
        if frame.calls and self._is_new(frame.number << 16 | sender):
            lone = len(frame.calls) == 1 and not (self._due or self._shared or frame.raft or frame.answers)
            self._due = self._due or lone  # flush its answer below, saving an iteration of the event loop
            try:
                self.on_calls(sender, frame.calls)
            finally:
                if lone:
                    self._stirred = False
                    self._flush()

    def _is_new(self, name: int) -> bool:
        """Return False for a frame that the network has duplicated. Only a caller may retry a call (rule R5)."""
        if name in self._seen or name in self._seen_before:
            return False
        if len(self._seen) >= DEDUP_FRAMES:
            self._seen_before, self._seen = self._seen, set()
        self._seen.add(name)
        return True
