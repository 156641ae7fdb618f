"""Creates a replica's Raft node from its stored log and state.

`LogReader` is the core's view of the log (`raft.log_storage`). In the log, an entry's kind is stored as the first byte
of its data. Entries that are written but not yet applied are cached in memory, so a replica that keeps up never reads
its log.

PURE, apart from reading the log.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from shardforge.ids import NodeId
from shardforge.raft.config import Config
from shardforge.raft.log import limit_size
from shardforge.raft.messages import ConfState, Entry, EntryKind, HardState, Snapshot
from shardforge.raft.peer_conditions import FIRST_PROMISE_US, LONGER_US_MAX, TRUSTED_PROMISE_US_MAX, PeerConditions
from shardforge.raft.rawnode import RawNode
from shardforge.shard.log.log import ShardLog
from shardforge.shard.state.command import Applied, applied_of, encode_applied
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Reader

_encoder = msgspec.msgpack.Encoder()
_conf_decoder = msgspec.msgpack.Decoder(ConfState)

FIRST = 1
"""The log of a new group starts after this index.

So a replica that joins later can never catch up from the log alone. It gets a snapshot, which includes the membership.
"""


def encode_membership(members: ConfState) -> bytes:
    """Serialize a membership for storage in the engine."""
    return _encoder.encode(members)


def membership_of(reader: Reader) -> ConfState:
    """Return the membership that an engine holds. It is empty for a replica that has no state yet."""
    data = mvcc.membership(reader)
    return ConfState() if data is None else _conf_decoder.decode(data)


def found(engine: Engine, log: ShardLog, voters: Sequence[NodeId]) -> Applied:
    """Return the applied state from which a replica continues.

    If the engine is empty and `voters` is given, bootstrap a new group: write its initial state, at index `FIRST`.
    Raises DamageError if the engine and the log are inconsistent.
    """
    state = applied_of(engine)
    if not state.index and voters and log.base_index in (0, FIRST):
        if not log.last_index:
            log.reset(FIRST, FIRST)
        state = Applied(log.base_index, log.base_index)
        members = ConfState(voters=tuple(sorted(voters)))
        engine.write(
            [
                mvcc.put_applied(encode_applied(state)),
                mvcc.put_membership(encode_membership(members)),
            ]
        )
    if not log.base_index <= state.index <= log.last_index:
        raise DamageError(
            f"the log holds entries {log.base_index + 1} to {log.last_index},"
            f" but the data was applied up to {state.index}",
            detail="Entries between them are lost.",
        )
    return state


_KIND = {kind: bytes((kind,)) for kind in EntryKind}


PROMISES_PER_TIMEOUT = 3
"""The election timeout is this many times as long as a follower's promise.

A *promise* is a follower's commitment not to vote for some time after it hears from the leader. The promises of a
quorum give the leader its lease.

