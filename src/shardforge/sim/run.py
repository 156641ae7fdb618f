"""Runs one simulation from a seed: starts a cluster and clients, injects faults, heals them, and checks the results.

The workloads first create their tables. Their clients then run while the faults are injected. After the faults are
healed, each workload checks its own history, and the replicas of each shard are compared.

Safety must hold under any faults. After the faults are healed, the cluster must serve again and its replicas must
converge.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import logging
import os
import sys
import traceback
import zlib
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from math import inf
from random import Random
from typing import Any

from shardforge.cluster.placement import META_VOTERS
from shardforge.config import Config
from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.scheduler import yielding
from shardforge.scheduler.slices import Scheduler, counted_clock
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import WINDOW_RECORD
from shardforge.shard.state.parcels import parcels_in
from shardforge.sim.alarm import CountingAlarm
from shardforge.sim.clients import Client
from shardforge.sim.cluster import FACTOR, SimNode, end_all
from shardforge.sim.cuts import RETURN_SECONDS, CutTrials
from shardforge.sim.faults import Faults
from shardforge.sim.loop import SimLoop
from shardforge.sim.network import RAFT, Parcel
from shardforge.sim.options import Options
from shardforge.sim.sickness import SicknessTrials
from shardforge.sim.upgrade import Upgrade
from shardforge.sim.workloads.basic import ALL_WORKLOADS, WIRED
from shardforge.sim.world import World
from shardforge.sql.session.session import Session
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.versions import NEWEST, OLDEST

CLIENTS = 4
THINK_SECONDS = (0.005, 0.1)
SUCCESSES_MIN = 5
"""The number of successful operations that each workload needs, because a run without any proves nothing.

If necessary, its clients continue after the faults until they have reached it.
"""
STUCK_SECONDS = 60.0  # An operation that overruns its deadline by this much counts as hung.
HEAL_SECONDS = 90.0
CHECK_SECONDS = 30.0
"""The timeout for a final check. With the shortest time slices, a query over a few thousand rows takes 10 s."""
LAG_SECONDS = 0.02
COMPARE_SECONDS = 0.45
SLICE_YIELD_POINTS = (2_000, 6, 2_000, 60)
"""The number of yield points per time slice. The seed picks one value.

Some runs therefore switch tasks in nearly every statement, and others rarely.
"""
PAUSE_SECONDS_MAX = 0.01
"""The maximum pause between two time slices of a statement. Other transactions can commit during it."""
_CACHED = type(lru_cache(abs))


@dataclass(slots=True)
class Report:
    """The result of a simulation. `trace` is the same for the same seed and program."""

    seed: int
    workload: str
    nodes: int
    seconds: float = 0.0
    """The duration in virtual seconds."""
    answers: Counter[str] = field(default_factory=Counter)
    """The number of client attempts by outcome."""
    faults: int = 0
    splits: int = 0
    merges: int = 0
    moves: int = 0
    damages: int = 0
    """The number of replicas that were corrupted."""
    interruptions: int = 0
    """The number of snapshot transfers that were interrupted."""
    mirror_reads: int = 0
    """The number of reads from other processes' replicas."""
    refused_copies: int = 0
    takeovers: int = 0
    """The number of disk copies that replaced their originals."""
    stops: Counter[str] = field(default_factory=Counter)
    """The number of times that the alarm preempted a statement, by module."""
    deliveries: int = 0
    trace: int = 0
    violations: list[str] = field(default_factory=list)


def simulate(seed: int, **given: Any) -> Report:
    """Run one simulation with the given `Options`.

    The same arguments and limits give the same report in any process.
    """
    options = Options(**given)
    report = Report(seed, options.workload, options.nodes)
    scheduler = _scheduler(seed, PAUSE_SECONDS_MAX / options.patience)
    if options.alarm:
        scheduler.watch = CountingAlarm(scheduler, seed, report.stops).set

    async def run() -> None:
        await _Simulation(report, options).run()

    report.violations += play(seed, run, scheduler)
    return report


def play(seed: int, scenario: Callable[[], Awaitable[None]], scheduler: Scheduler | None = None) -> list[str]:
    """Run a scenario in virtual time. Returns the internal errors that its nodes logged or that killed tasks."""
    loop = SimLoop()
    violations: list[str] = []
    mistakes = _Mistakes()
    logging.getLogger("shardforge").addHandler(mistakes)
    gc_was_enabled = gc.isenabled()
    gc.disable()  # a collection would close abandoned coroutines at a nondeterministic point
    yielding.use(scheduler or _scheduler(seed, PAUSE_SECONDS_MAX))
    try:
        loop.run_until_complete(scenario())
    except DatabaseError as error:
        violations.append(f"a node could not start: {error}")
    finally:
        violations += [f"{context.get('message')}: {context.get('exception')!r}" for context in loop.failures]
        _cancel_all(loop)
        loop.close()
        yielding.use(None)
        logging.getLogger("shardforge").removeHandler(mistakes)
        violations += mistakes.found
        if gc_was_enabled:
            gc.enable()
            gc.collect()
    return violations


