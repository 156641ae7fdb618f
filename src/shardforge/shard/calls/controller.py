"""The calls for timestamps and the roster. The controller answers them as the meta shard's leader."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import INFINITY, NodeId, Timestamp
from shardforge.shard.calls.messages import Answer, Call
from shardforge.shard.state.ledger import Roster
from shardforge.shard.timeline.horizon import Horizon
from shardforge.shard.timeline.timeline import Segment


class Allocate(Call["News"], frozen=True, tag=30):
    """Asks for timestamps above `after`, which may be one that was reserved. INFINITY is whichever is reserved."""

    version: int
    """The version of the caller's roster."""
    count: int
    after: Timestamp = Timestamp(0)
    segment: Timestamp = INFINITY
    """The newest segment of the caller's timeline."""
    unused_node: int = 0
    unused_shards: Sequence[tuple[int, int]] = ()
    """Release 0.6.0 still sends these two fields, so no others can take their places."""


class Reserve(Call["News"], frozen=True, tag=31):
    """Asks for a timestamp that the others come to so much later. There may be none."""

    distance_us: int


class Join(Call["News"], frozen=True, tag=32):
    """Asks for an incarnation in place of the one that the node has, or of 0. So a late copy ends no later run."""

    node: NodeId
    former: int


class Renew(Call["News"], frozen=True, tag=33):
    """Renews a process's lease, and says from which timestamp on it reads."""

    version: int
    incarnation: int
    oldest: Timestamp
    segment: Timestamp = INFINITY
    """The newest segment of the caller's timeline."""


class Leave(Call["News"], frozen=True, tag=34):
    """Says that a process has ended its sessions, or has exited."""

    incarnation: int


class News(Answer, frozen=True, tag=130):
    numbers: Sequence[int]
    """The timestamps, or the incarnation that was given or renewed. Empty: the call was refused."""
    last: Timestamp
    roster: Roster | None
    """None where the caller has this one."""
    horizon: Horizon | None = None
    segments: Sequence[Segment] | None = ()
    """What the caller's timeline lacks up to `last`; None if the answer does not tell."""
    unused: Sequence[int] = ()
