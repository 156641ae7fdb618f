"""The faults of a simulated cluster, from a seed: crashes, partitions, bad weather, disks, clocks, pauses."""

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
from shardforge.sim.disk_faults import bit_rot, crash_amid_step, flaky_disk
from shardforge.sim.files import Operation
from shardforge.sim.loader_crash import crash_loader
from shardforge.sim.rollbacks import roll_back
from shardforge.sim.world import Weather, World
from shardforge.storage.memory import MemoryEngine

AT_A_TIME = 2
SHARDS_MAX = 9
COMMAND_SECONDS = 5.0
MOVES_AWAY = 0.5
"""How often it is a replica, and not the leadership, that goes to another node."""
AT_A_BUCKET = 0.7
"""How often a shard is split between buckets, which may be empty, and not where it balances."""
PAUSE_SECONDS = (0.2, 2.0)
FAULT_SECONDS = (0.1, 2.5)
EXILE_SECONDS = 3.0
IN_THE_LOG = 0.5
FOUND_BY_A_COMPACTION = 0.5
FOUND_BY_A_START = 0.5
"""How often a node with a damaged replica crashes at once."""
LAG_SECONDS_MAX = 6.0
"""How long a node is cut off, at most, until the others' logs have gone on without it."""
TRANSFER_SECONDS_MAX = 3.0
ROTATION_SECONDS_MAX = 15.0
TICK_SECONDS = 0.002


