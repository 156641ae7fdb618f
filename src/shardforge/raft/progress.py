"""Tracks the leader's view of each member's log, and the flow control for that member.

    PROBE      send one append at a time, to find where the logs match
    REPLICATE  pipeline appends, up to the in-flight limits
    SNAPSHOT   send nothing until the member has installed a snapshot

Invariant: match < next. The entries in [match + 1, next) are in flight.

Source: etcd-io/raft tracker.
"""

from __future__ import annotations

import enum
from collections import deque


class ProgressState(enum.Enum):
    """How the leader replicates to a member."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """Appends sent and not yet acknowledged: the last index and the bytes of each, oldest first."""

    __slots__ = ("_bytes", "_bytes_max", "_messages_max", "_sent")

    def __init__(self, messages_max: int, bytes_max: int) -> None:
        self._messages_max = messages_max
        self._bytes_max = bytes_max
        self._sent: deque[tuple[int, int]] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def full(self) -> bool:
        """Whether another append must wait."""
        return len(self._sent) >= self._messages_max or self._bytes >= self._bytes_max

    def add(self, index: int, size: int) -> None:
        """Record an append whose last entry is at `index`."""
        assert not self.full, "an append was sent beyond the in-flight limits"
        self._sent.append((index, size))
        self._bytes += size

    def free_to(self, index: int) -> None:
        """Release the appends that an acknowledgement of `index` covers."""
        while self._sent and self._sent[0][0] <= index:
            self._bytes -= self._sent.popleft()[1]

    def clear(self) -> None:
        """Release all in-flight appends."""
        self._sent.clear()
        self._bytes = 0


class Progress:
    """One member as the leader sees it."""

    __slots__ = (
        "flow_paused",
        "inflights",
        "is_learner",
        "lease_from",
        "match",
        "next",
        "pending_snapshot",
        "recently_active",
        "sent_commit",
        "state",
        "told_us",
    )

    def __init__(self, match: int, next_index: int, inflights: Inflights, *, is_learner: bool) -> None:
        self.match = match
        self.next = next_index
        self.state = ProgressState.PROBE
        self.pending_snapshot = 0
        self.sent_commit = 0
        """The highest commit index sent to the member. The member may not have received it."""
        self.told_us = 0
        """When the leader last sent the member a commit index update, by the leader's clock."""
        self.recently_active = False
        self.flow_paused = False
        self.is_learner = is_learner
        self.inflights = inflights
        self.lease_from = 0
        """When the leader sent the latest message that the member acknowledged, by the leader's clock."""

    @property
    def paused(self) -> bool:
        """Whether appends must wait for a response."""
        return self.flow_paused or self.state is ProgressState.SNAPSHOT

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.flow_paused = False
        self.pending_snapshot = 0
        self.inflights.clear()

    def become_probe(self) -> None:
        """Start probing for the index at which the logs match. After a snapshot, probing starts just past its index."""
        after_snapshot = self.pending_snapshot + 1 if self.state is ProgressState.SNAPSHOT else 0
        self._enter(ProgressState.PROBE)
        self.next = max(self.match + 1, after_snapshot)
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Start pipelining appends, now that the logs are known to match up to `match`."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Record that a snapshot at `index` is being sent."""
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size: int) -> None:
        """Record that an append message with `count` entries was sent."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size)
            self.flow_paused = self.inflights.full
        elif count:
            self.flow_paused = True

    def can_learn_commit(self, commit: int) -> bool:
        """Whether an empty append would advance the member's commit index over entries already sent to it."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def acknowledge(self, index: int) -> bool:
        """Record that the member has all entries up to `index`. Returns False if that was already known."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.flow_paused = False
        return True

    def reject(self, rejected: int, hint: int) -> bool:
        """Back up after the member rejected the append that follows index `rejected`.

        `hint` is an index at which the logs may match. Returns False if the rejection is stale.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, hint + 1), self.match + 1)
            self.flow_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True