def _scheduler(seed: int, pause_seconds_max: float) -> Scheduler:
    """Return the server's scheduler, with time slices that end after a seeded count of yield points."""
    _clear_caches()
    clock = counted_clock(seed, SLICE_YIELD_POINTS[seed % len(SLICE_YIELD_POINTS)])
    return Scheduler(clock, pause=partial(Random(seed).uniform, 0.0, pause_seconds_max))


def _clear_caches() -> None:
    """Clear the bounded LRU caches that earlier runs filled, to keep this run reproducible.

    A cache hit passes fewer yield points than a miss, which would shift the task switches.
    """
    for name, module in list(sys.modules.items()):
        if name.startswith("shardforge."):
            for value in vars(module).values():
                if type(value) is _CACHED and value.cache_info().maxsize is not None:
                    value.cache_clear()


class _Mistakes(logging.Handler):
    """Collects the internal errors that nodes log without stopping: ERROR log records that carry an exception."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the record if it reports an internal error."""
        if record.exc_info and record.exc_info[1] is not None and not _tells_of_fault(record):
            self.found.append(f"{record.getMessage()}: {record.exc_info[1]!r}")


def _tells_of_fault(record: logging.LogRecord) -> bool:
    """Whether a log record only notes that a client got an error caused by an injected fault.

    A task that dies of the same error is still a bug.
    """
    sqlstate = getattr(record, "fields", {}).get("sqlstate")
    if sqlstate == "XX001":
        return "is quarantined" in record.getMessage()
    return sqlstate in ("58030", "58000") and record.getMessage().endswith(
        (os.strerror(errno.EIO), "bulk worker process has exited")
    )


def _cancel_all(loop: SimLoop) -> None:
    tasks = sorted(asyncio.all_tasks(loop), key=hash)
    for task in tasks:
        task.cancel()
    if tasks:
        loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))


class _Simulation:
    """Runs the clients of all workloads on one cluster.

    The `standby` and `recovery` workloads add a second cluster, which has its own faults.
    """

    def __init__(self, report: Report, options: Options) -> None:
        self._report = report
        self._options = options
        self._workloads = {name: ALL_WORKLOADS[name]() for name in options.workload.split("+")}
        self._clusters = [first := _Cluster(World(report.seed), report, options)]
        self._clients = {name: first.clients(WIRED[name]) for name in self._workloads}
        for name in self._workloads.keys() & {"standby", "recovery"}:  # at most one of them is in a run
            self._clusters.append(second := _Cluster(World(first.world.random.getrandbits(32)), report, options))
            second.world.places = first.world.places
            for client, remote in zip(self._clients[name], second.clients(0.0), strict=True):
                client.remote, remote.answers = remote, client.answers
        self._heal_seconds = HEAL_SECONDS * options.patience
        self._healed_at = inf

    async def run(self) -> None:
        """Run the whole simulation."""
        loop, clusters = asyncio.get_running_loop(), self._clusters
        for cluster in clusters:
            cluster.start()
        if all([await self._insist(name, workload.prepare) for name, workload in self._workloads.items()]):
            users = asyncio.gather(*(self._use(name, one) for name, some in self._clients.items() for one in some))
            seconds = self._options.minutes * 60 + RETURN_SECONDS
            healed = await self._in_time("a fault", asyncio.gather(*(one.disturb() for one in clusters)), seconds)
            self._healed_at = loop.time()
            if await self._in_time("a client", users, self._heal_seconds) and healed:
                await self._check_all()
        for cluster in clusters:
            await self._in_time("a node", cluster.end())
        self._report.seconds = loop.time()

    async def _in_time(self, what: str, work: Awaitable[object], seconds: float = 0.0) -> bool:
        """Await `work` and return whether it succeeded.

        Records a violation if it fails or greatly overruns `seconds`.
        """
        try:
            async with asyncio.timeout(seconds + STUCK_SECONDS * self._options.patience):
                await work
        except TimeoutError:
            last_errors = {one.last_error for some in self._clients.values() for one in (some[0], some[0].remote)}
            self._report.violations.append(f"{what} did not end; the last errors: {sorted(last_errors)}")
        except Exception:  # noqa: BLE001 - recorded in the report, along with its possible causes
            self._report.violations.append(f"{what} has failed: {traceback.format_exc(-4)}")
        else:
            return True
        return False

    async def _use(self, name: str, client: Client) -> None:
        now = asyncio.get_running_loop().time
        while now() < self._healed_at + (self._heal_seconds if self._is_starved(name) else 0):
            await self._workloads[name].step(client)
            # Keep the total load near that of one workload. With small limits, each statement also costs more.
            await asyncio.sleep(client.random.uniform(*THINK_SECONDS) * (2 * len(self._workloads) - 1))
        self._report.answers += client.answers

    def _is_starved(self, name: str) -> bool:
        return sum(client.answers["ok"] for client in self._clients[name]) < SUCCESSES_MIN

    async def _check_all(self) -> None:
        self._report.violations += [f"{name}: too little succeeded" for name in self._clients if self._is_starved(name)]
        if not await self._in_time("a commit", self._clusters[0].decided()):
            return
        # Check the standby workload first, because its check makes the cluster writable again.
        for name in sorted(self._workloads, key="standby".__ne__):
            if not await self._insist(name, partial(self._judge, name)):
                return
        for cluster in self._clusters:
            await cluster.compare()

    async def _insist(self, name: str, work: Callable[[Session], Awaitable[None]]) -> bool:
        """Prepare or check a workload, with retries. Without faults, this must succeed within the healing timeout."""
        loop, client = asyncio.get_running_loop(), self._clients[name][0]
        deadline, errors_before = loop.time() + self._heal_seconds, len(client.unexpected)
        while loop.time() < deadline and len(client.unexpected) == errors_before:
            if (await client.attempt(work, seconds=CHECK_SECONDS)).ok:
                return True
            await asyncio.sleep(THINK_SECONDS[1])
        self._report.violations.append(f"{name}: nobody served without faults ({client.last_error})")
        return False

    async def _judge(self, name: str, session: Session) -> None:
        self._report.violations += await self._workloads[name].judge(session)


