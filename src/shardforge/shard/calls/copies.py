"""The calls by which a process learns that it may read a copy on its machine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from shardforge.ids import NodeId, ShardId, Timestamp
from shardforge.shard.calls.messages import Answer, Call

type Running = tuple[int, int, Sequence[bytes] | None]
"""A pending commit: its transaction, its floor, and its keys. A commit with too many has None."""
type Footprints = dict[int, Sequence[bytes]]
"""The footprints of the commits that do not list their keys, by transaction. One that has neither hides all keys."""


class AskReadIndex(Call["ReadIndex"], frozen=True, tag=43):
    """Asks for the read index of a timestamp that was allocated before."""

    timestamp: Timestamp
    owner: NodeId
    """The node whose replica will be read. The leader tells it at once what is committed."""


class ReadIndex(Answer, frozen=True, tag=143):
    """A replica that has applied entry `index` has every commit up to the timestamp, except for those running."""

    timestamp: Timestamp
    index: int
    running: Sequence[Running]
    footprints: Footprints = {}


class Lent(msgspec.Struct, frozen=True, array_like=True):
    """An owner's answer: how its replica is opened, and what the notes before `position` add up to."""

    engine: str
    board: int
    generation: int
    position: int
    applied: int
    running: Sequence[Running]
    footprints: Footprints = {}


class CopyName(NamedTuple):
    """A replica that is read under one tenure of its shard."""

    shard: ShardId
    tenure: int
    owner: NodeId


class AskSnapshot(Call["SnapshotTime"], frozen=True, tag=44):
    """Asks the controller for its last timestamp, and for the read indexes of shards that its process leads."""

    copies: Sequence[CopyName]


class SnapshotTime(Answer, frozen=True, tag=144):
    """No commit with a later timestamp had been acknowledged when the question arrived."""

    timestamp: Timestamp
    indexes: dict[ShardId, tuple[int, ReadIndex]]
    """Each read index comes with the tenure that has named it."""