When a leader's process has exited, its followers start an election as soon as their promises expire. A leader that is
merely silent gets the full timeout, because its event loop may be busy with one long step, and a needless election
would disrupt every session.
"""
IDLE_HEARTBEATS_MIN = 6
"""An idle node skips heartbeats only if the election timeout is at least this many heartbeat intervals."""
LARGE_BYTES = 1 << 20
TOLD_EVERY_US = 50_000
"""The maximum delay before followers learn of a new commit index, unless a reader needs it sooner."""
INFLIGHT_BYTES_MAX = 4 << 20
"""The limit on entries in flight to one follower. Heartbeats share the connection, and must not be delayed much."""


class Timing(NamedTuple):
    """The tick duration, and the election timeout and heartbeat interval in ticks."""

    tick_ms: int
    election_ticks: int
    heartbeat_ticks: int

    @property
    def election_us(self) -> int:
        """The election timeout."""
        return 1000 * self.tick_ms * self.election_ticks

    @property
    def promise_us(self) -> int:
        """How long a follower refuses to vote after hearing from its leader. It is at least two heartbeat intervals."""
        ticks = max(self.election_ticks // PROMISES_PER_TIMEOUT, 2 * self.heartbeat_ticks)
        return min(1000 * self.tick_ms * ticks, TRUSTED_PROMISE_US_MAX)

    @property
    def may_skip_heartbeats(self) -> bool:
        """Whether the election timeout is long enough for the less frequent heartbeats of an idle node."""
        return self.election_ticks >= IDLE_HEARTBEATS_MIN * self.heartbeat_ticks

    def longer_us(self, round_trip_ms: float) -> int:
        """Return how much a promise must be extended so that a lease lasts from one heartbeat response to the next."""
        needed_us = round(1000 * (2 * round_trip_ms + self.tick_ms * self.heartbeat_ticks))
        return min(max(0, needed_us - self.promise_us), LONGER_US_MAX)

    def round_trip_ticks(self, round_trip_ms: float) -> int:
        """Convert a round-trip time to whole ticks, from which the core derives longer election timeouts.

        Returns 0 for less than two ticks, because the normal timeouts already allow for that much latency.
        """
        ticks = int(min(round_trip_ms, LONGER_US_MAX / 1000) // self.tick_ms)
        return ticks if ticks > 1 else 0

    @classmethod
    def of(cls, election_ms: int, heartbeat_ms: int) -> Timing:
        """Derive the timing from the settings. A tick is half a heartbeat interval, so a late tick costs little."""
        tick = max(1, heartbeat_ms // 2)
        heartbeat = max(1, round(heartbeat_ms / tick))
        return cls(tick, max(2 * heartbeat, -(-election_ms // tick)), heartbeat)


class LogReader:
    """Implements `raft.LogStorage` over a shard's log, and caches the entries that are not yet applied."""

    def __init__(self, log: ShardLog, members: ConfState, state: Applied, pin: Callable[[], bytes | None]) -> None:
        """Wrap a log whose entries are applied up to `state`.

        The callback `pin` retains the engine's current state as a snapshot for a follower, and returns the id by which
        the follower fetches it. It returns None while an entry is being written to the engine.
        """
        self._log = log
        self._state = state
        self._pin = pin
        self._recent: dict[int, Entry] = {}
        self._unreadable = 0
        """The index of an applied entry that is unreadable. A member that needs it is sent a snapshot instead."""
        self.members = members
        """The membership at the last applied entry."""

    def append(self, entries: Sequence[Entry]) -> int:
        """Append entries to the log, whose next sync writes them. Return their size."""
        recent = self._recent
        size = 0
        written: list[tuple[int, int, bytes]] = []
        for entry in entries:
            recent[entry.index] = entry
            size += len(entry.data) + 1
            if len(entry.data) > LARGE_BYTES:  # avoid copying it: 50 MB would take 40 ms
                self._log.append(written)
                self._log.append_large(entry.index, entry.term, _KIND[entry.kind], entry.data)
                written = []
            else:
                written.append((entry.index, entry.term, _KIND[entry.kind] + entry.data))
        self._log.append(written)
        return size

    def applied(self, state: Applied, first: int = 0) -> None:
        """Record the new applied state, and evict the newly applied entries from the cache.

        These are the entries from `first` through `state.index`, or only the entry at `state.index` if `first` is 0.
        """
        self._state = state
        for index in range(first or state.index, state.index + 1):
            self._recent.pop(index, None)

    def restored(self, snapshot: Snapshot) -> None:
        """Record that a snapshot has replaced the log and the state."""
        self._state = Applied(snapshot.index, snapshot.term)
        self.members = snapshot.conf_state
        self._recent.clear()

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the persisted Raft state and the group's membership."""
        hard = self._log.hard_state
        state = self._state
        # Correct the stored commit index in both directions. It may lag behind the applied entries, which are known to
        # be committed. It may also exceed the log: it is written before the entries, so a power failure may have lost
        # entries that it covers.
        commit = min(max(hard.commit, state.index), self._log.last_index)
        corrected = HardState(max(hard.term, state.term), hard.vote, commit)
        return corrected, self.members

    def first_index(self) -> int:
        """Return the index of the oldest retained entry."""
        return self._log.base_index + 1

    def last_index(self) -> int:
        """Return the index of the newest entry."""
        return self._log.last_index

    def term(self, index: int) -> int | None:
        """Return the term of an entry, or of the base (the entry just before the oldest retained one)."""
        entry = self._recent.get(index)
        if entry is None:
            # To send an entry, the core needs the term of the entry before it, and sends a snapshot if that is None.
            # So hiding that term makes a member that needs the unreadable entry get a snapshot.
            return None if index == self._unreadable - 1 else self._log.term(index)
        return entry.term

    def entries(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Return the entries with low <= index < high, limited to `bytes_max` of data but at least one."""
        recent = self._recent
        if all(index in recent for index in range(low, high)):
            return limit_size([recent[index] for index in range(low, high)], bytes_max)
        try:
            found = self._log.read(low, high, bytes_max=bytes_max)
        except DamageError:
            if low > self._state.index:
                raise  # this replica still has to apply the entry
            self._unreadable = low
            return []
        return [Entry(index, term, data[1:], EntryKind(data[0])) for index, term, data in found]

    def snapshot(self) -> Snapshot | None:
        """Pin the applied state for a lagging follower. If this returns None, the core retries later."""
        state = self._state
        pinned = self._pin()
        return None if pinned is None else Snapshot(state.index, state.term, self.members, pinned)


def make_node(
    node: NodeId,
    reader: LogReader,
    applied: int,
    timing: Timing,
    randomness: random.Random,
    now_us: int,
    surroundings: PeerConditions,
    *,
    is_new: bool,
) -> RawNode:
    """Create the Raft node from the state in `reader`.

    Unless it is the only voter, the node starts with a promise not to vote. If `is_new` (its log was empty), the
    promise lasts at least `FIRST_PROMISE_US`, because the first leader after a split relies on that for its lease
    before any member has responded. Otherwise it lasts at least as long as any extended promise that the replica may
    have made before it was reopened.
    """
    return RawNode(
        Config(
            node_id=node,
            storage=reader,
            random=randomness,
            applied=applied,
            election_ticks=timing.election_ticks,
            heartbeat_ticks=timing.heartbeat_ticks,
            election_timeout_us=timing.promise_us,
            now_us=now_us,
            promised_until_us=now_us + FIRST_PROMISE_US if is_new else surroundings.promised_until_us,
            surroundings=surroundings,
            inflight_bytes_max=INFLIGHT_BYTES_MAX,
            told_every_us=TOLD_EVERY_US,
        )
    )