class Faults:
    """Injects faults of some kinds for a while, up to two at a time, and then undoes them all."""

    def __init__(self, world: World, nodes: list[SimNode], kinds: Sequence[str]) -> None:
        self._world = world
        self._nodes = nodes
        self._kinds = [(KINDS | OPERATIONS | DISASTERS)[kind] for kind in kinds]
        self._is_replacing = False
        self._key_goal = 0
        """The last step of the key's rotation that is in progress, or 0."""
        self.has_replaced = False
        self._clocks = ClockJumps(world, nodes)
        self.injected = 0
        self.moves = 0
        """Replicas and leaderships that were sent to other nodes."""
        self.splits = 0
        """Shards that were split, as far as the controller could tell."""
        self.merges = 0
        """Shards that became a part of others, as far as the controller could tell."""
        self.mistakes: list[str] = []
        """The unexpected consequences of faults."""
        self.clones = Clones(world, nodes, self.mistakes)
        self.damages = 0
        """Replicas of which a disk lost bytes."""
        self.interruptions = 0
        """Snapshots that were disturbed in the midst of their transfer."""

    async def run(self, seconds: float) -> None:
        """Inject faults for some time, then heal."""
        end = asyncio.get_running_loop().time() + seconds
        await asyncio.gather(*(self._inject_until(end) for _ in range(AT_A_TIME)))
        await self.heal()
        await self._rotate_for(ROTATION_SECONDS_MAX)

    async def _inject_until(self, end: float) -> None:
        loop, choice = asyncio.get_running_loop(), self._world.random
        while self._kinds and loop.time() < end:
            await asyncio.sleep(choice.uniform(*PAUSE_SECONDS))
            inject = choice.choice(self._kinds)
            self.injected += 1
            await inject(self, choice.choice(self._nodes), choice.uniform(*FAULT_SECONDS))
        await asyncio.sleep(max(0.0, end - loop.time()))

    async def heal(self) -> None:
        """Undo everything."""
        self._world.cut.clear()
        self._world.blocked.clear()
        self._world.slow.clear()
        self._world.broken.clear()
        self._world.weather = Weather()
        for node in self._nodes:
            self._world.resume(node.id)
            self._up(node)

    async def crash(self, node: SimNode, seconds: float) -> None:
        """One node is gone for a while, with what it had not synced."""
        await self._down(node)
        await asyncio.sleep(seconds)
        self._up(node)

    async def loss(self, node: SimNode, seconds: float) -> None:
        """One node is gone for so long that others may take its place."""
        await self.crash(node, DOWN_AFTER_SECONDS + 2 * seconds)

    async def crash_all(self, _node: SimNode, seconds: float) -> None:
        """The power fails everywhere."""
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
        """Two sides that do not hear each other."""
        side = {n.id for n in self._nodes if self._world.random.random() < 0.5}
        self._world.cut |= {(a.id, b.id) for a in self._nodes for b in self._nodes if (a.id in side) != (b.id in side)}
        await asyncio.sleep(seconds)
        self._world.cut.clear()

    async def one_way(self, node: SimNode, seconds: float) -> None:
        """One node is not heard, or does not hear."""
        deaf = self._world.random.random() < 0.5
        others = [other.id for other in self._nodes if other is not node]
        self._world.cut |= {(o, node.id) if deaf else (node.id, o) for o in others}
        await asyncio.sleep(seconds)
        self._world.cut.clear()

    async def link(self, node: SimNode, seconds: float) -> None:
        """One link is cut, both ways or one, and at times for so long that a node is excluded."""
        if others := [other.id for other in self._nodes if other is not node]:
            heal = cut_link(self._world, Link(node.id, self._world.random.choice(others)))
            await asyncio.sleep(EXILE_SECONDS + seconds)
            heal()

    async def weather(self, _node: SimNode, seconds: float) -> None:
        """Messages are lost, doubled, delayed and overtaken, and calls come late."""
        between = self._world.random.uniform
        self._world.weather = Weather(between(0, 0.3), between(0, 0.3), between(0.0005, 0.02), 0.1, between(0, 0.1))
        await asyncio.sleep(seconds)
        self._world.weather = Weather()

    async def late(self, _node: SimNode, seconds: float) -> None:
        """Many calls arrive after their repetitions, while Raft is not disturbed."""
        self._world.weather = Weather(late=self._world.random.uniform(0.05, 0.4))
        await asyncio.sleep(seconds)
        self._world.weather = Weather()

    async def slow_disk(self, node: SimNode, seconds: float) -> None:
        """A disk takes a hundred times as long."""
        self._world.slow.add(node.id)
        await asyncio.sleep(seconds)
        self._world.slow.discard(node.id)

    async def sickness(self, node: SimNode, seconds: float) -> None:
        """A node has one of the ailments, at times for so long that it counts as sick."""
        choice = self._world.random
        await choice.choice(list(AILMENTS.values()))(self._world, node, EXILE_SECONDS + seconds, choice.random())

    async def distance(self, _node: SimNode, seconds: float) -> None:
        """All nodes are far from each other, for so long that their leases grow."""
        world, severity = self._world, self._world.random.random()
        await asyncio.gather(*(far(world, node, EXILE_SECONDS + seconds, severity) for node in self._nodes))

    async def full_core(self, _node: SimNode, seconds: float) -> None:
        """All nodes find their cores full, and pace their turns. That lasts into the faults that follow."""
        for node in self._nodes:
            node.clock.fill_core(PAUSE_SECONDS[1] + 2 * seconds)

    async def workers(self, _node: SimNode, seconds: float) -> None:
        """Bulk workers die, or cannot write their files."""
        self._world.weather = Weather(worker_faults=self._world.random.uniform(0.01, 0.2))
        await asyncio.sleep(seconds)
        self._world.weather = Weather()

    async def broken_disk(self, node: SimNode, seconds: float) -> None:
        """A disk is full or fails; the node goes on by itself when it is well."""
        self._world.broken[node.id] = self._world.random.choice((errno.ENOSPC, errno.EIO))
        await asyncio.sleep(seconds)
        self._world.broken.pop(node.id, None)

    async def full_disk(self, node: SimNode, seconds: float) -> None:
        """Another program fills a disk, at times with all that the node frees. The node goes on by itself later."""
        world, host, files = self._world, node.host, node.disk.files
        if host is None or node.id in world.failing.keys() | world.broken:
            return
        ended = {replica for replica in host.replicas if replica.failure is not None}
        is_greedy = world.random.random() < 0.5

        def fails(kind: Operation) -> int | None:
            return errno.ENOSPC if is_greedy and kind in ("grow", "create") else None

        world.failing[node.id] = fails
        files.fill(0)
        await asyncio.sleep(seconds)
        files.fill(None)
        del world.failing[node.id]
        if node.host is host:
            stopped = [r.failure for r in host.replicas if "No space" in str(r.failure) and r not in ended]
            self.mistakes += [f"node {node.id}: a full disk ended a replica: {failure}" for failure in stopped]

    async def damage(self, node: SimNode, seconds: float) -> None:
        """A disk loses some bytes of a replica whose shard is whole everywhere else; at times a start finds it."""
        whole = [shard for shard in self._whole_shards() if node.host is not None and node.host.find(shard)]
        if not whole:
            return
        self.damages += 1
        shard, choice = self._world.random.choice(whole), self._world.random.random
        node.spoil(shard, log=choice() < IN_THE_LOG, compacted=choice() < FOUND_BY_A_COMPACTION)
        if self._world.random.random() < FOUND_BY_A_START:
            await self.crash(node, seconds)

    def _whole_shards(self) -> list[ShardId]:
        """The shards that have all their replicas, none of them damaged."""
        hosts = [node.host for node in self._nodes if node.host is not None]
        if len(hosts) < len(self._nodes) or self.clones.under_way or self._is_replacing:
            return []
        replicas = [replica for host in hosts for replica in host.replicas]
        flawed = {shard for host in hosts for shard in host.damaged()}
        flawed |= {replica.id for replica in replicas if not _is_whole(replica)}
        counts = Counter(replica.id for replica in replicas)  # a member of a new shard may have no replica yet
        return sorted(shard for shard, count in counts.items() if count >= FACTOR and shard not in flawed)

    async def clone(self, node: SimNode, seconds: float) -> None:
        """A copy of a node's disk is started elsewhere. A stale copy beside a damaged replica could lose commits."""
        if self._is_all_sound() and not self._is_replacing and not self._key_goal:
            await self.clones.clone(node, seconds)

    async def rollback(self, node: SimNode, seconds: float) -> None:
        """A node's disk goes back to a snapshot. It has the same conditions as a copy."""
        is_busy = self._is_replacing or self._key_goal or self.clones.under_way
        if self._is_all_sound() and node.key.required and not is_busy:
            self.clones.under_way = True
            self.mistakes += await roll_back(self._world, self._nodes, node, seconds)
            self.clones.under_way = False

    def _is_all_sound(self) -> bool:
        hosts = [one.host for one in self._nodes if one.host is not None]
        replicas = [replica for host in hosts for replica in host.replicas]
        sound = all(_is_sound(one) and len(one.group.members.voters) >= FACTOR for one in replicas)
        return sound and len(hosts) == len(self._nodes) and not any(host.lost for host in hosts)

    async def clock(self, node: SimNode, seconds: float) -> None:
        """The time of day is wrong for a while, at one node or at several."""
        await self._clocks.jump(node, seconds)

    async def pause(self, node: SimNode, seconds: float) -> None:
        """A node stands still."""
        self._world.pause(node.id)
        await asyncio.sleep(seconds)
        self._world.resume(node.id)

    async def exile(self, node: SimNode, seconds: float) -> None:
        """A node lives, but is silent for so long that it may be declared dead."""
        await self._world.random.choice((self.pause, self.partition_off))(node, EXILE_SECONDS + seconds)

    async def split(self, _node: SimNode, _seconds: float) -> None:
        """A shard is split: no fault, but everything has to go on in the midst of others."""
        for node in self._nodes:
            splitting = None if node.controller is None else node.controller.splitting
            if splitting is None or len(splitting.shards) >= SHARDS_MAX:
                continue
            shards = [shard for shard in splitting.shards if shard != META_SHARD]
            self._world.random.shuffle(shards)
            for shard in shards:
                bucket = self._world.random.randrange(1, BUCKETS)
                at = bucket_boundary(bucket) if self._world.random.random() < AT_A_BUCKET else b""
                sqlstate = await _failure_of(node.ask(SPLIT, (shard, at), COMMAND_SECONDS))
                self.splits += not sqlstate
                if sqlstate != "22023":  # a shard with one key, or a key of another
                    return

    async def merge(self, _node: SimNode, _seconds: float) -> None:
        """A shard becomes a part of the one before it: no fault either."""
        for node in self._nodes:
            # The last shard has no neighbour, and neither has the meta shard after it.
            if node.controller is not None and (shards := node.controller.splitting.shards[:-2]):
                sqlstate = await _failure_of(node.ask(MERGE, self._world.random.choice(shards), COMMAND_SECONDS))
                self.merges += not sqlstate
                return

    async def move(self, _node: SimNode, seconds: float) -> None:
        """A shard is led by another node for a while, or lives on other nodes from now on: no fault either."""
        choice = self._world.random
        for node in self._nodes:
            controller = node.controller
            if controller is None:
                continue
            known = [shard for shard in controller.shards() if shard.leader is not None]
            shard = choice.choice([one for one in known if one.descriptor.id != META_SHARD] or [None])
            if shard is None or shard.leader is None:
                continue
            voters = [NodeId(voter) for voter in shard.members.voters]
            others = [voter for voter in voters if voter != shard.leader]
            strangers = [other.id for other in self._nodes if other.id not in voters]
            now = node.clock.monotonic_ns() / 1e9
            if strangers and choice.random() < MOVES_AWAY:
                target = choice.choice(strangers)
                controller.history.begin([Move(shard.descriptor.id, choice.choice(voters), target)], now)
            elif others:
                there = Transfer(shard.descriptor.id, shard.leader, choice.choice(others))
                controller.history.hand_over(shard.descriptor.id, now)
                controller.moves.hand_over(there)
                await asyncio.sleep(seconds)
                if node.controller is controller:
                    back = Transfer(there.shard, there.target, there.source)
                    controller.moves.hand_over(back)
            self.moves += 1
            await asyncio.sleep(seconds)
            return

    async def snapshot(self, node: SimNode, seconds: float) -> None:
        """A node lags until it needs snapshots, and something befalls one of the two sides in the midst of one."""
        if self._world.avoided:  # two that lag might leave no majority
            return
        others = [other for other in self._nodes if other is not node]
        cuts = self._cut_off(node)
        self._world.avoided.add(node.id)  # or all clients would soon wait there, and no log would grow
        await _until(lambda: not cuts <= self._world.cut or _left_behind(node, others), LAG_SECONDS_MAX)
        self._world.cut -= cuts
        self._world.avoided.discard(node.id)
        before = _received_bytes(node)
        await _until(lambda: _receives(node) and _received_bytes(node) > before, TRANSFER_SECONDS_MAX)
        if _receives(node):
            self.interruptions += 1
            senders = [other for other in others if other.host and any(r.led_term for r in other.host.replicas)]
            befalls = self._world.random.choice((self.crash, self.pause, self.partition_off))
            await befalls(self._world.random.choice([node, *senders]), seconds)

    async def restart(self, node: SimNode, seconds: float) -> None:
        """A node is stopped as by SIGTERM, and started again."""
        await node.stop()
        await asyncio.sleep(seconds)
        self._up(node)

    async def reload(self, node: SimNode, _seconds: float) -> None:
        """A node reads a changed configuration, and must take its value."""
        if node.running:
            wanted = node.config.sql.max_connections + 1
            node.config = replace(node.config, sql=replace(node.config.sql, max_connections=wanted))
            await node.node.reload()
            if node.node.live.now.sql.max_connections != wanted:
                self.mistakes.append(f"node {node.id} has not reloaded its configuration")

    async def replacement(self, old: SimNode, seconds: float) -> None:
        """A new machine joins. If that leaves enough, an old one is told to leave, or is lost and decommissioned."""
        nodes, choice = self._nodes, self._world.random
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
            if is_lost := choice.random() < 0.5 and self._is_all_sound():
                old.has_left = True
                await old.crash()
            while not any(_controls_without(node, old) for node in nodes):
                await _failure_of(choice.choice(nodes).ask(DECOMMISSION if is_lost else LEAVE, old.id))
                await asyncio.sleep(PAUSE_SECONDS[1])
            await _until(lambda: old.has_left, inf)
            nodes.remove(old)
            self.has_replaced = True
            await end_all([old])
        self._is_replacing = False

    async def rotation(self, _node: SimNode, seconds: float) -> None:
        """The cluster key is replaced, unless that would lock out a copy of a disk, or a node that is to stop."""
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
        """One node hears nobody and is not heard."""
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
    "torn-step": lambda faults, node, seconds: crash_amid_step(faults._world, node, seconds),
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
"""The faults by the names that --faults takes."""
OPERATIONS = {
    "restart": Faults.restart,
    "reload": Faults.reload,
    "replace": Faults.replacement,
    "rotate-key": Faults.rotation,
}
"""An operator's changes of nodes. A run has them only if it names them."""
DISASTERS = {"rollback": Faults.rollback}
"""Faults that break an assumption of Raft. A run has them only if it names them, and no seed of the search does."""


