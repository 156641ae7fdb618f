"""Defines the calls for timestamps and roster membership. The controller (the meta shard's leader) serves them.

The *roster* lists the live processes. A process joins it under a new *incarnation* number, and stays on it by renewing
a lease.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import INFINITY, NodeId, Timestamp
from shardforge.shard.calls.messages import Answer, Call
from shardforge.shard.state.ledger import Roster
from shardforge.shard.timeline.horizon import Horizon
from shardforge.shard.timeline.timeline import Segment


class Allocate(Call["News"], frozen=True, tag=30):
    """Allocates timestamps above `after`, which may be a reserved timestamp. INFINITY means above all reservations."""

    version: int
    """The version of the caller's roster."""
    count: int
    after: Timestamp = Timestamp(0)
    segment: Timestamp = INFINITY
    """Identifies the caller's newest segment of the timeline, the mapping from timestamps to wall time."""
    unused_node: int = 0
    unused_shards: Sequence[tuple[int, int]] = ()
    """Release 0.6.0 still sends these two fields, so their positions cannot be reused."""


class Reserve(Call["News"], frozen=True, tag=31):
    """Reserves a future timestamp, which normal allocation reaches after `distance_us`. The call may be refused."""

    distance_us: int


class Join(Call["News"], frozen=True, tag=32):
    """Requests a new incarnation to replace `former`, the node's current one (0 if it has none).

    Naming `former` prevents a delayed duplicate of the call from ending a later incarnation.
    """

    node: NodeId
    former: int


class Renew(Call["News"], frozen=True, tag=33):
    """Renews a process's lease and reports the oldest timestamp at which the process may still read."""

    version: int
    incarnation: int
    oldest: Timestamp
    segment: Timestamp = INFINITY
    """Identifies the caller's newest segment of the timeline, the mapping from timestamps to wall time."""


class Leave(Call["News"], frozen=True, tag=34):
    """Reports that a process has closed its sessions or has exited."""

    incarnation: int


class News(Answer, frozen=True, tag=130):
    numbers: Sequence[int]
    """The allocated timestamps, or the incarnation that was granted or renewed. Empty if the call was refused."""
    last: Timestamp
    roster: Roster | None
    """None if the caller already has the current roster."""
    horizon: Horizon | None = None
    segments: Sequence[Segment] | None = ()
    """The segments that the caller's timeline lacks up to `last`, or None if the response cannot supply them."""
    unused: Sequence[int] = ()
