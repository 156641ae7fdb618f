"""One simulation from one seed: a cluster, clients, faults; then everything is healed, and judged.

First safety, whatever happens; then, without faults, the cluster must serve again and its replicas must hold the same.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
import zlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from random import Random

from shardforge.cluster.placement import META_VOTERS
from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD, ShardId
from shardforge.scheduler import yielding
from shardforge.scheduler.slices import Scheduler, counted_clock
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import WINDOW_RECORD
from shardforge.sim.clients import Client
from shardforge.sim.cluster import FACTOR, SimNode, end_all
from shardforge.sim.cuts import RETURN_SECONDS, CutTrials
from shardforge.sim.faults import KINDS, Faults
from shardforge.sim.loop import SimLoop
from shardforge.sim.sickness import SicknessTrials
from shardforge.sim.upgrade import Upgrade
from shardforge.sim.workloads.basic import ALL_WORKLOADS, UNWIRED, Workload
from shardforge.sim.world import World
from shardforge.sql.session.session import Session
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.versions import NEWEST, OLDEST

CLIENTS = 4
THINK_SECONDS = (0.005, 0.1)
STUCK_SECONDS = 60.0  # An operation that overruns its deadline by this much counts as hung.
HEAL_SECONDS = 90.0
JUDGE_SECONDS = 30.0
"""Where slices are shortest, their pauses add up to ten seconds in a query over some thousand rows."""
COMPARE_SECONDS = 0.45
SLICE_LOOKS = (2_000, 6, 2_000, 60)
"""Yield points in a time slice, by seed: some runs switch amid nearly every statement, and others seldom."""
PAUSE_SECONDS_MAX = 0.01
"""Between two slices of a statement. Others can commit meanwhile."""
_CACHED = type(lru_cache(abs))


@dataclass(slots=True)
class Report:
    """The result of a simulation. `trace` is the same for the same seed and program."""

    seed: int
    workload: str
    nodes: int
    seconds: float = 0.0
    """Virtual ones."""
    answers: dict[str, int] = field(default_factory=dict)
    """How often clients were told what."""
    faults: int = 0
    splits: int = 0
    merges: int = 0
    moves: int = 0
    damages: int = 0
    """Replicas of which a disk lost bytes."""
    interruptions: int = 0
    """Snapshots that were disturbed in the midst of their transfer."""
    mirror_reads: int = 0
    """Reads of other processes' replicas."""
    refused_copies: int = 0
    takeovers: int = 0
    """Copies of disks that have taken their originals' places."""
    deliveries: int = 0
    trace: int = 0
    violations: list[str] = field(default_factory=list)


def simulate(
    seed: int,
    *,
    minutes: float = 0.5,
    workload: str = "register",
    faults: Sequence[str] = tuple(KINDS),
    nodes: int = 3,
    asynchronous: bool = False,
    observers: int = 0,
    processes: int = 1,
    streaming: bool = False,
    analyzing: bool = False,
    upgrading: bool = False,
    cutting: bool = False,
    sickening: bool = False,
) -> Report:
    """Run one simulation, also with asynchronous replication: the same arguments, the same report, in any process.

    Of the nodes the last `observers` never vote. `streaming`: writes are intents long before their commit.
    `processes`: so many of the nodes share each machine, and read each other's replicas.
    `analyzing`: statistics are renewed in the background.
    `upgrading`: the nodes begin with the previous release, and are upgraded amid the faults.
    `cutting`: in place of the faults single links are cut, and the cluster has to make progress meanwhile.
    `sickening`: the same with nodes that are sick.
    """
    report = Report(seed, workload, nodes)

    async def run() -> None:
        simulation = _Simulation(report, faults, asynchronous, observers, processes, streaming, analyzing, upgrading)
        await simulation.run(minutes * 60, CutTrials if cutting else SicknessTrials if sickening else None)

    report.violations += play(seed, run)
    return report


def play(seed: int, scene: Callable[[], Awaitable[None]]) -> list[str]:
    """Run a scene in virtual time. Return the mistakes that its nodes have logged, or that ended tasks."""
    loop = SimLoop()
    violations: list[str] = []
    mistakes = _Mistakes()
    logging.getLogger("shardforge").addHandler(mistakes)
    running = gc.isenabled()
    gc.disable()  # a collection closes abandoned coroutines at a moment that no seed knows
    yielding.use(_scheduler(seed))
    try:
        loop.run_until_complete(scene())
    except DatabaseError as error:
        violations.append(f"a node could not start: {error}")
    finally:
        violations += [f"{context.get('message')}: {context.get('exception')!r}" for context in loop.failures]
        _cancel_all(loop)
        loop.close()
        yielding.use(None)
        logging.getLogger("shardforge").removeHandler(mistakes)
        violations += mistakes.found
        if running:
            gc.enable()
            gc.collect()
    return violations


def _scheduler(seed: int) -> Scheduler:
    """The server's scheduler, whose slices end by a seeded count."""
    _clear_caches()
    clock = counted_clock(seed, SLICE_LOOKS[seed % len(SLICE_LOOKS)])
    return Scheduler(clock, pause=partial(Random(seed).uniform, 0.0, PAUSE_SECONDS_MAX))


