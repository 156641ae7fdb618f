"""Queues linearizable reads until a round of heartbeats confirms them, so that they need no log entry.

A read at the leader's commit index is linearizable once a quorum has confirmed the leadership after the read arrived.
Confirming one read also confirms every earlier read.

Source: thesis section 6.4.
"""

from __future__ import annotations

import msgspec

from shardforge.raft.messages import Message


class ReadState(msgspec.Struct, frozen=True):
    """A confirmed read: serve it once `index` is applied."""

    index: int
    context: bytes


class _Pending(msgspec.Struct):
    request: Message
    index: int
    confirmed: dict[int, bool]


class ReadIndexQueue:
    """Reads waiting for confirmation, by their context, oldest first."""

    __slots__ = ("_pending",)

    def __init__(self) -> None:
        self._pending: dict[bytes, _Pending] = {}

    def add(self, request: Message, index: int, own_id: int) -> None:
        """Queue a read at commit index `index`. A retry with the same context keeps its position in the queue."""
        self._pending.setdefault(request.context, _Pending(request, index, {own_id: True}))

    def confirm(self, sender: int, context: bytes) -> dict[int, bool]:
        """Record a confirmation from `sender`. Returns all nodes that have confirmed this read so far."""
        pending = self._pending.get(context)
        if pending is None:
            return {}
        pending.confirmed[sender] = True
        return pending.confirmed

    def release(self, context: bytes) -> list[tuple[Message, int]]:
        """Dequeue this read and all earlier ones, and return them with their indexes."""
        if context not in self._pending:
            return []
        released = []
        for key in list(self._pending):
            pending = self._pending.pop(key)
            released.append((pending.request, pending.index))
            if key == context:
                break
        return released

    def newest_context(self) -> bytes:
        """The context of the newest read, whose confirmation covers all queued reads. Empty if there are none."""
        return next(reversed(self._pending), b"")
