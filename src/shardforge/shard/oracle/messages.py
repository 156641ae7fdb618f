"""The calls that the meta shard's leader answers as the controller. Each is answered with `News`."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import INFINITY, NodeId, ShardId, Timestamp
from shardforge.shard.leader.messages import Answer, Call
from shardforge.shard.ledger import Roster
from shardforge.shard.oracle.horizon import Horizon
from shardforge.shard.oracle.timeline import Segment


class Allocate(Call, frozen=True, tag=30):
    """Asks for timestamps above `after`, which may be one that was reserved. INFINITY is whichever is reserved."""

    version: int
    """The version of the caller's roster."""
    count: int
    after: Timestamp = Timestamp(0)
    segment: Timestamp = INFINITY
    """The newest segment of the caller's timeline."""
    reader: NodeId = NodeId(0)
    shards: Sequence[tuple[ShardId, int]] = ()
    """Shards whose replicas on the node `reader` will be read, each with its tenure at the controller's process."""


class Reserve(Call, frozen=True, tag=31):
    """Asks for a timestamp that the others come to so much later. There may be none."""

    distance_us: int


class Join(Call, frozen=True, tag=32):
    """Asks for an incarnation in place of the one that the node has, or of 0. So a late copy ends no later run."""

    node: NodeId
    former: int


class Renew(Call, frozen=True, tag=33):
    """Renews a process's lease, and says from which timestamp on it reads."""

    version: int
    start: int
    oldest: Timestamp
    segment: Timestamp = INFINITY
    """As in `Allocate`."""


class Leave(Call, frozen=True, tag=34):
    """Says that a process has ended its sessions, or has exited."""

    start: int


class News(Answer, frozen=True, tag=130):
    numbers: Sequence[int]
    """The timestamps, or the incarnation that was given or renewed. Empty: the call was refused."""
    last: Timestamp
    roster: Roster | None
    """None where the caller has this one."""
    horizon: Horizon | None = None
    segments: Sequence[Segment] | None = ()
    """What the caller's timeline lacks up to `last`; None if the answer does not tell."""
    indexes: Sequence[int] = ()
    """The read index of the last timestamp in each of a `Allocate`'s shards; see `Found`. It may be left empty."""