def _clear_caches() -> None:
    """Forget what earlier runs left in bounded caches: a hit passes fewer yield points than a miss."""
    for name, module in list(sys.modules.items()):
        if name.startswith("shardforge."):
            for value in vars(module).values():
                if type(value) is _CACHED and value.cache_info().maxsize is not None:
                    value.cache_clear()


class _Mistakes(logging.Handler):
    """Collects what nodes log of mistakes of ours that they survive: errors with an exception."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        """Keep it, if it is one."""
        if record.exc_info and record.exc_info[1] is not None and not _tells_of_broken_disk(record):
            self.found.append(f"{record.getMessage()}: {record.exc_info[1]!r}")


def _tells_of_broken_disk(record: logging.LogRecord) -> bool:
    """Whether a client was told of the simulated fault. A task that dies of the same error is still a mistake."""
    return getattr(record, "fields", {}).get("sqlstate") == "58030" and record.getMessage().endswith(": EIO")


def _cancel_all(loop: SimLoop) -> None:
    tasks = sorted(asyncio.all_tasks(loop), key=hash)
    for task in tasks:
        task.cancel()
    if tasks:
        loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))


class _Simulation:
    def __init__(
        self,
        report: Report,
        faults: Sequence[str],
        asynchronous: bool,
        observers: int,
        processes: int,
        streaming: bool,
        analyzing: bool,
        upgrading: bool,
    ) -> None:
        self._report = report
        self._observers = observers
        self._processes = processes
        self._world = world = World(report.seed)
        self._nodes = [
            SimNode(
                world,
                n,
                report.nodes,
                asynchronous=asynchronous,
                observers=observers,
                processes=processes,
                streaming=streaming,
                analyzing=analyzing,
                version=OLDEST if upgrading else NEWEST,
            )
            for n in range(1, report.nodes + 1)
        ]
        for node in self._nodes:
            node.on_key = self._check_keys
        self._upgrade = Upgrade(world, self._nodes) if upgrading else None
        self._faults = Faults(world, self._nodes, faults)
        self._workload: Workload = ALL_WORKLOADS[report.workload]()
        wired = report.workload not in UNWIRED
        self._clients = [Client(world, self._nodes, number, wired=wired) for number in range(CLIENTS)]
        self._over = asyncio.Event()

    async def run(self, seconds: float, trials: type[CutTrials | SicknessTrials] | None) -> None:
        """The whole simulation."""
        report = self._report
        for node in self._nodes:
            node.start()
        if await self._insist("prepare"):
            users = [asyncio.create_task(self._use(client)) for client in self._clients]
            if trials is not None:
                healed = await self._in_time("a trial", self._try(trials, seconds), seconds + RETURN_SECONDS)
            else:
                healed = await self._in_time("a fault", self._disturb(seconds), seconds)
            self._over.set()
            await asyncio.gather(*users)
            if healed and await self._in_time("a commit", self._decided()) and await self._insist("judge"):
                await self._compare()
        await self._in_time("the simulation", end_all(self._nodes))
        for client in self._clients:
            report.violations += client.unexpected
        report.seconds = asyncio.get_running_loop().time()
        report.faults += self._faults.injected
        report.splits = self._faults.splits
        report.merges = self._faults.merges
        report.moves = self._faults.moves
        report.damages = self._faults.damages
        report.refused_copies, report.takeovers = self._faults.clones.refused, self._faults.clones.takeovers
        report.violations += self._faults.mistakes
        report.violations += [] if self._upgrade is None else self._upgrade.violations
        report.interruptions = self._faults.interruptions
        report.mirror_reads = sum(machine.reads for machine in self._world.machines.values())
        report.deliveries = self._world.deliveries
        report.trace = self._world.trace

    async def _disturb(self, seconds: float) -> None:
        if self._upgrade is None:
            await self._faults.run(seconds)
        else:
            await asyncio.gather(self._faults.run(seconds), self._upgrade.run(seconds))

    async def _try(self, kind: type[CutTrials | SicknessTrials], seconds: float) -> None:
        voting = [node.id for node in self._nodes[: len(self._nodes) - self._observers]]
        trials = kind(self._world, self._nodes, voting)
        await trials.run(seconds)
        self._report.faults += trials.count
        self._report.violations += trials.violations

    def _check_keys(self) -> None:
        """A node has stored a cluster key."""
        keys = [node.key for node in self._nodes]
        if any(key.required for key in keys) and len({key.secret for key in keys}) > 1:
            self._report.violations.append("a node requires the cluster key while a member lacks it")

    async def _in_time(self, what: str, work: Awaitable[None], seconds: float = 0.0) -> bool:
        """Whether it ended not much later than it was to."""
        try:
            async with asyncio.timeout(seconds + STUCK_SECONDS):
                await work
        except TimeoutError:
            self._report.violations.append(f"{what} did not end: a node does not stop")
            return False
        return True

    async def _use(self, client: Client) -> None:
        while not self._over.is_set():
            await self._workload.step(client)
            await asyncio.sleep(client.random.uniform(*THINK_SECONDS))
        for outcome, times in client.answers.items():
            self._report.answers[outcome] = self._report.answers.get(outcome, 0) + times

    async def _decided(self) -> None:
        """Return when the commits have ended whose clients did not wait. A judge's statements have to see one state."""
        live = [node.store.coordinator.live for node in self._nodes if node.serves]
        for txn, living in [(txn, some) for some in live for txn, one in some.items() if one.undecided]:
            while txn in living:  # noqa: ASYNC110 - its one callback belongs to its session
                await asyncio.sleep(COMPARE_SECONDS)

    async def _insist(self, what: str) -> bool:
        """Prepare or judge, which must succeed before long when there are no faults."""
        loop = asyncio.get_running_loop()
        end = loop.time() + HEAL_SECONDS
        work = self._workload.prepare if what == "prepare" else self._judge
        while loop.time() < end:
            if (await self._clients[0].attempt(work, seconds=JUDGE_SECONDS)).ok:
                return True
        self._report.violations.append(f"{what}: nobody served for {HEAL_SECONDS:g} s without faults")
        return False

    async def _judge(self, session: Session) -> None:
        self._report.violations += await self._workload.judge(session)

    async def _compare(self) -> None:
        """Replicas of a shard must come to hold the same, and be as many as they should be; nothing is left over."""
        loop = asyncio.get_running_loop()
        end = loop.time() + HEAL_SECONDS
        wrong = self._differences()
        while wrong and loop.time() < end:
            await asyncio.sleep(COMPARE_SECONDS)
            wrong = self._differences()
        self._report.violations += wrong

    def _differences(self) -> list[str]:
        replicas: dict[ShardId, list[Replica]] = {}
        for node in self._nodes:
            assert node.host is not None, "healed"
            for replica in node.host.replicas:
                replicas.setdefault(replica.id, []).append(replica)
        wrong = [
            f"node {node.id} takes node {node.believed} for the controller"
            for node in self._nodes
            if node.believed is None or self._nodes[node.believed - 1].controller is None
        ]
        wrong += [f"node {node.id} does not serve" for node in self._nodes if not node.serves]
        wrong += leftovers(self._nodes)
        wrong += [] if self._upgrade is None else self._upgrade.unfinished()
        keys = {node.key for node in self._nodes}
        if len(keys) > 1 or not keys.pop().required:
            wrong.append("not all nodes require the same cluster key")
        able = len(self._nodes) // self._processes - self._observers
        for shard, copies in sorted(replicas.items()):
            factor = META_VOTERS if shard == META_SHARD and able >= META_VOTERS else FACTOR
            wanted = min(factor, able) + self._observers
            applied = [replica.machine.applied for replica in copies]
            voters = {replica.group.members.voters for replica in copies}
            if len(set(applied)) > 1:
                wrong.append(f"shard {shard}: replicas stay at {applied}")
            elif len(copies) != wanted or len(voters) != 1:
                wrong.append(f"shard {shard}: {len(copies)} replicas, voters {sorted(voters)}")
            elif len({_checksum(replica) for replica in copies if replica.is_whole}) > 1:
                wrong.append(f"shard {shard}: replicas differ at {applied[0]}")
            elif not all(replica.is_whole for replica in copies):  # also by damage that the checksum has just met
                wrong.append(f"shard {shard}: a replica stays damaged")
        return wrong


