"""Injects seeded faults into a simulated cluster: crashes, partitions, network and disk faults, clock jumps, pauses.

Two tasks each repeatedly pick a fault kind, a node and a duration, and call the corresponding method of `Faults`. Some
kinds are ordinary operations, such as splits and restarts, which must work while faults are active. At the end, `heal`
removes whatever is still in effect.
"""

from __future__ import annotations

import asyncio
import errno
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any

from shardforge.cluster.key import rotation_goal
from shardforge.cluster.leaders import Transfer
from shardforge.cluster.links import Link
from shardforge.cluster.members import present
from shardforge.cluster.placement import Move
from shardforge.encoding.keys import BUCKETS, bucket_boundary
from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.admin import DECOMMISSION, LEAVE, MERGE, SPLIT
from shardforge.node.membership.rotation import ROTATE_KEY
from shardforge.shard.replica.replica import Replica
from shardforge.sim.ailments import AILMENTS, far
from shardforge.sim.clock_jumps import ClockJumps
from shardforge.sim.clones import Clones
from shardforge.sim.cluster import DOWN_AFTER_SECONDS, FACTOR, SimNode, end_all
from shardforge.sim.cuts import cut_link
from shardforge.sim.disk_faults import bit_rot, crash_mid_operation, flaky_disk
from shardforge.sim.files import Operation
from shardforge.sim.loader_crash import crash_loader
from shardforge.sim.rollbacks import roll_back
from shardforge.sim.world import Weather, World
from shardforge.storage.memory import MemoryEngine

CONCURRENT_FAULTS = 2
SHARDS_MAX = 9
COMMAND_SECONDS = 5.0
RELOCATE_PROBABILITY = 0.5
"""The probability that a move relocates a replica instead of transferring leadership."""
BUCKET_SPLIT_PROBABILITY = 0.7
"""The probability of splitting a shard at a bucket boundary, possibly with an empty side, instead of evenly."""
PAUSE_SECONDS = (0.2, 2.0)
FAULT_SECONDS = (0.1, 2.5)
EXILE_SECONDS = 3.0  # added to faults that must last long enough for the cluster to react
IN_THE_LOG = 0.5  # the probability of corrupting a replica's log instead of its storage engine
FOUND_BY_A_COMPACTION = 0.5
FOUND_BY_A_START = 0.5
"""The probability that a node crashes right after one of its replicas is corrupted."""
LAG_SECONDS_MAX = 6.0
"""The maximum time that a node stays partitioned while waiting for the other nodes to truncate their logs past it."""
TRANSFER_SECONDS_MAX = 3.0
ROTATION_SECONDS_MAX = 15.0
TICK_SECONDS = 0.002


