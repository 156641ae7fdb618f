"""Defines the settings of a Raft member, which are validated once at startup."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from shardforge.raft.log_storage import LogStorage
from shardforge.raft.messages import APPLY_THREAD, NO_NODE
from shardforge.raft.peer_conditions import PeerConditions

NO_LIMIT = 2**63 - 1


@dataclass(slots=True, frozen=True)
class Config:
    """The settings of one member. `node_id` is at least 1. Timeouts are in ticks, and sizes in bytes of entry data."""

    node_id: int
    storage: LogStorage
    random: random.Random
    applied: int = 0
    """The state machine's applied index at startup. Entries at or below it are not applied again."""
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    election_timeout_us: int = 0
    """The duration of a follower's promise: after hearing from the leader, it neither votes nor campaigns for this
    long, by its own clock. These promises give the leader a lease, during which it serves reads without contacting a
    quorum. Voters may use different values. 0 disables leases, so every read needs a quorum.
    """
    now_us: int = 0
    """The host's clock at startup. A restarted voter has forgotten its last promise, so it starts a new one here."""
    promised_until_us: int = 0
    """The end of any extended promise that the voter may have made before it restarted."""
    surroundings: PeerConditions = field(default_factory=PeerConditions)
    clock_drift: float = 0.05
    """The allowance for clock drift: the lease is shorter than the election timeout by this fraction."""
    async_storage_writes: bool = True
    message_bytes_max: int = 1 << 20
    applying_bytes_max: int = 64 << 20
    uncommitted_bytes_max: int = NO_LIMIT
    inflight_messages_max: int = 256
    inflight_bytes_max: int = NO_LIMIT
    forward_proposals: bool = False
    """Whether a follower forwards proposals to the leader. If not, an entry is never proposed twice by accident."""
    told_every_us: int = 0
    """The minimum interval between commit index updates to a member.

    An update is then sent with the next entries, with a heartbeat, or by `tell_commit`. This halves the number of
    messages and lets members apply entries in batches. With 0, the leader sends every update immediately.
    """
    validate_conf_changes: bool = True
    step_down_on_removal: bool = True

    def __post_init__(self) -> None:
        if not NO_NODE < self.node_id < APPLY_THREAD:
            raise ValueError(f"node id {self.node_id} is reserved")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError("heartbeat ticks must be positive and fewer than election ticks")
        if self.inflight_messages_max <= 0:
            raise ValueError("at least one append message must be allowed in flight")
        if self.inflight_bytes_max < self.message_bytes_max and self.inflight_bytes_max != NO_LIMIT:
            raise ValueError("in-flight bytes must hold one message")
        if self.election_timeout_us and not self.check_quorum:
            raise ValueError("a lease needs check_quorum")
        if not 0 <= self.clock_drift < 1:
            raise ValueError("clock drift must be a fraction of the election timeout")

    @property
    def lease_us(self) -> int:
        """The lease duration, measured from when the leader sent the messages that a quorum acknowledged."""
        return self.drift_adjusted_us(self.election_timeout_us)

    def drift_adjusted_us(self, promised_us: int) -> int:
        """Shorten a duration on another node's clock to one that is safe on this node's clock, allowing for drift."""
        return int(promised_us * (1 - self.clock_drift))
