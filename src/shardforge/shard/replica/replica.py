"""Defines `Replica`, one node's copy of a shard, which accepts proposals and drives its state machine and Raft.

Proposals are queued until the node's next round of group commit (a *turn*, see `turns`), and until the previous log
sync has completed. All queued proposals then become one entry with one fdatasync, concurrent with those of the
followers. Committed entries are applied in order, and only then are their proposers notified.

    propose -> [queue] -> entry -> log append + send -> fdatasync -> quorum -> apply -> done(outcome)

The *pump* is the replica's main loop, which takes these steps one at a time. For an ordinary entry it runs in the
node's `passes`, without a task. A step that waits for a thread, disk space or a repair gets a task, and suspends the
pump.

Invariants: a proposal's `done` is called exactly once, and with APPLIED only after the entry is durable on a quorum. A
leader serves only after applying an entry of its own term (rule R6). A failed write stops the replica. Proposals in
flight then have an unknown outcome, as they do when leadership is lost.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from shardforge import unpatched
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.raft.messages import Entry, EntryKind, Message, Snapshot
from shardforge.raft.ready import Ready
from shardforge.scheduler.waiting import settle, shielded, spawn
from shardforge.shard.disk.files import ShardFiles, fork
from shardforge.shard.disk.full_disk import is_damage, stores_values
from shardforge.shard.disk.split import Division, division
from shardforge.shard.replica.compaction import Compactor
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.erasure import Eraser
from shardforge.shard.replica.flushing import Flusher
from shardforge.shard.replica.log_writer import LogWriter
from shardforge.shard.replica.machine import STEP_BYTES, Opened, StateMachine
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.replica.proposals import Done, Proposal, Proposals, Proposed
from shardforge.shard.replica.repair import Repair
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Collect, Command, Outcome, Split, applied_of, encode, may_ingest, split_in
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.past_outcomes import outcomes_of
from shardforge.shard.state.weights import piece_bytes
from shardforge.storage.damage import DamageError
from shardforge.storage.files import NoSpaceError

_log = logging.getLogger("shardforge.shard")

DEFER_SECONDS = 0.05
"""How long a deferred command waits for another command with which it can share an entry."""
YIELD_BYTES = 4 * 1024
"""The pump yields after an entry larger than this. Even this size can list 250 intents to resolve."""


class _Pump(enum.Enum):
    OFF = "it has not started, or has halted for good"
    FREE = "it takes its next step in the next pass"
    WAITING = "a sync or a task is under way"


class Replica:
    """One replica of a shard. It is inactive until `start` is called."""

    def __init__(self, descriptor: ShardDescriptor, files: ShardFiles, context: ReplicaContext, opened: Opened) -> None:
        self.id = descriptor.id
        self.files = files
        self.machine = machine = StateMachine(descriptor, files, context, opened)
        """The replica's engine and log."""
        self.group = group = GroupMember(machine, descriptor.voters, context, self._wake_pump, self._changed, self.fail)
        """The replica's membership in its Raft group."""
        self.led_term = 0
        """The Raft term in which this replica serves as leader, or 0 while it must not serve."""
        self._with = context
        self._node = group.core
        self._proposals = Proposals()
        self._defer_timer: asyncio.TimerHandle | None = None
        self._pump = _Pump.OFF
        self._halted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._storing: Message | None = None
        self._applying: Message | None = None
        """The append and apply messages of the core's last `Ready`.

        Each is kept until it is acknowledged to the core.
        """
        self._writer = LogWriter(machine.log, group.reader, machine.room, context)
        self._has_turn = self._closing = self._check_due = self._maintenance_due = self._record_due = False
        self._close_task: asyncio.Task[None] | None = None
        self.flusher = Flusher(machine, context, group, self.wake, self.fail)
        self.compactions = Compactor(machine, context, self.flusher.failed, self._check_engine_soon)
        self.eraser = Eraser(machine, group, self._writer, context, self._check_engine_soon, self.flusher.failed)
        self.repair = Repair(machine, group, context, self.wake, self._skip, self._on_repaired)

    @property
    def descriptor(self) -> ShardDescriptor:
        """The shard's span and epoch, as of the last applied entry."""
        return self.machine.descriptor

    @property
    def failure(self) -> Exception | None:
        """The error that stopped the replica, if any."""
        return self.group.failure

    # ---- proposing -------------------------------------------------------------------------------

    def propose(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        """Queue a command for the log. `done` is called when the command is applied, rejected or lost.

        `stored` may be called earlier, when the entry is durable on this leader but not yet on a majority.
        """
        if self.group.failure is not None:
            done(Outcome.UNKNOWN)
            return
        self._proposals.add(Proposal(command, done, stored))
        if not self._has_turn:
            self._with.turns.join(self)

    def ordered(self, command: Command) -> asyncio.Future[Outcome]:
        """Propose a command, and return a future for its outcome."""
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.propose(command, partial(settle, outcome))
        return outcome

    def defer(self, command: Command, done: Done) -> None:
        """Propose a command that is not urgent. It is logged just before the next proposal, or after a short delay."""
        if self.group.failure is not None:
            done(Outcome.UNKNOWN)
            return
        self._proposals.defer(Proposal(command, done))
        if self._defer_timer is None:
            loop = asyncio.get_running_loop()
            self._defer_timer = loop.call_later(DEFER_SECONDS, self._on_defer_timer)

    def _on_defer_timer(self) -> None:
        self._defer_timer = None
        self.hurry()

    def hurry(self) -> None:
        """Propose the deferred commands now."""
        if self._proposals.undefer():
            self._with.turns.join(self)

    def queued_bytes(self) -> int:
        """Return the size of the replica's next entry."""
        return self._proposals.next()[1]

    def take_turn(self) -> None:
        """Turn the queued proposals into entries as soon as the previous entry is durable."""
        self._has_turn = bool(self._proposals.queued)
        self._wake_pump()

    def _wake_pump(self) -> None:
        if self._pump is _Pump.FREE:
            self._with.passes.wake(self)

    def tick(self) -> None:
        """Handle a Raft tick."""
        if self.group.tick():
            self._follow_core()

    def step(self, message: Message) -> None:
        """Handle a message from another member of the group."""
        if self.group.step(message):
            self._follow_core()

    def _follow_core(self) -> None:
        # A deposed leader stops serving immediately. Its pump may be stuck on a hung disk, which must not block
        # clients.
        if self.led_term and not (self._node.is_leader and self._node.term == self.led_term):
            self._end_serving()
            self._changed()
        self._wake_pump()

    def wake(self) -> None:
        """Make the pump run its maintenance work between two entries."""
        self._maintenance_due = True
        self._wake_pump()

    def _check_engine_soon(self) -> None:
        self._check_due = True
        self.wake()

    def _changed(self) -> None:
        self._with.on_change(self)

    # ---- lifecycle -------------------------------------------------------------------------------

    def start(self, inherits_us: int | None = None) -> None:
        """Start replaying the log. A group's only voter starts an election immediately.

        With `inherits_us`, the replica is a split's child and becomes leader without an election. The split was
        committed at or after that time.
        """
        assert self._pump is _Pump.OFF, "two pumps would apply entries side by side"
        self._node.at(self.group.now_us())
        if inherits_us is not None:
            self._node.inherit(inherits_us)
            self.led_term = self.group.term  # no earlier leader can have left entries (rule R6)
        elif self.group.alone:
            self._node.campaign()
        self._pump = _Pump.FREE
        self._wake_pump()

    async def drain(self) -> None:
        """Wait until everything proposed so far, including deferred commands, is applied, rejected or lost."""
        await self.ordered(Collect(()))

    async def close(self) -> None:
        """Finish the work in progress, and close the log and the engine.

        Callers share one task, and cannot cancel it.
        """
        if self._close_task is None:
            self._close_task = spawn(self._close(), name=f"end of shard-{self.id}")
        await shielded(self._close_task)

    async def _close(self) -> None:
        self._closing = True
        self.machine.room.close()
        self._wake_pump()
        await self.group.staging.close()
        await self.repair.close()
        if self._pump is not _Pump.OFF:
            await self._halted.wait()
        await self.eraser.stop()
        await self.compactions.stop()
        await self.flusher.wait_until_idle()
        self._stop(ConsensusError(f"shard {self.id} is closed"))
        await self.machine.release()

    def kill(self) -> None:
        """Stop immediately without closing anything, as in a crash. Used by tests and the simulator."""
        self.group.staging.kill()
        self.repair.kill()
        self._halt()
        for task in (self._task, self._close_task):
            if task is not None:
                task.cancel()
        self.flusher.kill()
        self.compactions.kill()
        self.eraser.kill()
        self._stop(ConsensusError(f"shard {self.id} was killed"))

    # ---- the pump --------------------------------------------------------------------------------

    def pump(self) -> None:
        """Run steps until one has to wait or none is left. Only `Passes` calls this."""
        try:
            while self._pump is _Pump.FREE and self._step():
                pass
        except Exception as error:  # noqa: BLE001 - any error must stop the replica
            self.fail(error)

    def _step(self) -> bool:
        """Run the most urgent step. Return whether another may follow in this pass."""
        if self.group.failure is not None:
            self._halt()
        elif self._storing is not None:
            self._stored(self._storing)
        elif self._applying is not None:
            return self._apply_next(self._applying)
        elif self._node.has_ready():
            self._take_ready()
        elif self._maintenance_due or self._record_due:
            self._run_in_task(self._run_maintenance)
        elif self._has_turn and self._proposals.queued:
            self._make_entry()
        elif self._closing and not self._proposals.queued:
            self._halt()
        else:
            self._has_turn = False
            return False
        return True

    def _halt(self) -> None:
        self._pump = _Pump.OFF
        self._halted.set()

    def _run_in_task(self, step: Callable[[], Awaitable[None]]) -> None:
        self._pump = _Pump.WAITING
        self._task = spawn(self._run(step), name=f"shard-{self.id}")

    async def _run(self, step: Callable[[], Awaitable[None]]) -> None:
        try:
            await step()
        except asyncio.CancelledError:
            self._halt()  # the step is half done
            raise
        except Exception as error:  # noqa: BLE001 - as in `pump`
            self.fail(error)
        finally:
            if self._pump is _Pump.WAITING:
                self._pump = _Pump.FREE
                self._wake_pump()

    async def _run_maintenance(self) -> None:
        self._maintenance_due = False
        if self.repair.due:
            await self.repair.work()
        if self._check_due:
            self._check_due = False
            await self.repair.write(partial(self.machine.wait_for_engine, 0))
        if not self.repair.needs_log and (cut_to := self.flusher.take_truncation_index()):
            await self._writer.cut(cut_to)
        if not self.repair.needs_log:
            await self.eraser.work()
        if self._record_due:
            await self.repair.write(lambda: self._with.blocking.run(lambda: self.machine.record(self.group.nodes)))
            self._record_due = False

    @property
    def recorded(self) -> bool:
        """Whether the current span and members are durable, both in the replica's metadata file and in its engine."""
        return not self._record_due

    # ---- making entries durable ------------------------------------------------------------------

    def _make_entry(self) -> None:
        """Create an entry from the queued proposals. Any that do not fit go into further entries in the same turn."""
        proposals, size = self._proposals.next()
        if size > STEP_BYTES or not self.machine.room.has_ample_space(self.machine.log, size):
            self._run_in_task(partial(self._make_entry_in_steps, proposals, size))
        else:
            self._propose(proposals, encode([proposal.command for proposal in proposals]))

    async def _make_entry_in_steps(self, proposals: list[Proposal], size: int) -> None:
        """Reserve disk space for the entry, and reject the commands that do not fit."""
        grows = any(stores_values(proposal.command) for proposal in proposals)
        refuses = await self.machine.room.admit(self.machine.log, size, alone=self.group.alone, grows=grows)
        if refuses is None or not self._proposals.refuse(refuses):
            data = encode([proposal.command for proposal in proposals])
            await unpatched.sleep(0)
            self._propose(proposals, data)

    def _propose(self, proposals: list[Proposal], data: bytes) -> None:
        """Pass the encoded proposals to the core as one entry."""
        if not self._proposals.take(proposals):
            return  # leadership was lost meanwhile, and the proposals were already rejected
        self._has_turn = bool(self._proposals.queued)
        self.group.rouse()
        node = self._node.at(self.group.now_us())
        index = node.propose(data)
        if index:
            self._proposals.logged(index, Proposed(node.term, proposals))
            return
        # The replica is not the leader, or is transferring leadership. Later commands may depend on these: reject all.
        self._refuse(proposals)

    def _refuse(self, proposals: Sequence[Proposal] = ()) -> None:
        """Reject the given proposals and all queued ones."""
        for proposal in (*proposals, *self._proposals.take_all()):
            proposal.done(Outcome.REFUSED)

    def _take_ready(self) -> None:
        """Send the messages of the core's next `Ready`, and start persisting its entries.

        A change of only the commit index is not written. The responses then depend only on the previous `Ready`, which
        is durable.
        """
        ready = self._node.ready()
        self._storing, self._applying = ready.storage_append, ready.storage_apply
        if ready.messages:
            self.group.send(ready.messages)
        if ready.soft_state is not None:
            self._role_changed()
        if self.machine.log.damage is not None:
            self._maintenance_due = True  # the log's repair waits for entries to be applied and acknowledged
        if ready.snapshot is not None:
            self._run_in_task(partial(self._store_snapshot, ready, ready.snapshot))
        elif ready.must_sync:
            self.flusher.logged(self._writer.append(ready))
            descriptor = self._writer.try_write()
            if descriptor is None:
                self._run_in_task(self._writer.sync)
            else:
                self._pump = _Pump.WAITING
                self._with.passes.sync(self, descriptor)

    async def _store_snapshot(self, ready: Ready, snapshot: Snapshot) -> None:
        await self.eraser.stop()
        await self.compactions.stop()
        await self.flusher.wait_until_idle()
        await self.repair.give_way(partial(self.group.install, snapshot))
        self._record_due = True
        self.flusher.installed()
        self.compactions.installed()
        self.flusher.logged(self._writer.append(ready))
        await self._writer.sync()

    def synced(self, error: OSError | None) -> None:
        """Receive the result of the log sync that a pass ran for this replica."""
        if self._pump is _Pump.WAITING:  # otherwise it was killed, and another replica may own its files
            self._pump, self._writer.error = _Pump.FREE, error

    def sync_overdue_ns(self, now_ns: int) -> int:
        """Return how long the running log sync has been overdue."""
        return self._writer.overdue_ns(now_ns) if self.failure is None else 0

    def _stored(self, append: Message) -> None:
        self._writer.finish()
        node, self._storing = self._node, None
        if node.is_leader:
            for entry in append.entries:
                self._proposals.stored(entry.index, node.term)
        responses = node.at(self.group.now_us()).stored(append)
        if responses:
            self.group.send(responses)

    # ---- applying --------------------------------------------------------------------------------

    def _apply_next(self, apply: Message) -> bool:
        """Apply the next committed entries, or report completion to the core. Return False if the pump should yield."""
        if self.machine.pauses:
            self._run_in_task(self.machine.wait_for_pauses)
            return True
        if self.machine.state.term != self.led_term and self._node.is_leader:
            self._begin_serving()
        start = self.machine.applied + 1 - apply.entries[0].index
        if start >= len(apply.entries):
            self._applying = None
            self._node.applied(apply)
            self.group.schedule_commit_index()
            self.flusher.begin_if_due()
            return True
        run = self.machine.ordinary_run(apply.entries, start, self._proposals)
        end = start + (len(run) or 1)
        entries = apply.entries[start:end]
        try:
            if not run or not self._try_apply(entries, run):
                self._run_in_task(partial(self.repair.write, partial(self._take, entries)))
        except (DamageError, NoSpaceError, OSError) as error:
            self._run_in_task(partial(self.repair.retry_write, partial(self._take, entries), is_damage(error)))
        if end == len(apply.entries) and len(entries[-1].data) <= YIELD_BYTES:
            return True
        self._wake_pump()
        return False

    def _try_apply(self, entries: Sequence[Entry], run: list[Sequence[Command]]) -> bool:
        """Apply ordinary entries in one batch. Return False if that would block the event loop."""
        if self.machine.engine.write_rate() != math.inf:
            return False
        application = self.machine.application(entries[0].term)
        outcomes = self.machine.try_apply_run(application, entries, run)
        if outcomes is not None:
            self._applied(application, outcomes, first=entries[0].index)
        return outcomes is not None

    async def _take(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries one at a time, waiting whenever the engine throttles writes."""
        for entry in entries:
            if entry.index <= self.machine.applied:
                continue  # the engine was replaced by one that has it
            if self.machine.pauses:
                await self.machine.wait_for_pauses()
            commands = self._proposals.commands_of(entry)
            # Pieces of bulk loads are excluded, because loads are throttled where they are sent.
            await self.machine.wait_for_engine(max(0, len(entry.data) - piece_bytes(commands)))
            if may_ingest(entry.data):
                await self.machine.link_files(entry.term, commands)
            if (split := split_in(commands)) is not None:
                await self._apply_split(entry, split)
                continue
            application = self.machine.application(entry.term)
            if entry.kind is EntryKind.CONF_CHANGE:
                self._record_due = True
                self.group.apply_members(application, entry)
            self._applied(application, await self.machine.apply_entry_in_steps(application, entry.index, commands))

    async def _apply_split(self, entry: Entry, split: Split) -> None:
        """Apply a split. The child's files are complete before the parent removes anything."""
        found = division(self.descriptor, self.group.members, split, entry.term, self.machine.state.merge_attempt)
        if found is None or self.machine.sealed:
            self._apply(entry)
            return
        since_us = self.group.now_us()
        opened = await self._with.blocking.run(lambda: fork(self.files, found, self.machine.engine))
        leads = found.leader == self._with.node and self.led_term == entry.term
        try:
            self._apply(entry, found)
        except Exception:
            if opened is not None:
                opened[0].give_back(opened[1], opened[2])
            raise
        self.machine.descriptor = found.parent
        self._record_due = True
        self._with.on_split(self, found.child, opened, since_us if leads else None)
        self.group.schedule_commit_index()
        self.group.send_commit_index()  # the child has no majority until the others have applied the split

    def _apply(self, entry: Entry, found: Division | None = None) -> None:
        application = self.machine.application(entry.term)
        if found is not None:
            application.divided, application.cleared = found.batch, found.cleared
        self._applied(application, self.machine.carry_out(application, entry.index, self._proposals.commands_of(entry)))

    def _applied(self, application: Application, outcomes: Sequence[Outcome], *, first: int = 0) -> None:
        """Handle a batch that the engine has written. If it has several entries, `first` is the index of the first."""
        self.group.reader.applied(self.machine.state, first)
        if application.cleared and application.divided is None:
            self.compactions.cleared(application.cleared)
        if application.promised < 0:  # resolved intents fill the memtable just like logged values
            self.flusher.logged(-application.promised)
        for keys in application.removed:
            self.compactions.removed(keys)
        if application.merged:
            self._record_due = True
            self._with.on_merge(self)
        self._proposals.applied(self.machine.applied, self.machine.state.term, outcomes)

    def _skip(self, entries: Sequence[Entry]) -> None:
        """Report the outcomes of entries that a repair's new engine has already applied."""
        reached = applied_of(self.machine.engine)
        self.machine.forget_engine()
        for entry in entries:
            self.machine.state = replace(reached, index=entry.index, term=entry.term)
            self.group.reader.applied(self.machine.state)
            if self._proposals.at(entry.index) is not None:
                outcomes = outcomes_of(self.machine.engine, reached, self.descriptor, entry)
                self._proposals.applied(entry.index, entry.term, outcomes)

    # ---- leading ---------------------------------------------------------------------------------

    def lease_until_us(self, now_us: int) -> int:
        """Return the monotonic time until which this leader can read without contacting its followers, or 0."""
        return self.group.lease_until_us(now_us) if self.led_term else 0

    def _role_changed(self) -> None:
        term = self.led_term
        role = self._node.raft.role.name.lower().replace("_", "-")
        _log.info("shard %d: %s in term %d, leader %s", self.id, role, self.group.term, self.group.lead or "unknown")
        if term and not (self._node.is_leader and self._node.term == term):
            self._end_serving()
        self._changed()

    def _begin_serving(self) -> None:
        """Start serving if an entry of the leader's own term, and so every earlier entry, is applied (rule R6)."""
        term = self._node.term
        if self.machine.log.term(self.machine.applied) == term:
            self.led_term = term
            self._changed()

    def _end_serving(self) -> None:
        """Stop serving as leader. Logged entries get an unknown outcome, because the next leader may commit them."""
        self.led_term = 0
        self._proposals.lose(queued=False)
        self._refuse()
        self.machine.pins.close()

    # ---- failures --------------------------------------------------------------------------------

    @property
    def damage(self) -> DamageError | None:
        """The corruption in the replica's files, if any. A corrupt replica may keep running until it is replaced."""
        if isinstance(self.failure, DamageError):
            return self.failure
        return self.machine.damage

    def _on_repaired(self) -> None:
        """Announce that a healthy engine has replaced the corrupt one, so that readers retry."""
        self.flusher.installed()
        self.eraser.forget()
        self._changed()

    @property
    def is_whole(self) -> bool:
        """Whether the replica has a healthy state that it could send to another node."""
        is_sound = self.failure is None and self.damage is None and not self.files.quarantine
        return is_sound and not self.machine.installing and self.machine.applied > 0

    def fail(self, error: Exception) -> None:
        """Stop after an error, and notify the node. The replica no longer serves, responds or sends anything."""
        if self.failure is None and isinstance(error, DatabaseError | OSError):
            try:
                self.group.resign()
            except Exception:  # noqa: BLE001 - resigning may read the log; the replica must stop even if it fails
                _log.exception("shard %d: could not transfer leadership before stopping", self.id)
        self._stop(error)
        self._wake_pump()
        self._with.on_failure(self, error)

    def _stop(self, error: Exception) -> None:
        if self.failure is not None:
            return
        self.group.stop(error)
        self.led_term = 0
        if self._defer_timer is not None:
            self._defer_timer.cancel()
        self._proposals.lose(queued=True)
        self._changed()