class Faults:
    """Injects faults of the given kinds for a while, up to two at a time, and then heals them all."""

    def __init__(self, world: World, nodes: list[SimNode], kinds: Sequence[str]) -> None:
        self._world = world
        self._nodes = nodes
        self._kinds = [(KINDS | OPERATIONS | DISASTERS)[kind] for kind in kinds]
        self._is_replacing = False
        self._key_goal = 0
        """The final step of the key rotation in progress, or 0."""
        self.has_replaced = False
        self._clocks = ClockJumps(world, nodes)
        self.injected = 0
        self.moves = 0
        """The number of replica moves and leadership transfers started."""
        self.splits = 0
        """The number of splits that the controller reported as successful."""
        self.merges = 0
        """The number of merges that the controller reported as successful."""
        self.mistakes: list[str] = []
        """The violations that were detected while injecting faults."""
        self.clones = Clones(world, nodes, self.mistakes)
        self.damages = 0
        """The number of replicas that were corrupted."""
        self.interruptions = 0
        """The number of snapshot transfers that were interrupted."""

    async def run(self, seconds: float) -> None:
        """Inject faults for some time, then heal."""
        end = asyncio.get_running_loop().time() + seconds
        await asyncio.gather(*(self._inject_until(end) for _ in range(CONCURRENT_FAULTS)))
        await self.heal()
        await self._rotate_for(ROTATION_SECONDS_MAX)

    async def _inject_until(self, deadline: float) -> None:
        loop, rng = asyncio.get_running_loop(), self._world.random
        while self._kinds and loop.time() < deadline:
            await asyncio.sleep(rng.uniform(*PAUSE_SECONDS))
            inject = rng.choice(self._kinds)
            self.injected += 1
            await inject(self, rng.choice(self._nodes), rng.uniform(*FAULT_SECONDS))
        await asyncio.sleep(max(0.0, deadline - loop.time()))

    async def heal(self) -> None:
        """Heal all faults."""
        self._world.cut.clear()
        self._world.blocked.clear()
        self._world.slow.clear()
        self._world.broken.clear()
        self._world.weather = Weather()
        for node in self._nodes:
            self._world.resume(node.id)
            self._up(node)

    async def crash(self, node: SimNode, seconds: float) -> None:
        """Crash one node for a while. It loses everything that it had not synced."""
        await self._down(node)
        await asyncio.sleep(seconds)
        self._up(node)

    async def loss(self, node: SimNode, seconds: float) -> None:
        """Crash one node for long enough that its replicas may be replaced."""
        await self.crash(node, DOWN_AFTER_SECONDS + 2 * seconds)

    async def crash_all(self, _node: SimNode, seconds: float) -> None:
        """Cut the power to all nodes."""
        for node in self._nodes:
            await self._down(node)
        await asyncio.sleep(seconds / 4)
        for node in self._nodes:
            self._up(node)
            await asyncio.sleep(self._world.random.uniform(0, 0.3))

    async def _down(self, node: SimNode) -> None:
        if node.running:
            await node.crash()

    def _up(self, node: SimNode) -> None:
        if not node.running:
            node.start()

    async def partition(self, _node: SimNode, seconds: float) -> None:
        """Partition the nodes into two groups."""
        side = {n.id for n in self._nodes if self._world.random.random() < 0.5}
        self._world.cut |= {(a.id, b.id) for a in self._nodes for b in self._nodes if (a.id in side) != (b.id in side)}
        await asyncio.sleep(seconds)
        self._world.cut.clear()

    async def one_way(self, node: SimNode, seconds: float) -> None:
        """Drop all messages from one node, or all messages to it."""
        deaf = self._world.random.random() < 0.5
        others = [other.id for other in self._nodes if other is not node]
        self._world.cut |= {(o, node.id) if deaf else (node.id, o) for o in others}
        await asyncio.sleep(seconds)
        self._world.cut.clear()

    async def link(self, node: SimNode, seconds: float) -> None:
        """Cut one link in one or both directions, sometimes for long enough that a node is barred from serving."""
        if others := [other.id for other in self._nodes if other is not node]:
            heal = cut_link(self._world, Link(node.id, self._world.random.choice(others)))
            await asyncio.sleep(EXILE_SECONDS + seconds)
            heal()

    async def weather(self, _node: SimNode, seconds: float) -> None:
        """Degrade the whole network: drop, duplicate, delay and reorder messages, and deliver some calls late."""
        between = self._world.random.uniform
        self._world.weather = Weather(between(0, 0.3), between(0, 0.3), between(0.0005, 0.02), 0.1, between(0, 0.1))
        await asyncio.sleep(seconds)
        self._world.weather = Weather()

    async def late(self, _node: SimNode, seconds: float) -> None:
        """Delay many RPCs so that they arrive after their own retries, without disturbing Raft."""
        self._world.weather = Weather(late=self._world.random.uniform(0.05, 0.4))
        await asyncio.sleep(seconds)
        self._world.weather = Weather()

    async def slow_disk(self, node: SimNode, seconds: float) -> None:
        """Make a disk a hundred times slower."""
        self._world.slow.add(node.id)
        await asyncio.sleep(seconds)
        self._world.slow.discard(node.id)

    async def sickness(self, node: SimNode, seconds: float) -> None:
        """Degrade a node with one of the `AILMENTS`, sometimes for long enough that the cluster marks it as sick."""
        rng = self._world.random
        await rng.choice(list(AILMENTS.values()))(self._world, node, EXILE_SECONDS + seconds, rng.random())

    async def distance(self, _node: SimNode, seconds: float) -> None:
        """Add latency between all nodes, for long enough that they lengthen their leases."""
        world, severity = self._world, self._world.random.random()
        await asyncio.gather(*(far(world, node, EXILE_SECONDS + seconds, severity) for node in self._nodes))

    async def full_core(self, _node: SimNode, seconds: float) -> None:
        """Saturate every node's CPU core, so that the node paces its group commits. This overlaps the next faults."""
        for node in self._nodes:
            node.clock.fill_core(PAUSE_SECONDS[1] + 2 * seconds)

    async def workers(self, _node: SimNode, seconds: float) -> None:
        """Make bulk workers die or fail to write their files."""
        self._world.weather = Weather(worker_faults=self._world.random.uniform(0.01, 0.2))
        await asyncio.sleep(seconds)
        self._world.weather = Weather()

    async def broken_disk(self, node: SimNode, seconds: float) -> None:
        """Make a disk fail with ENOSPC or EIO. The node must recover automatically afterwards."""
        self._world.broken[node.id] = self._world.random.choice((errno.ENOSPC, errno.EIO))
        await asyncio.sleep(seconds)
        self._world.broken.pop(node.id, None)

    async def full_disk(self, node: SimNode, seconds: float) -> None:
        """Fill a disk, sometimes including any space that the node frees. The node must recover automatically."""
        world, host, files = self._world, node.host, node.disk.files
        if host is None or node.id in world.failing.keys() | world.broken:
            return
        already_failed = {replica for replica in host.replicas if replica.failure is not None}
        is_greedy = world.random.random() < 0.5

        def fails(kind: Operation) -> int | None:
            return errno.ENOSPC if is_greedy and kind in ("grow", "create") else None

        world.failing[node.id] = fails
        files.fill(0)
        await asyncio.sleep(seconds)
        files.fill(None)
        del world.failing[node.id]
        if node.host is host:
            stopped = [r.failure for r in host.replicas if "No space" in str(r.failure) and r not in already_failed]
            self.mistakes += [f"node {node.id}: a full disk ended a replica: {failure}" for failure in stopped]

    async def damage(self, node: SimNode, seconds: float) -> None:
        """Corrupt a replica whose shard is healthy everywhere else.

        Sometimes crash the node, so that startup finds it.
        """
        healthy = [shard for shard in self._healthy_shards() if node.host is not None and node.host.find(shard)]
        if not healthy:
            return
        self.damages += 1
        shard, draw = self._world.random.choice(healthy), self._world.random.random
        node.spoil(shard, log=draw() < IN_THE_LOG, compacted=draw() < FOUND_BY_A_COMPACTION)
        if self._world.random.random() < FOUND_BY_A_START:
            await self.crash(node, seconds)

    def _healthy_shards(self) -> list[ShardId]:
        """Return the shards that have all their replicas, none of them corrupt."""
        hosts = [node.host for node in self._nodes if node.host is not None]
        if len(hosts) < len(self._nodes) or self.clones.under_way or self._is_replacing:
            return []
        replicas = [replica for host in hosts for replica in host.replicas]
        flawed = {shard for host in hosts for shard in host.damaged()}
        flawed |= {replica.id for replica in replicas if not _is_fully_replicated(replica)}
        counts = Counter(replica.id for replica in replicas)  # a member of a new shard may not have its replica yet
        return sorted(shard for shard, count in counts.items() if count >= FACTOR and shard not in flawed)

    async def clone(self, node: SimNode, seconds: float) -> None:
        """Start a copy of a node's disk elsewhere. Skipped if a replica is corrupt, because that could lose commits."""
        if self._is_all_healthy() and not self._is_replacing and not self._key_goal:
            await self.clones.clone(node, seconds)

    async def rollback(self, node: SimNode, seconds: float) -> None:
        """Roll a node's disk back to a snapshot. The preconditions are the same as for `clone`."""
        is_busy = self._is_replacing or self._key_goal or self.clones.under_way
        if self._is_all_healthy() and node.key.required and not is_busy:
            self.clones.under_way = True
            self.mistakes += await roll_back(self._world, self._nodes, node, seconds)
            self.clones.under_way = False

    def _is_all_healthy(self) -> bool:
        hosts = [one.host for one in self._nodes if one.host is not None]
        replicas = [replica for host in hosts for replica in host.replicas]
        sound = all(_is_healthy(one) and len(one.group.members.voters) >= FACTOR for one in replicas)
        return sound and len(hosts) == len(self._nodes) and not any(host.lost for host in hosts)

    async def clock(self, node: SimNode, seconds: float) -> None:
        """Offset the wall clock of one or several nodes for a while."""
        await self._clocks.jump(node, seconds)

    async def pause(self, node: SimNode, seconds: float) -> None:
        """Pause a node."""
        self._world.pause(node.id)
        await asyncio.sleep(seconds)
        self._world.resume(node.id)

    async def exile(self, node: SimNode, seconds: float) -> None:
        """Pause or isolate a live node for long enough that it may be declared dead."""
        await self._world.random.choice((self.pause, self.partition_off))(node, EXILE_SECONDS + seconds)

    async def split(self, _node: SimNode, _seconds: float) -> None:
        """Split a shard. This is not a fault, but it must work while faults are active."""
        for node in self._nodes:
            splitting = None if node.controller is None else node.controller.splitting
            if splitting is None or len(splitting.shards) >= SHARDS_MAX:
                continue
            shards = [shard for shard in splitting.shards if shard != META_SHARD]
            self._world.random.shuffle(shards)
            for shard in shards:
                bucket = self._world.random.randrange(1, BUCKETS)
                at = bucket_boundary(bucket) if self._world.random.random() < BUCKET_SPLIT_PROBABILITY else b""
                sqlstate = await _sqlstate_of(node.ask(SPLIT, (shard, at), COMMAND_SECONDS))
                self.splits += not sqlstate
                if sqlstate != "22023":  # the shard has one key, or the key is in another shard
                    return

    async def merge(self, _node: SimNode, _seconds: float) -> None:
        """Merge two adjacent shards. This is not a fault, but it must work while faults are active."""
        for node in self._nodes:
            # The last data shard has no following neighbour to merge with, and neither does the meta shard after it.
            if node.controller is not None and (shards := node.controller.splitting.shards[:-2]):
                sqlstate = await _sqlstate_of(node.ask(MERGE, self._world.random.choice(shards), COMMAND_SECONDS))
                self.merges += not sqlstate
                return

    async def move(self, _node: SimNode, seconds: float) -> None:
        """Transfer a shard's leadership temporarily, or move one of its replicas. Both must work during faults."""
        rng = self._world.random
        for node in self._nodes:
            controller = node.controller
            if controller is None:
                continue
            known = [shard for shard in controller.shards() if shard.leader is not None]
            shard = rng.choice([one for one in known if one.descriptor.id != META_SHARD] or [None])
            if shard is None or shard.leader is None:
                continue
            voters = [NodeId(voter) for voter in shard.members.voters]
            others = [voter for voter in voters if voter != shard.leader]
            non_voters = [other.id for other in self._nodes if other.id not in voters]
            now = node.clock.monotonic_ns() / 1e9
            if non_voters and rng.random() < RELOCATE_PROBABILITY:
                target = rng.choice(non_voters)
                controller.history.begin([Move(shard.descriptor.id, rng.choice(voters), target)], now)
            elif others:
                transfer = Transfer(shard.descriptor.id, shard.leader, rng.choice(others))
                controller.history.hand_over(shard.descriptor.id, now)
                controller.moves.hand_over(transfer)
                await asyncio.sleep(seconds)
                if node.controller is controller:
                    back = Transfer(transfer.shard, transfer.target, transfer.source)
                    controller.moves.hand_over(back)
            self.moves += 1
            await asyncio.sleep(seconds)
            return

    async def snapshot(self, node: SimNode, seconds: float) -> None:
        """Make a node lag until it needs snapshots, then disrupt the sender or the receiver during a transfer."""
        if self._world.avoided:  # two lagging nodes might leave no majority
            return
        others = [other for other in self._nodes if other is not node]
        cuts = self._cut_off(node)
        self._world.avoided.add(node.id)  # otherwise all clients would soon block on it, and no log would grow
        await _until(lambda: not cuts <= self._world.cut or _needs_snapshot(node, others), LAG_SECONDS_MAX)
        self._world.cut -= cuts
        self._world.avoided.discard(node.id)
        before = _received_bytes(node)
        await _until(lambda: _is_receiving_snapshot(node) and _received_bytes(node) > before, TRANSFER_SECONDS_MAX)
        if _is_receiving_snapshot(node):
            self.interruptions += 1
            senders = [other for other in others if other.host and any(r.led_term for r in other.host.replicas)]
            inject = self._world.random.choice((self.crash, self.pause, self.partition_off))
            await inject(self._world.random.choice([node, *senders]), seconds)

    async def restart(self, node: SimNode, seconds: float) -> None:
        """Stop a node as SIGTERM would, and start it again."""
        await node.stop()
        await asyncio.sleep(seconds)
        self._up(node)

    async def reload(self, node: SimNode, _seconds: float) -> None:
        """Change a node's configuration, and check that a reload applies it."""
        if node.running:
            new_limit = node.config.sql.max_connections + 1
            node.config = replace(node.config, sql=replace(node.config.sql, max_connections=new_limit))
            await node.node.reload()
            if node.node.live.now.sql.max_connections != new_limit:
                self.mistakes.append(f"node {node.id} has not reloaded its configuration")

    async def replacement(self, old: SimNode, seconds: float) -> None:
        """Add a machine. If enough nodes remain, an old one then leaves, or crashes and is decommissioned."""
        nodes, rng = self._nodes, self._world.random
        is_busy = self._is_replacing or self.clones.under_way or self._key_goal
        if is_busy or self._world.machines or old.node.config.cluster.observer:
            return
        self._is_replacing = True
        seeds = [node.address for node in nodes]
        new = SimNode(self._world, nodes[-1].id + 1, len(nodes), configure=lambda _: old.config, seeds=seeds)
        new.start()
        await _until(lambda: new.serves, inf)
        nodes.append(new)
        await asyncio.sleep(seconds)
        if len(nodes) > FACTOR:
            if is_lost := rng.random() < 0.5 and self._is_all_healthy():
                old.has_left = True
                await old.crash()
            while not any(_has_removed(node, old) for node in nodes):
                await _sqlstate_of(rng.choice(nodes).ask(DECOMMISSION if is_lost else LEAVE, old.id))
                await asyncio.sleep(PAUSE_SECONDS[1])
            await _until(lambda: old.has_left, inf)
            nodes.remove(old)
            self.has_replaced = True
            await end_all([old])
        self._is_replacing = False

    async def rotation(self, _node: SimNode, seconds: float) -> None:
        """Rotate the cluster key, unless that would lock out a disk copy or a node that is being removed."""
        if not self.clones.under_way and not self._is_replacing:
            self._key_goal = self._key_goal or rotation_goal(self._world.key)
            await self._rotate_for(seconds)

    async def _rotate_for(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while (goal := self._key_goal) and loop.time() < end:
            with suppress(DatabaseError):
                progress = await self._world.random.choice(self._nodes).ask(ROTATE_KEY, goal)
                if progress.done and goal == self._key_goal:
                    self._key_goal = 0
                    if any(node.key.step < goal for node in self._nodes):
                        self.mistakes.append("a node accepts the old cluster key after a rotation")
            await asyncio.sleep(PAUSE_SECONDS[0])

    async def partition_off(self, node: SimNode, seconds: float) -> None:
        """Isolate one node in both directions."""
        cuts = self._cut_off(node)
        await asyncio.sleep(seconds)
        self._world.cut -= cuts

    def _cut_off(self, node: SimNode) -> set[tuple[NodeId, NodeId]]:
        others = [other.id for other in self._nodes if other is not node]
        cuts = {pair for o in others for pair in ((o, node.id), (node.id, o))}
        self._world.cut |= cuts
        return cuts


KINDS: dict[str, Callable[[Faults, SimNode, float], Awaitable[None]]] = {
    "crash": Faults.crash,
    "loss": Faults.loss,
    "power": Faults.crash_all,
    "partition": Faults.partition,
    "one-way": Faults.one_way,
    "link": Faults.link,
    "weather": Faults.weather,
    "late": Faults.late,
    "slow-disk": Faults.slow_disk,
    "sickness": Faults.sickness,
    "distance": Faults.distance,
    "full-core": Faults.full_core,
    "broken-disk": Faults.broken_disk,
    "full-disk": Faults.full_disk,
    "workers": Faults.workers,
    "flaky-disk": lambda faults, node, seconds: flaky_disk(faults._world, node, seconds),
    "torn-step": lambda faults, node, seconds: crash_mid_operation(faults._world, node, seconds),
    "bit-rot": lambda faults, node, seconds: bit_rot(faults._world, node, seconds),
    "loader": lambda faults, _node, seconds: crash_loader(faults._world, faults._nodes, seconds),
    "damage": Faults.damage,
    "clone": Faults.clone,
    "clock": Faults.clock,
    "pause": Faults.pause,
    "exile": Faults.exile,
    "split": Faults.split,
    "merge": Faults.merge,
    "move": Faults.move,
    "snapshot": Faults.snapshot,
}
"""The faults, by the names that --faults accepts."""
OPERATIONS = {
    "restart": Faults.restart,
    "reload": Faults.reload,
    "replace": Faults.replacement,
    "rotate-key": Faults.rotation,
}
"""Operator actions on nodes. They are injected only if named explicitly."""
DISASTERS = {"rollback": Faults.rollback}
"""Faults that violate an assumption of Raft. They are injected only if named explicitly, never by the search."""


async def _sqlstate_of(command: Awaitable[Any]) -> str:
    """Return the SQLSTATE with which a command fails, or "" if it succeeds."""
    try:
        await command
    except DatabaseError as error:
        return error.sqlstate
    return ""


def _has_removed(node: SimNode, other: SimNode) -> bool:
    members = [] if node.controller is None else [member.id for member in present(node.controller.members)]
    return bool(members) and other.id not in members


def _is_fully_replicated(replica: Replica) -> bool:
    """Whether a replica is healthy and its group has the full number of voters."""
    members = replica.group.members
    return _is_healthy(replica) and len(members.voters) == FACTOR and not members.voters_outgoing


def _is_healthy(replica: Replica) -> bool:
    spoiled = isinstance(replica.machine.engine, MemoryEngine) and replica.machine.engine.spoiled
    return replica.failure is None and replica.damage is None and not spoiled


async def _until(condition: Callable[[], bool], seconds: float) -> None:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while loop.time() < deadline and not condition():  # noqa: ASYNC110 - polls several nodes from outside
        await asyncio.sleep(TICK_SECONDS)


def _needs_snapshot(node: SimNode, others: Sequence[SimNode]) -> bool:
    """Whether a leader has truncated its log past the end of the node's log for that shard."""
    if node.host is None:
        return False
    leaders = [
        replica for other in others if other.host is not None for replica in other.host.replicas if replica.led_term
    ]
    for leader in leaders:
        local = node.host.find(leader.id)
        if local is not None and local.group.last_index + 1 < leader.group.first_index:
            return True
    return False


def _is_receiving_snapshot(node: SimNode) -> bool:
    return node.host is not None and node.host.snapshots.receiving > 0


def _received_bytes(node: SimNode) -> int:
    return 0 if node.host is None else node.host.snapshots.received_bytes
