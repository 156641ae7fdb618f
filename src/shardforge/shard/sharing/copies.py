"""Provides what transactions need to read on their own machine: a snapshot, and local replicas that can serve it.

A *copy* is a replica on this machine that is read instead of calling the shard's leader: a follower in this process, or
another process's replica, which is read through a *mirror*. A copy is opened once its shard is read often enough.
Before a follower can serve a timestamp, it must apply the *read index*: the log index that the leader reports for that
timestamp.
"""

from __future__ import annotations

from typing import Final

from shardforge.ids import Timestamp
from shardforge.rpc.calls import Calls
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.calls.copies import AskReadIndex, AskSnapshot, SnapshotTime
from shardforge.shard.calls.messages import Done
from shardforge.shard.calls.replies import Later
from shardforge.shard.client.client import Shard
from shardforge.shard.copies.mirror import LeaderMirror
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.reads import read_index
from shardforge.shard.leader.service import Leaders
from shardforge.shard.oracle.authority import Authority, ControllerState
from shardforge.shard.sharing.checkpoints import Checkpoints
from shardforge.shard.sharing.commit_ends import CommitEnds
from shardforge.shard.sharing.loans import Loans
from shardforge.shard.sharing.mirrors import Mirroring, Mirrors
from shardforge.shard.sharing.read_indexes import ReadIndexes
from shardforge.shard.sharing.snapshots import SnapshotSource

OWN_COPY_MISSES: Final = 2
"""A process starts reading its own follower on its second read of the shard."""
STREAK_MAX: Final = 16


class Copies:
    """Manages the local replicas ("copies") that one process reads, and those that it shares with other processes."""

    def __init__(
        self, leaders: Leaders, authority: Authority, calls: Calls, mirroring: Mirroring | None, tasks: Tasks
    ) -> None:
        """Without `mirroring`, the process reads only its own followers."""
        client, oracle, clock = leaders.client, leaders.oracle, leaders.clock
        self._leaders = leaders
        self._authority = authority
        self._client = client
        self._clock = clock
        self._machine = machine = None if mirroring is None else mirroring.machine
        self._snapshots = SnapshotSource(client, oracle, clock, machine)
        self._indexes = ReadIndexes(client, oracle, calls, clock, tasks)
        self._commit_ends = CommitEnds(clock, tasks)
        self.checkpoints = Checkpoints(client, calls, leaders.blocking, machine)
        self._mirrors: Mirrors | None = None
        self._loans: Loans | None = None
        if mirroring is not None:
            self._mirrors = Mirrors(client, oracle, calls, clock, leaders.blocking, mirroring, tasks)
            self._loans = Loans(leaders, mirroring.machine.own, calls, tasks)
        self._last_read: Shard | None = None
        self._streak = 0
        """Rises while single-key reads go to the same shard, and falls when they switch shards."""
        client.on_miss = self._on_miss
        authority.on_begin = self._on_controller
        leaders.handle(AskSnapshot.answered_by(self._on_snapshot))

    # ---- snapshots -------------------------------------------------------------------------------

    def try_snapshot(self) -> Timestamp:
        """Return a timestamp at or above every acknowledged commit, or 0 if that would require a message."""
        return self._snapshots.try_now()

    def ask_for_snapshot(self) -> Later[SnapshotTime]:
        """Request a snapshot timestamp. The outcome is 57P03 if there is no controller for too long."""
        return self._snapshots.rounds.join()

    def _on_snapshot(self, _meta: Leader, call: AskSnapshot) -> SnapshotTime:
        answer = SnapshotTime(self._authority.last(), {})
        for shard, tenure, owner in call.copies:
            leader = self._leaders.led.get(shard)
            if leader is not None and leader.tenure == tenure and leader.reads_at(answer.timestamp):
                answer.indexes[shard] = tenure, read_index(leader, AskReadIndex(answer.timestamp, owner))
        return answer

    def _on_controller(self, state: ControllerState) -> None:
        if self._machine is not None:
            # Publish the timestamp first, because publishing the lease marks it as valid.
            state.timestamps.watch(self._machine.own.post_timestamp)
            state.lease.watch(self._machine.own.post_lease)

    # ---- copies ----------------------------------------------------------------------------------

    def prepare(self, shard: Shard, timestamp: int) -> Later[Done] | None:
        """Start making a shard's copy readable at a timestamp, and return a future for the end of that attempt.

        Return None if there is nothing to wait for: the copy is already readable, or calling the leader is faster.
        """
        copy = shard.copy
        if copy is None:
            return None
        if isinstance(copy, LeaderMirror):
            return self._commit_ends.watch(copy, timestamp)
        copy.note_miss(self._clock.monotonic_ns())
        if not copy.is_behind_read_index(timestamp):
            return None
        self._snapshots.follow(shard)
        return self._indexes.fetch(shard, timestamp)

    def is_better_than_a_call(self, shard: Shard) -> bool:
        """Whether a query that needs only one call should read the shard's copy instead.

        Reading a follower requires a snapshot and a read index first. That is worthwhile only if concurrent statements
        share both requests.
        """
        self._streak = min(self._streak + 1, STREAK_MAX) if shard is self._last_read else max(self._streak - 1, 0)
        self._last_read, copy = shard, shard.copy
        is_shared = 2 * self._streak > STREAK_MAX and (self._snapshots.rounds.is_busy or bool(self._client.unanswered))
        if copy is not None and copy.is_usable:
            return is_shared or not copy.needs_read_index
        if is_shared or (self._machine is not None and self._machine.page_of(shard.node) is not None):
            self._on_miss(shard)
        return False

    def _on_miss(self, shard: Shard) -> None:
        """Count a read that found no copy, and open one if such reads are frequent."""
        shard.misses += 1
        if shard.misses < OWN_COPY_MISSES or not shard.tenure or shard.retired:
            return
        if self._indexes.own_copy(shard) is not None:
            self._snapshots.follow(shard)
        elif self._mirrors is not None and not shard.misses % self._mirrors.misses:
            now_ns = self._clock.monotonic_ns()
            if now_ns - shard.missed_ns < 1_000_000_000:
                self._mirrors.want(shard)
            shard.missed_ns = now_ns

    # ---- metrics ---------------------------------------------------------------------------------

    @property
    def memory(self) -> int:
        """The bytes used by the mirrors and the shared memory."""
        return 0 if self._mirrors is None else self._mirrors.memory

    def metrics(self) -> dict[str, int]:
        """Return the metrics for monitoring."""
        return {
            "mirrors": 0 if self._mirrors is None else self._mirrors.count,
            "replicas_lent": 0 if self._loans is None else self._loans.count,
        }