async def _failure_of(command: Awaitable[Any]) -> str:
    """The SQLSTATE by which a command fails; empty if it succeeds."""
    try:
        await command
    except DatabaseError as error:
        return error.sqlstate
    return ""


def _controls_without(node: SimNode, other: SimNode) -> bool:
    members = [] if node.controller is None else [member.id for member in present(node.controller.members)]
    return bool(members) and other.id not in members


def _is_whole(replica: Replica) -> bool:
    """Whether a replica works, and its group has all the voters that it is to have."""
    members = replica.group.members
    return _is_sound(replica) and len(members.voters) == FACTOR and not members.voters_outgoing


def _is_sound(replica: Replica) -> bool:
    spoiled = isinstance(replica.machine.engine, MemoryEngine) and replica.machine.engine.spoiled
    return replica.failure is None and replica.damage is None and not spoiled


async def _until(holds: Callable[[], bool], seconds: float) -> None:
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while loop.time() < end and not holds():  # noqa: ASYNC110 - several nodes, looked at from outside
        await asyncio.sleep(TICK_SECONDS)


def _left_behind(node: SimNode, others: Sequence[SimNode]) -> bool:
    """Whether a leader's log begins after what a node has of its shard."""
    if node.host is None:
        return False
    leaders = [
        replica for other in others if other.host is not None for replica in other.host.replicas if replica.led_term
    ]
    for leader in leaders:
        own = node.host.find(leader.id)
        if own is not None and own.group.last_index + 1 < leader.group.first_index:
            return True
    return False


def _receives(node: SimNode) -> bool:
    return node.host is not None and node.host.snapshots.receiving > 0


def _received_bytes(node: SimNode) -> int:
    return 0 if node.host is None else node.host.snapshots.received_bytes
