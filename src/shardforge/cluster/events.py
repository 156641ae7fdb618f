"""Keeps a log of the cluster's recent events, replicated in memory on every node. PURE.

The controller exchanges events with each node when it polls it. It offers the events that the node lacks, plus a digest
of its own log. If the node's log still differs, the node responds with all its events. A new controller thereby learns
the events of its predecessors, and those that a node recorded while partitioned. Recording and reading events needs no
quorum.

Invariant: merging is commutative and idempotent, so polls may be lost, duplicated or reordered.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from shardforge.ids import NodeId

EVENTS_MAX: Final = 200


class Event(msgspec.Struct, frozen=True, array_like=True, order=True):
    """One event. Unprivileged callers can read it, so it must not contain row values or backup destinations."""

    position: int
    """The sort key: the event's time, raised above the log's last event so that a slow clock cannot make it
    the oldest.
    """
    node: NodeId
    """The node that recorded the event. Together with `position`, this identifies the event."""
    revision: int
    at_us: int
    text: str


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """The controller's half of an exchange."""

    events: list[Event]
    digest: int


class EventLog:
    """One node's copy of the event log, oldest first."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._events: list[Event] = []
        """Replaced on every change, never modified in place."""
        self._digest = 0
        self._known_to: dict[NodeId, list[Event]] = {}

    def __iter__(self) -> Iterator[Event]:
        return iter(self._events)

    def record(self, at_us: int, text: str) -> Event:
        """Add a new event."""
        position = max(at_us, self._events[-1].position + 1) if self._events else at_us
        event = Event(position, self._node, 0, at_us, text)
        self._merge([event])
        return event

    def amend(self, event: Event, text: str) -> Event:
        """Replace the text of an event that this node has recorded."""
        amended = replace(event, revision=event.revision + 1, text=text)
        self._merge([amended])
        return amended

    def offer(self, node: NodeId) -> Offer:
        """Start an exchange. If the offer is lost, the node's response to the next one reveals what it lacks."""
        known, self._known_to[node] = self._known_to.get(node, self._events), self._events
        return Offer([] if known is self._events else sorted(set(self._events).difference(known)), self._digest)

    def answer(self, offer: Offer) -> list[Event] | None:
        """Merge an offer. Return all events if the two logs still differ."""
        self._merge(offer.events)
        return None if offer.digest == self._digest else self._events

    def accept(self, node: NodeId, answer: list[Event]) -> None:
        """Merge a node's response."""
        self._known_to[node] = answer
        self._merge(answer)

    def _merge(self, events: Sequence[Event]) -> None:
        if events:
            self._events = _newest([*self._events, *events])
            self._digest = xxh3_64_intdigest(msgspec.msgpack.encode(self._events))


def _newest(events: Iterable[Event]) -> list[Event]:
    last_revisions = {(event.position, event.node): event for event in sorted(events)}
    return list(last_revisions.values())[-EVENTS_MAX:]
