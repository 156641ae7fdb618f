"""Defines the calls that establish when a replica on the caller's machine is current enough to read (rule R10).

Such a replica (a *copy*) saves a call to the leader for each read. To read it at a timestamp, the caller asks the
leader for a *read index*: the log index that the replica must have applied first. The answer also lists the commits
that are still in progress, whose keys cannot be read from the replica yet.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from shardforge.ids import NodeId, ShardId, Timestamp
from shardforge.shard.calls.messages import Answer, Call

type Running = tuple[int, int, Sequence[bytes] | None]
"""A pending commit: its transaction, a lower bound on its timestamp, and its keys (None if there are too many)."""
type Footprints = dict[int, Sequence[bytes]]
"""Maps each pending commit that does not list its keys to its *footprint*: spans that cover those keys.

A commit with neither keys nor a footprint is assumed to affect every key.
"""


class AskReadIndex(Call["ReadIndex"], frozen=True, tag=43):
    """Asks for the read index of a timestamp that is already allocated."""

    timestamp: Timestamp
    owner: NodeId
    """The node whose replica will be read. The leader sends it the commit index immediately."""


class ReadIndex(Answer, frozen=True, tag=143):
    """A replica that has applied entry `index` has every commit up to `timestamp`, except those in `running`."""

    timestamp: Timestamp
    index: int
    running: Sequence[Running]
    footprints: Footprints = {}


class Lent(msgspec.Struct, frozen=True, array_like=True):
    """The response to a request to mirror a replica, sent by the process that owns the replica.

    The owner publishes changes in a ring buffer in shared memory (a *board*). The response describes how to open the
    replica, and gives its state as of offset `position` in that buffer.
    """

    engine: str
    board: int
    generation: int
    position: int
    applied: int
    running: Sequence[Running]
    footprints: Footprints = {}


class CopyName(NamedTuple):
    """Identifies a replica that is being read during one tenure (period of leadership) of its shard."""

    shard: ShardId
    tenure: int
    owner: NodeId


class AskSnapshot(Call["SnapshotTime"], frozen=True, tag=44):
    """Asks the controller for its last timestamp, and for the read indexes of the shards that its process leads."""

    copies: Sequence[CopyName]


class SnapshotTime(Answer, frozen=True, tag=144):
    """A snapshot timestamp. No commit with a later timestamp had been acknowledged when the request arrived."""

    timestamp: Timestamp
    indexes: dict[ShardId, tuple[int, ReadIndex]]
    """The read index of each shard, with the tenure that issued it."""