class _Cluster:
    """The nodes of one `World`, with their faults and the checks of their state."""

    def __init__(self, world: World, report: Report, options: Options) -> None:
        self.world = world
        self._report = report
        self._options = options
        self._nodes = [
            SimNode(
                world,
                n,
                options.nodes,
                asynchronous=options.asynchronous,
                observers=options.observers,
                processes=options.processes,
                streaming=options.streaming,
                analyzing=options.analyzing,
                rocksdb=options.rocksdb,
                configure=self._configure,
                version=OLDEST if options.upgrading else NEWEST,
            )
            for n in range(1, options.nodes + 1)
        ]
        for node in self._nodes:
            node.on_key = self._check_keys
        self._upgrade = Upgrade(world, self._nodes) if options.upgrading else None
        self._faults = Faults(world, self._nodes, options.faults)
        self._clients: list[Client] = []

    def _configure(self, config: Config) -> Config:
        return replace(config, sql=replace(config.sql, bulk_work=self._options.bulk_work))

    def clients(self, wired: float) -> list[Client]:
        """Create the clients for one workload."""
        self._clients += [Client(self.world, self._nodes, n, wired, self._options.patience) for n in range(CLIENTS)]
        return self._clients[-CLIENTS:]

    def start(self) -> None:
        """Start all nodes."""
        for node in self._nodes:
            node.start()

    async def disturb(self) -> None:
        """Inject the run's faults, and heal them."""
        options, seconds = self._options, self._options.minutes * 60
        if options.lagging:
            self.world.intercept = partial(_delays_raft, self._nodes[-1].id)
            for client in self._clients:
                client.home = self._nodes[-1]
        if options.cutting or options.sickening:
            voting = [node.id for node in self._nodes[: options.nodes - options.observers]]
            trials = (CutTrials if options.cutting else SicknessTrials)(self.world, self._nodes, voting)
            await trials.run(seconds)
            self._report.faults += trials.count
            self._report.violations += trials.violations
        elif self._upgrade is None:
            await self._faults.run(seconds)
        else:
            await asyncio.gather(self._faults.run(seconds), self._upgrade.run(seconds))

    async def end(self) -> None:
        """Add this cluster's results to the report, and stop all nodes."""
        report, faults = self._report, self._faults
        report.violations += [error for client in self._clients for error in client.unexpected] + self.world.bugs
        report.violations += faults.mistakes + ([] if self._upgrade is None else self._upgrade.violations)
        report.faults += faults.injected
        report.splits += faults.splits
        report.merges += faults.merges
        report.moves += faults.moves
        report.damages += faults.damages
        report.refused_copies += faults.clones.refused
        report.takeovers += faults.clones.takeovers
        report.interruptions += faults.interruptions
        report.mirror_reads += sum(machine.reads for machine in self.world.machines.values())
        report.deliveries += self.world.deliveries
        report.trace ^= self.world.trace
        await end_all(self._nodes)

    def _check_keys(self) -> None:
        """Check that all members still accept each other's keys. Called whenever a node stores a cluster key."""
        keys = [node.key for node in self._nodes]
        if any(key.required and other.secret not in key.accepted for key in keys for other in keys):
            self._report.violations.append("a node refuses the cluster key of a member")

    async def decided(self) -> None:
        """Wait for commits that their clients abandoned to finish, so that the final checks see a stable state."""
        live = [node.store.coordinator.live for node in self._nodes if node.serves]
        for txn, living in [(txn, some) for some in live for txn, one in some.items() if one.undecided]:
            while txn in living:  # noqa: ASYNC110 - the commit's one callback belongs to its session
                await asyncio.sleep(COMPARE_SECONDS)

    async def compare(self) -> None:
        """Wait for every shard to have the right number of identical replicas and no leftover transaction state."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + HEAL_SECONDS * self._options.patience
        violations = self._differences()
        while violations and loop.time() < deadline:
            await asyncio.sleep(COMPARE_SECONDS)
            violations = self._differences()
        self._report.violations += violations

    def _differences(self) -> list[str]:
        replicas: dict[ShardId, list[Replica]] = {}
        for node in self._nodes:
            for replica in () if node.host is None else node.host.replicas:
                replicas.setdefault(replica.id, []).append(replica)
        violations = [
            f"node {node.id} takes node {node.believed} for the controller"
            for node in self._nodes
            if not any(one.id == node.believed and one.controller for one in self._nodes)
        ]
        violations += [f"node {node.id} does not serve" for node in self._nodes if not node.serves]
        violations += leftovers(self._nodes)
        violations += [] if self._upgrade is None else self._upgrade.unfinished()
        keys = {node.key for node in self._nodes}
        if len(keys) > 1 or any(key.other or not key.required for key in keys):
            violations.append("not all nodes require the same cluster key")
        for shard, copies in sorted(replicas.items()):
            applied = [replica.machine.applied for replica in copies]
            voters = {replica.group.members.voters for replica in copies}
            if len(set(applied)) > 1:
                violations.append(f"shard {shard}: replicas stay at {applied}")
            elif len(copies) - self._options.observers not in self._voters_allowed(shard) or len(voters) != 1:
                violations.append(f"shard {shard}: {len(copies)} replicas, voters {sorted(voters)}")
            elif len({_checksum(replica) for replica in copies if replica.is_whole}) > 1:
                violations.append(f"shard {shard}: replicas differ at {applied[0]}")
            elif not all(replica.is_whole for replica in copies):  # includes corruption that the checksum just found
                violations.append(f"shard {shard}: a replica stays damaged")
        return violations

    def _voters_allowed(self, shard: ShardId) -> set[int]:
        eligible = len(self._nodes) // self._options.processes - self._options.observers
        if shard == META_SHARD and eligible >= META_VOTERS:
            return {META_VOTERS}
        # A replacement briefly grows four machines to five. If the meta shard grew then, it keeps four voters.
        may_have_grown = shard == META_SHARD and eligible + 1 == META_VOTERS and self._faults.has_replaced
        return {FACTOR, eligible} if may_have_grown else {min(FACTOR, eligible)}


def _delays_raft(lagging: NodeId, parcel: Parcel) -> bool:
    if is_late := parcel.method == RAFT and parcel.to == lagging:
        asyncio.get_running_loop().call_later(LAG_SECONDS, parcel.deliver)
    return is_late


def leftovers(nodes: Sequence[SimNode]) -> list[str]:
    """List the transaction state that shard leaders still hold. Once all clients have finished, none may remain.

    That covers locks, commits in progress, uncommitted writes, commit records, and the results that a leader stores in
    case a request is retried.
    """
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
            counts["parcels"] = len(parcels_in(leader.engine))
            counts["records"] = sum(one.txn_id != WINDOW_RECORD for one in mvcc.records(leader.engine, start, end))
            counts["receipts"] = len(mvcc.receipts(leader.engine))
        except DamageError:
            counts["damaged files"] = 1
        found += [f"shard {leader.replica.id}: {count} {what} are left" for what, count in counts.items() if count]
    return found


def _checksum(replica: Replica) -> int | str:
    """Return the checksum of the key-value pairs that must be equal on all replicas, or the corruption message."""
    crc = 0
    try:
        for key, value in replica.machine.engine.scan(b"", b"\xff"):
            if not key.startswith(mvcc.NOTES[0]):
                crc = zlib.crc32(value, zlib.crc32(key, crc))
    except DamageError as error:
        return error.message
    return crc