def leftovers(nodes: Sequence[SimNode]) -> list[str]:
    """The locks, pending commits, intents, records and receipts that leaders have. Without clients, all must go."""
    found = []
    for leader in [leader for node in nodes if node.running for leader in node.services.leaders.led.values()]:
        start, end = leader.descriptor.span.bounds
        counts = {
            "holders": len(leader.holders),
            "locks": len(leader.locks),
            "pending commits": len(leader.pending.commits),
        }
        counts["lone changes"] = len(leader.lone.running) + len(leader.lone.batches) + len(leader.receipts.answers)
        counts["prewritten keys"] = len(leader.pending.by_key)
        try:
            counts["intents"] = sum(1 for _ in mvcc.intents(leader.engine, start, end))
            counts["records"] = sum(one.txn_id != WINDOW_RECORD for one in mvcc.records(leader.engine, start, end))
            counts["receipts"] = len(mvcc.receipts(leader.engine))
        except DamageError:
            counts["damaged files"] = 1
        found += [f"shard {leader.replica.id}: {count} {what} are left" for what, count in counts.items() if count]
    return found


def _checksum(replica: Replica) -> int | str:
    """The checksum of all pairs that replicas have in common, or its damage if it cannot be read."""
    crc = 0
    try:
        for key, value in replica.machine.engine.scan(b"", b"\xff"):
            if not key.startswith(mvcc.NOTES[0]):
                crc = zlib.crc32(value, zlib.crc32(key, crc))
    except DamageError as error:
        return error.message
    return crc
