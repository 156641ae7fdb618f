"""Strong reads of a node's own replicas: which state of them has all that clients were told of.

The leading node knows (`read_index`). What it answers is a closed timestamp, below which nothing can change any more,
and the entries that each shard's replica must have applied to hold everything up to it. At this timestamp the node
reads as the leading node would. There is none at a moment when a commit that a client was told of has a timestamp above
that of a commit still under way.
Source: Ongaro's thesis, section 6.4 (read index).
"""

from __future__ import annotations

from typing import Final

import msgspec

from shardforge.ids import ShardId, Timestamp
from shardforge.txn.closed import closed_now
from shardforge.txn.store import Store


class ReadIndex(msgspec.Struct, frozen=True, array_like=True):
    """A state that has all that clients were told of when it was asked for."""

    timestamp: Timestamp
    """The timestamp to read at; 0: there is no such state."""
    applied: dict[ShardId, int]
    """The last entries that have to be applied."""
    term: int = 0
    """The leader term whose catalog the position is about."""
    position: int = 0
    """The position of the catalog that defines the tables of this state."""


NONE: Final = ReadIndex(Timestamp(0), {})


def read_index(store: Store, since: Timestamp) -> ReadIndex | None:
    """The read index of now for who has to see all commits up to `since`; None while one of them is under way."""
    if not store.lease.held():
        return NONE
    closed = closed_now(store.oracle.last, store.participants)
    if not closed.timestamp:
        return NONE
    return ReadIndex(closed.timestamp, closed.applied) if closed.timestamp >= since else None
