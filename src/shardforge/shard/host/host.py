"""Defines `Host`, which opens, finds and closes all replicas of a node.

The host owns what a node's Raft groups share: one timer ticks them all (`clockwork`), their messages to each peer are
batched into frames (`shard/transport/peers.py`), and one service sends their snapshots. The controller, not the host,
decides which replicas a node has.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from shardforge.errors import ConsensusError, NetworkError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.ports import Blocking, Clock, Network
from shardforge.raft.conflicts import ConflictError
from shardforge.raft.messages import HOST_MESSAGES, Message, MessageKind
from shardforge.raft.peer_conditions import PeerConditions
from shardforge.scheduler.jobs import Runner
from shardforge.scheduler.waiting import Signal, Tasks
from shardforge.shard.disk.files import Forked, ReadOnly, ShardFiles
from shardforge.shard.disk.space import NodeSpace
from shardforge.shard.host.floors import Floor, admit
from shardforge.shard.host.idle import SKIP_SECONDS_MAX, IdleDetector, IdleSkipper, aligned_delay
from shardforge.shard.host.reopen import Reopener
from shardforge.shard.host.scrub import Scrub
from shardforge.shard.host.snapshot_service import SnapshotService
from shardforge.shard.host.ticker import Ticker
from shardforge.shard.log.consensus import FIRST
from shardforge.shard.repair.salvage import read_everything
from shardforge.shard.replica.context import LogCounters, ReplicaContext, ReplicaOptions
from shardforge.shard.replica.machine import Opened
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.replica.passes import Passes
from shardforge.shard.replica.replica import Replica
from shardforge.shard.replica.sleep import Sleep
from shardforge.shard.replica.turns import Turns
from shardforge.shard.snapshot.fetch import Fetch, RateLimiter
from shardforge.shard.snapshot.transfer import SnapshotCounters
from shardforge.shard.state.descriptor import ShardDescriptor, tiles
from shardforge.shard.transport.detours import Detours
from shardforge.shard.transport.peers import Peers
from shardforge.shard.transport.wire import Addressed
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import CacheMemory
from shardforge.storage.open_files import FileBudget
from shardforge.storage.space import Pressure, Space
from shardforge.versions import OLDEST, ClusterVersion, VersionGate

FilesOf = Callable[[ShardDescriptor], ShardFiles]

DAMAGE_SECONDS = 5.0
"""How often an idle node checks whether the scrub or a compaction has detected corruption."""
RESIGN_SECONDS = 30.0
IDLE_NS = 2_000_000_000
MANY_REPLICAS = 16
"""With fewer replicas than this, periodic work is too cheap to be worth skipping."""

log = logging.getLogger("shardforge.shard")
error_log = logging.getLogger("shardforge.error")


class Host:
    """The replicas of one node."""

    def __init__(
        self,
        node: NodeId,
        files_of: FilesOf,
        network: Network,
        clock: Clock,
        blocking: Blocking,
        options: ReplicaOptions,
        randomness: random.Random,
        on_failure: Callable[[Replica, Exception], None],
        jobs: Runner | None = None,
        version: ClusterVersion = OLDEST,
    ) -> None:
        self.node = node
        self.jobs = jobs or Runner(clock)
        self.gate = VersionGate(version)
        self.detours = network = Detours(node, network)
        self.peers = Peers(network, clock, self._on_raft)
        self.counters = LogCounters()
        self.snapshots = SnapshotCounters()
        self.lost: dict[ShardId, DamageError] = {}
        """Shards whose local replica cannot be opened. Each stays here until its group removes the replica."""
        self.repaired: Sequence[str] = ()
        """Descriptions, for the operator, of corruption on this node's disk that was repaired without data loss."""
        self.frozen: dict[ShardId, ReadOnly] = {}
        """Corrupt shards that have no other replica. They are read-only, to prevent further loss."""
        self.floors: Mapping[ShardId, Floor] = {}
        """What each replica may have voted for and acknowledged before its disk was copied or rolled back."""
        self.on_history: Callable[[Message], None] = lambda _message: None
        self.screen: Callable[[ShardId, Message], bool] | None = None
        """Filters incoming Raft messages while a disk is unverified or has been rolled back."""
        self.disk = NodeSpace()
        self.file_budget: FileBudget | None = None
        """The open-file budget, or None if the replicas are in memory."""
        self._file_pressure = Pressure.OK
        self._files_of = files_of
        self._on_failure = on_failure
        self.blocking = blocking
        self._tasks = Tasks()
        self._reopening = Reopener(clock, self._tasks, self.reopen, self._mark_corrupt)
        self._clock = clock
        self._replicas: dict[ShardId, Replica] = {}
        self._awake: list[Replica] | None = None
        self._awake_version = 0
        """The value of `Sleep.changes` at which `_awake`, the cached list of awake replicas, was computed."""
        self._listeners: list[Callable[[Replica], None]] = []
        self.reshape_listeners: list[Callable[[Replica], None]] = []
        """Called, before the other listeners, with the child of a split or the replica that a merge has enlarged."""
        self._activity = Signal()
        self.scrub = Scrub(lambda: self.replicas, clock, blocking, randomness, options.scrub_rate)
        self._started = self._closing = False
        self._dropping: set[Replica] = set()
        """The replicas that `drop` is closing."""
        self._resigned_at = float("-inf")
        self._told: set[ShardId] = set()
        """The shards whose corruption has been reported."""
        self._repairs_reported = 0
        self.leases_asked = 0
        self._idle_detector = IdleDetector(IDLE_NS)
        self._unwritten = 0
        # The total can only fall while shards sleep.
        self._unwritten_skipper = IdleSkipper(longest_seconds=4 * SKIP_SECONDS_MAX)
        self._upkeep_skipper = IdleSkipper(longest_seconds=DAMAGE_SECONDS)
        self.timing = options.timing
        self.surroundings = surroundings = PeerConditions(self.gate, self.timing.election_us - self.timing.promise_us)
        surroundings.promised_until_us = surroundings.assume_promise(
            clock.monotonic_ns() // 1000 + self.timing.promise_us
        )
        self.sleep = Sleep(node, self.peers, clock, options.timing, self.surroundings, self._member_of)
        self.clockwork = Ticker(self, clock)
        self.cache_memory = CacheMemory(options.cache_bytes)
        passes = Passes(blocking)
        self.turns = Turns(clock, passes.run)
        self.fetch = Fetch(network, blocking, clock, self.snapshots, RateLimiter(options.snapshot_rate))
        self._with = ReplicaContext(
            node,
            clock,
            blocking,
            options,
            self.counters,
            self.peers,
            self.fetch,
            randomness,
            self._failed,
            self.announce,
            self._divided,
            self._on_merged,
            self._keeps_logs,
            self.disk,
            self.cache_memory,
            passes,
            self.turns,
            self.sleep,
            self.surroundings,
        )
        network.on_lost(self._on_lost)
        SnapshotService(network, clock, self.find, self.snapshots)

    # ---- the set of replicas ---------------------------------------------------------------------

    @property
    def replicas(self) -> list[Replica]:
        """The replicas, by shard id."""
        return [self._replicas[shard] for shard in sorted(self._replicas)]

    @property
    def meta(self) -> Replica:
        """The replica of the meta shard."""
        return self._replicas[META_SHARD]

    @property
    def live(self) -> list[Replica]:
        """The replicas, excluding those whose shard was merged into another shard on this node."""
        absorbed = {shard for replica in self._replicas.values() for shard in replica.descriptor.absorbed}
        return [replica for replica in self.replicas if replica.id not in absorbed]

    def find(self, shard: ShardId) -> Replica | None:
        """Return the local replica of a shard, or None."""
        return self._replicas.get(shard)

    def _member_of(self, shard: ShardId) -> GroupMember | None:
        replica = self._replicas.get(shard)
        return None if replica is None else replica.group

    def find_meta(self) -> Replica | None:
        """Return the local replica of the meta shard, or None."""
        return self._replicas.get(META_SHARD)

    def open(self, shards: Iterable[ShardDescriptor]) -> None:
        """Open replicas without starting them. This blocks.

        Raises DamageError if a shard has no other replica and nothing can be salvaged. Any error closes the host.
        """
        try:
            self._open(list(shards))
        except BaseException:
            self.close_unstarted()
            raise

    def _open(self, shards: list[ShardDescriptor]) -> None:
        self._warn_of_file_limit(len(self._replicas) + len(shards))  # warn first: opening may exceed the limit
        for descriptor in shards:
            files, lone = self._files_of(descriptor), descriptor.voters == (self.node,)
            try:
                replica = self._over(descriptor, files, _opening(descriptor, files, lone=lone))
            except DamageError as error:
                if not lone:
                    self.lost[descriptor.id] = error
                    continue
                replica = self._over(descriptor, files, self._salvager(descriptor, files))
            self._put(replica)
            self._look_whether_kept(replica)

    def _put(self, replica: Replica) -> None:
        self._replicas[replica.id], self._awake = replica, None

    @property
    def shard_room(self) -> int | None:
        """How many more replicas the open-file limit allows, or None if there is no limit."""
        return None if self.file_budget is None else max(0, self.file_budget.shards - len(self._replicas))

    def _warn_of_file_limit(self, shards: int) -> None:
        if self.file_budget is not None:
            before, self._file_pressure = self._file_pressure, self.file_budget.pressure(shards)
            if self._file_pressure > before:
                for logger in (log, error_log):
                    logger.warning("%s", self.file_budget.warning(shards))

    def _over(self, descriptor: ShardDescriptor, files: ShardFiles, opening: Callable[[], Opened]) -> Replica:
        """Open the files and create a replica on them. On failure, such as corruption, close the files again."""
        opened = opening()
        try:
            return Replica(descriptor, files, self._with, opened)
        except BaseException:
            for one in opened:
                one.close()
            raise

    def _salvager(self, descriptor: ShardDescriptor, files: ShardFiles) -> Callable[[], Opened]:
        def salvage() -> Opened:
            opened = files.open_salvaged(descriptor, self.node, self._clock.wall_us())
            if descriptor.id == META_SHARD and files.alone and files.kept is None:
                return _checked_catalog(files, opened)  # a repaired log starts after the catalog's backup copy ends
            return opened

        return salvage

    def _look_whether_kept(self, replica: Replica) -> None:
        self.frozen.pop(replica.id, None)
        if (why := replica.files.kept) is not None:
            self.frozen[replica.id] = why

    def adopt(self, shards: Iterable[ShardDescriptor]) -> None:
        """Open and start replicas newly assigned to this node. This blocks. Raises 57P03 if the host is closing."""
        if self._closing:
            raise ConsensusError("the node is stopping", "57P03")
        shards = list(shards)
        self._open(shards)
        if not self._started:
            return  # a node that just joined may get replicas before `start`, which starts them all
        for descriptor in shards:
            if descriptor.id not in self.lost:
                self._replicas[descriptor.id].start()

    def _failed(self, replica: Replica, error: Exception) -> None:
        self._on_failure(replica, error)
        if not self._closing:
            self._reopening.consider(replica, error)

    async def reopen(self, replica: Replica) -> None:
        """Close a replica, and replace it with a new one on the same files."""
        await replica.close()
        if self._closing or self._replicas.get(replica.id) is not replica:
            return
        files, descriptor = replica.files, replica.descriptor
        try:
            opened = await self.blocking.run(_opening(descriptor, files, lone=replica.group.only_copy))
        except DamageError:
            if not replica.group.only_copy:
                raise
            opened = await self.blocking.run(self._salvager(descriptor, files))
        reopened = self._over(descriptor, files, lambda: opened)
        self._put(reopened)
        self._look_whether_kept(reopened)
        reopened.start()
        self.announce(reopened)

    def _mark_corrupt(self, replica: Replica, damage: DamageError) -> None:
        """Mark a stopped replica as permanently corrupt, so that the controller replaces it."""
        replica.group.failure = damage
        self.announce(replica)

    async def drop(self, shard: ShardId) -> None:
        """Close a replica that its group has removed. The caller deletes its files."""
        replica = self._replicas.pop(shard, None)
        if replica is not None:
            replica.group.rouse()
            self._awake = None
            self._dropping.add(replica)
            try:
                await replica.close()
            finally:
                self._dropping.discard(replica)

    @property
    def space(self) -> Space:
        """The last measurement of disk space."""
        return self.disk.space

    def lacks_space(self) -> bool:
        """Whether the disk is full or nearly full."""
        return self.space.pressure is not Pressure.OK

    def set_space(self, space: Space, unwritten: int = 0) -> None:
        """Record a measurement of disk space, and notify the listeners if the pressure level has changed."""
        before = self.space
        self.disk.learn(space, unwritten)
        if before.pressure is not space.pressure and (meta := self.find_meta()) is not None:
            self.announce(meta)

    def unwritten_bytes(self) -> int:
        """Return the number of bytes that the replicas have accepted but not yet written to disk."""
        if not self._unwritten_skipper.skips(self._clock.monotonic_ns() / 1e9, self.slumber):
            self._unwritten = sum(one.machine.unwritten_bytes for one in self.replicas if one.id != META_SHARD)
        meta = self.find_meta()
        return self._unwritten + (0 if meta is None else meta.machine.unwritten_bytes)

    @property
    def slumber(self) -> int | None:
        """A value that stays the same while all local data shards are asleep (quiesced), or None while any is awake.

        Periodic work is skipped while it is unchanged. It is always None if the node has few replicas or little disk
        space.
        """
        if len(self._replicas) < MANY_REPLICAS or self.lacks_space():
            return None
        return None if len(self.awake()) > (META_SHARD in self._replicas) else self.sleep.changes

    @property
    def stillness(self) -> object:
        """Like `slumber`, but it also changes or is None when log entries are written or leases are checked."""
        slumber = self.slumber
        if slumber is None or self.sleep.lone or not self.at_rest():
            return None
        return slumber, self.counters.entries, self.leases_asked

    def pause(self, period: float) -> float:
        """Return how long periodic work should sleep. Idle nodes align their wake-ups to multiples of `period`."""
        return period if self.stillness is None else aligned_delay(self._clock.wall_us(), period)

    def damaged(self) -> dict[ShardId, DamageError]:
        """Return the shards whose local replicas are corrupt, whether or not they are running. Each is logged once.

        This also starts their repair. A replica whose repair may still succeed is omitted, because it needs no outside
        action.
        """
        seen = {shard: replica.damage for shard, replica in self._replicas.items()}
        known = {shard: DamageError(why.reason) for shard, why in self.frozen.items() if shard in self._replicas}
        found = {**self.lost, **known, **{shard: damage for shard, damage in seen.items() if damage is not None}}
        for shard in found.keys() - self._told:
            replica = self._replicas.get(shard)
            if replica is not None and replica.group.only_copy and shard != META_SHARD and shard not in self.frozen:
                self.frozen[shard] = why = ReadOnly(found[shard].message)
                replica.files.keep_files(why)
                replica.machine.engine.keep_files()
            for logger in (log, error_log):
                logger.error("shard %d: this node's replica is damaged: %s", shard, found[shard].message)
        self._told = set(found)
        repairs = {
            shard for shard, damage in seen.items() if damage is not None and self._replicas[shard].repair.begin()
        }
        return {shard: damage for shard, damage in found.items() if shard not in repairs}

    def listen(self, listener: Callable[[Replica], None]) -> None:
        """Register `listener` to be called when a replica's role, leader, members or serving state changes."""
        self._listeners.append(listener)

    def unlisten(self, listener: Callable[[Replica], None]) -> None:
        """Unregister a listener."""
        self._listeners.remove(listener)

    def _on_merged(self, replica: Replica) -> None:
        self.counters.merges += 1
        self._notify_reshaped(replica)

    def _notify_reshaped(self, replica: Replica) -> None:
        for listener in list(self.reshape_listeners):
            listener(replica)
        self.announce(replica)

    def _divided(
        self,
        parent: Replica,
        shard: ShardDescriptor,
        forked: Forked | None,
        inherits_us: int | None,
    ) -> None:
        """Start the child of a split as a regular replica."""
        self.counters.splits += 1
        child = self._replicas.get(shard.id)
        if child is None:
            if forked is None:
                return  # the child has since been removed from this node
            child = Replica(shard, forked[0], self._with, forked[1:])
            self._put(child)
            self._warn_of_file_limit(len(self._replicas))
            parent.machine.cache.share_with(child.machine.cache)
            child.start(inherits_us)
            low, high = parent.descriptor.span, shard.span
            parent.compactions.want(mvcc.all_spans_of(high.start, high.end))
            child.compactions.want(mvcc.all_spans_of(low.start, low.end))
        self._notify_reshaped(child)

    def _keeps_logs(self) -> bool:
        return any(one.group.commit_index <= FIRST for one in self._replicas.values() if one.descriptor.epoch > 1)

    @property
    def whole(self) -> bool:
        """Whether the local replicas cover the whole key space. The child of a split on other nodes may be missing."""
        return tiles(replica.descriptor for replica in self.live)

    def announce(self, replica: Replica) -> None:
        """Notify the listeners that a replica has changed."""
        for listener in list(self._listeners):
            listener(replica)
        self._activity.send()

    async def heard(self) -> None:
        """Wait until Raft messages arrive or a local replica changes."""
        await self._activity.wait()

    @property
    def replaying(self) -> bool:
        """Whether a shard that only this node can lead is still starting up."""
        waiting = (one for one in self.live if not one.led_term and one.failure is None and one.damage is None)
        return any(one.group.alone for one in waiting)

    @property
    def meta_leads(self) -> bool:
        """Whether this node is serving as the meta shard's leader."""
        meta = self.find_meta()
        return meta is not None and bool(meta.led_term)

    @property
    def alone(self) -> bool:
        """Whether this node is the only voter of every shard."""
        return all(replica.group.alone for replica in self._replicas.values())

    # ---- lifecycle -------------------------------------------------------------------------------

    def start(self) -> None:
        """Start all replicas, the tick timer and the scrub."""
        for replica in self.replicas:
            replica.start()
        self._started = True
        _ = self.jobs.start(self.clockwork.job(), self._tasks)
        _ = self.jobs.start(self.scrub.job(), self._tasks)

    def awake(self) -> list[Replica]:
        """Return the replicas that are not asleep."""
        if self._awake is None or self._awake_version != self.sleep.changes:
            self._awake = [replica for replica in self._replicas.values() if not replica.group.asleep]
            self._awake_version = self.sleep.changes
        return self._awake

    def take_longest_sync_ns(self) -> int:
        """Return the longest log sync since the last call, including syncs that are still running."""
        longest_ns, self.counters.longest_sync_ns, now_ns = self.counters.longest_sync_ns, 0, self._clock.monotonic_ns()
        return max([longest_ns, *(replica.sync_overdue_ns(now_ns) for replica in self.awake())])

    def maintain_replicas(self) -> None:
        """Release pinned snapshots that are no longer being fetched, and check for corruption."""
        if not self._upkeep_skipper.skips(self._clock.monotonic_ns() / 1e9, None if self._told else self.stillness):
            for replica in list(self._replicas.values()):
                replica.group.expire_pins()
            self._check_for_damage()

    @property
    def has_found_damage(self) -> bool:
        """Whether the last check of the replicas found corruption."""
        return bool(self._told)

    def _check_for_damage(self) -> None:
        """Report corruption. If the local meta replica is corrupt, resign at once, since other repairs depend on it.

        The node resigns at most once per `RESIGN_SECONDS`, because all replicas of the meta shard may be corrupt.
        """
        for what in self.repaired[self._repairs_reported :]:
            self._repairs_reported += 1
            for logger in (log, error_log):
                logger.error("%s", what)
        now = self._clock.monotonic_ns() / 1e9
        meta = self.find_meta() if META_SHARD in self.damaged() else None
        if meta is not None and meta.damage is not None and meta.group.only_copy and meta.files.alone:
            if meta.failure is None:
                meta.fail(meta.damage)  # it is then reopened and salvaged, as at startup
        elif meta is not None and meta.group.is_leader and now - self._resigned_at > RESIGN_SECONDS:
            self._resigned_at = now
            meta.group.resign()

    def at_rest(self) -> bool:
        """Return whether the node has had no writes and no lease checks for reads recently."""
        return self._idle_detector.seen(self._clock.monotonic_ns(), self.counters.entries, self.leases_asked)

    def _on_lost(self, node: NodeId) -> None:
        self.sleep.lose(node)
        for replica in self._replicas.values():
            replica.group.lose(node)

    def _on_raft(self, sender: NodeId, messages: Sequence[Addressed]) -> None:
        for shard, message in messages:
            replica = self._replicas.get(shard)
            if self.screen is not None and message.kind is not MessageKind.HISTORY and not self.screen(shard, message):
                continue
            if shard == META_SHARD and message.kind in HOST_MESSAGES and message.sender == sender:
                try:
                    (self.on_history if message.kind is MessageKind.HISTORY else self.sleep.take)(message)
                except NetworkError as error:
                    log.warning("node %d: %s", sender, error)
            elif replica is not None and message.sender == sender:
                try:
                    if shard not in self.floors or admit(replica.group.raft, self.floors[shard], message):
                        replica.step(message)
                except (DamageError, ConflictError) as error:
                    replica.fail(error)
                except Exception as error:
                    log.exception("shard %d: could not process a message from node %d", shard, sender)
                    replica.fail(error)  # stop only this replica, and keep the connection
        self._activity.send()

    def resign_where_damaged(self) -> None:
        """Give up the leadership of shards whose local files are corrupt."""
        for replica in self.replicas:
            if replica.damage is not None:
                replica.group.resign()

    async def close(self) -> None:
        """Finish the work in progress and close everything."""
        self._closing = True
        await self._tasks.stop()
        for replica in (*self.replicas, *self._dropping):
            await replica.close()

    def close_unstarted(self) -> None:
        """Close the files of a host that will never start, so that this process can reopen them. This blocks."""
        self.kill()
        for replica in self.replicas:
            replica.machine.close_log()
            replica.machine.engine.close()

    def kill(self) -> None:
        """Stop immediately, as in a crash. Used by tests and the simulator."""
        self._closing = True
        self._tasks.cancel()
        for replica in self.replicas:
            replica.kill()


def _opening(descriptor: ShardDescriptor, files: ShardFiles, *, lone: bool) -> Callable[[], Opened]:
    """Return the function that opens a replica's files."""
    return (lambda: _checked_catalog(files, files.open())) if lone and descriptor.id == META_SHARD else files.open


def _checked_catalog(files: ShardFiles, opened: Opened) -> Opened:
    """Verify the whole meta shard of a single node, as nothing works without it, and refresh its backup copy."""
    engine, log = opened
    try:
        read_everything(engine)
        if log.base_index > FIRST:
            with suppress(OSError):  # the next flush retries
                files.copy_catalog(engine, log.base_index)
    except BaseException:
        log.close()
        engine.close()
        raise
    return engine, log
