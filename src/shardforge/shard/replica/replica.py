"""One copy of a shard on this node: its pump, and what it does as the leader.

Beneath it are its place in the group (`member`) and what it holds (`machine`). Proposals queue up while the log's
fdatasync is under way and until the node's next turn (`turns`); then everything queued becomes one entry, one append,
one fdatasync (group commit), which the followers' run beside. Committed entries are applied in order, each as one
engine batch with the applied index in it; only then is a proposer told.

    propose -> [queue] -> entry -> log append + send -> fdatasync -> quorum -> apply -> done(outcome)

The pump takes the steps of an ordinary entry in the node's passes (`passes`). A step that waits for a thread, for room
or for a repair gets a task, and the pump stands still until that has ended.

Invariants: `done` of a proposal is called exactly once, with APPLIED never before a quorum has it durable in its logs
(`stored` says only that this leader has); nothing is served before an entry of the leader's own term is applied (rule
R6). After a failed write nothing is retried: the replica stops, and what was under way has an unknown outcome, as it
has when leadership is lost.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.raft.messages import Entry, EntryKind, Message, Snapshot
from shardforge.raft.ready import Ready
from shardforge.scheduler.waiting import settle
from shardforge.shard.disk.files import ShardFiles, fork
from shardforge.shard.disk.full_disk import is_damage, stores_values
from shardforge.shard.disk.split import Division, division
from shardforge.shard.replica.compaction import Compactor
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.flushing import Flusher
from shardforge.shard.replica.log_writer import LogWriter
from shardforge.shard.replica.machine import STEP_BYTES, Opened
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.replica.proposals import Done, Proposal, Proposals, Proposed
from shardforge.shard.replica.repair import Repair
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Collect, Command, Outcome, applied_of, encode, is_split, may_ingest
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.past_outcomes import outcomes_of
from shardforge.shard.state.weights import are_ordinary, piece_bytes
from shardforge.storage.damage import DamageError
from shardforge.storage.files import NoSpaceError

_log = logging.getLogger("shardforge.shard")

DEFER_SECONDS = 0.05
"""How long background commands wait for company."""
RUN_BYTES = 32 * 1024
"""A follower applies small entries of so many bytes in all at once."""
TURN_BYTES = 4 * 1024
"""The pump yields after an entry of this many bytes. It may name 250 intents, each of which is read and written."""
FOREVER_US = 1 << 62


class _Pump(enum.Enum):
    OFF = "it has not started, or has halted for good"
    FREE = "it takes its next step in the next pass"
    WAITING = "a sync or a task is under way"


class Replica(GroupMember):
    """One voter, or learner, of a shard's group. It works from `start` on."""

    def __init__(self, descriptor: ShardDescriptor, files: ShardFiles, context: ReplicaContext, opened: Opened) -> None:
        super().__init__(descriptor, files, context, opened)
        self.led_term = 0
        """The Raft term in which this replica serves as leader; 0 while it must not."""
        self._proposals = Proposals()
        self._defer_timer: asyncio.TimerHandle | None = None
        self._pump = _Pump.OFF
        self._halted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._storing: Message | None = None
        self._applying: Message | None = None
        """The two halves of Raft's last ready, until each is reported as done."""
        self._writer = LogWriter(self._log, self._reader, self.room, context)
        self._has_turn = self._closing = self._check_due = self._chores_due = False
        self._end: asyncio.Task[None] | None = None
        self._flushing = Flusher(self, self._log, context, lambda: not self.alone, self.wake, self.fail)
        self.compactions = Compactor(self, context, self._flushing.failed, self._check_engine_soon)
        self.repair = Repair(self, self._log, self._reader, context, self._repaired)

    # ---- proposing -------------------------------------------------------------------------------

    def propose(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        """Order `command` in the log; `done` is called when it is applied, refused or lost; see `Proposal`."""
        if self.failure is not None:
            done(Outcome.UNKNOWN)
            return
        self._proposals.add(Proposal(command, done, stored))
        if not self._has_turn:
            self._with.turns.join(self)

    def ordered(self, command: Command) -> asyncio.Future[Outcome]:
        """Propose a command, for somebody who awaits its outcome."""
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.propose(command, partial(settle, outcome))
        return outcome

    def defer(self, command: Command, done: Done) -> None:
        """Propose before whatever is proposed next, or in a moment: work that nobody waits for."""
        if self.failure is not None:
            done(Outcome.UNKNOWN)
            return
        self._proposals.defer(Proposal(command, done))
        if self._defer_timer is None:
            loop = asyncio.get_running_loop()
            self._defer_timer = loop.call_later(DEFER_SECONDS, self._defer_is_over)

    def _defer_is_over(self) -> None:
        self._defer_timer = None
        self.hurry()

    def hurry(self) -> None:
        """Propose what is deferred, without waiting for company any longer."""
        if self._proposals.undefer():
            self._with.turns.join(self)

    def queued_bytes(self) -> int:
        """The size of its next entry."""
        return self._proposals.next()[1]

    def take_turn(self) -> None:
        """Make entries of what is queued, as soon as the last one is durable."""
        self._has_turn = bool(self._proposals.queued)
        self._wake_pump()

    def _wake_pump(self) -> None:
        if self._pump is _Pump.FREE:
            self._with.passes.wake(self)

    def _follow_core(self) -> None:
        # The pump may wait for a disk that hangs, and the clients of a former leader must not wait with it.
        if self.led_term and not (self._node.is_leader and self._node.term == self.led_term):
            self._end_serving()
            self._changed()
        self._wake_pump()

    def wake(self) -> None:
        """Wake the pump, which has something to do between two entries."""
        self._chores_due = True
        self._wake_pump()

    def _check_engine_soon(self) -> None:
        self._check_due = True
        self.wake()

    def _changed(self) -> None:
        self._with.on_change(self)

    # ---- life ------------------------------------------------------------------------------------

    def start(self, inherits_us: int | None = None) -> None:
        """Begin to work: replay, and lead at once where nobody else can.

        `inherits_us`: it leads its first term, of a shard that came out of a split committed no sooner than then.
        """
        assert self._pump is _Pump.OFF, "two pumps would apply entries side by side"
        self._node.at(self._now_us())
        if inherits_us is not None:
            self._node.inherit(inherits_us)
            self.led_term = self.term  # what it has is all that there is (rule R6)
        elif self.alone:
            self._node.campaign()
        self._pump = _Pump.FREE
        self._wake_pump()

    async def drain(self) -> None:
        """Return when everything proposed so far, deferred commands included, is applied, refused or lost."""
        await self.ordered(Collect(()))

    async def close(self) -> None:
        """Finish what is under way here, and release log and engine: once, whoever asks and whoever is cancelled."""
        if self._end is None:
            self._end = asyncio.create_task(self._close(), name=f"end of shard-{self.id}")
        await asyncio.shield(self._end)

    async def _close(self) -> None:
        self._closing = True
        self.room.close()
        self._wake_pump()
        await self._staging.close()
        await self.repair.close()
        if self._pump is not _Pump.OFF:
            await self._halted.wait()
        await self.compactions.stop()
        await self._flushing.settled()
        self._stop(ConsensusError(f"shard {self.id} is closed"))
        await self._release()

    def kill(self) -> None:
        """Stop at once, as a crash would; nothing is closed. For tests and simulation."""
        self._staging.kill()
        self.repair.kill()
        self._halt()
        for task in (self._task, self._end):
            if task is not None:
                task.cancel()
        self._flushing.kill()
        self.compactions.kill()
        self._stop(ConsensusError(f"shard {self.id} was killed"))

    # ---- the pump --------------------------------------------------------------------------------

    def pump(self) -> None:
        """Take steps until one has to wait, or none is left. Only a pass calls this."""
        try:
            while self._pump is _Pump.FREE and self._step():
                pass
        except Exception as error:  # noqa: BLE001 - whatever it is, the replica must not go on
            self.fail(error)

    def _step(self) -> bool:
        """Take the most urgent step; whether another may follow in this pass."""
        if self.failure is not None:
            self._halt()
        elif self._storing is not None:
            self._stored(self._storing)
        elif self._applying is not None:
            return self._apply_next(self._applying)
        elif self._node.has_ready():
            self._take_ready()
        elif self._chores_due or self._record_due:
            self._wait_for(self._do_chores)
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

    def _wait_for(self, step: Callable[[], Awaitable[None]]) -> None:
        self._pump = _Pump.WAITING
        self._task = asyncio.create_task(self._run(step), name=f"shard-{self.id}")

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

    async def _do_chores(self) -> None:
        self._chores_due = False
        if self.repair.due:
            await self.repair.work()
        if self._check_due:
            self._check_due = False
            await self.repair.write(partial(self._wait_for_engine, 0))
        if not self.repair.needs_log and (cut_to := self._flushing.take_cut()):
            await self._writer.cut(cut_to)
        if self._record_due:
            await self.repair.write(lambda: self._blocking.run(self._record_members))
            self._record_due = False

    # ---- making entries durable ------------------------------------------------------------------

    def _make_entry(self) -> None:
        """The turn lasts until nothing is queued, so what does not fit into this entry follows it at once."""
        proposals, size = self._proposals.next()
        if size > STEP_BYTES or not self.room.is_ample(self._log, size):
            self._wait_for(partial(self._make_entry_in_steps, proposals, size))
        else:
            self._propose(proposals, encode([proposal.command for proposal in proposals]))

    async def _make_entry_in_steps(self, proposals: list[Proposal], size: int) -> None:
        """Take room for the entry, and refuse what finds none."""
        grows = any(stores_values(proposal.command) for proposal in proposals)
        refuses = await self.room.admit(self._log, size, alone=self.alone, grows=grows)
        if refuses is None or not self._proposals.refuse(refuses):
            data = encode([proposal.command for proposal in proposals])
            await asyncio.sleep(0)
            self._propose(proposals, data)

    def _propose(self, proposals: list[Proposal], data: bytes) -> None:
        """Let proposals be an entry."""
        if not self._proposals.take(proposals):
            return  # lost, meanwhile
        self._has_turn = bool(self._proposals.queued)
        self.rouse()
        node = self._node.at(self._now_us())
        index = node.propose(data)
        if index:
            self._proposals.logged(index, Proposed(node.term, proposals))
            return
        # It does not lead, or hands over. Later commands may rest on these, so they are refused too.
        self._refuse(proposals)

    def _refuse(self, proposals: Sequence[Proposal] = ()) -> None:
        """Refuse some proposals, and all that are queued."""
        for proposal in (*proposals, *self._proposals.take_all()):
            proposal.done(Outcome.REFUSED)

    def _take_ready(self) -> None:
        """Send, and begin to store. A commit index alone need not be written at all.

        Where nothing is written, what the answers rest on is durable already: the last ready is done.
        """
        ready = self._node.ready()
        self._storing, self._applying = ready.storage_append, ready.storage_apply
        if ready.messages:
            self._send(ready.messages)
        if ready.soft_state is not None:
            self._role_changed()
        if self._log.damage is not None:
            self._chores_due = True  # its repair waits until entries are applied and acknowledged
        if ready.snapshot is not None:
            self._wait_for(partial(self._store_snapshot, ready, ready.snapshot))
        elif ready.must_sync:
            self._flushing.logged(self._writer.append(ready))
            descriptor = self._writer.try_write()
            if descriptor is None:
                self._wait_for(self._writer.sync)
            else:
                self._pump = _Pump.WAITING
                self._with.passes.sync(self, descriptor)

    async def _store_snapshot(self, ready: Ready, snapshot: Snapshot) -> None:
        await self.compactions.stop()
        await self._flushing.settled()
        await self.repair.give_way(partial(self._install, snapshot))
        self._flushing.installed()
        self._flushing.logged(self._writer.append(ready))
        await self._writer.sync()

    def synced(self, error: OSError | None) -> None:
        """The sync that a pass has handed over has ended."""
        if self._pump is _Pump.WAITING:  # else it was killed, and its files may be another's
            self._pump, self._writer.error = _Pump.FREE, error

    def sync_overdue_ns(self, now_ns: int) -> int:
        """For how long the sync of its log has been overdue."""
        return self._writer.overdue_ns(now_ns) if self.failure is None else 0

    def _stored(self, append: Message) -> None:
        self._writer.finish()
        node, self._storing = self._node, None
        if node.is_leader:
            for entry in append.entries:
                self._proposals.stored(entry.index, node.term)
        responses = node.at(self._now_us()).stored(append)
        if responses:
            self._send(responses)

    # ---- applying --------------------------------------------------------------------------------

    def _apply_next(self, apply: Message) -> bool:
        """Apply the next committed entries, or report that all are applied; whether the pass may go on."""
        if self.state.term != self.led_term and self._node.is_leader:
            self._begin_serving()
        start = self.applied + 1 - apply.entries[0].index
        if start >= len(apply.entries):
            self._applying = None
            self._node.applied(apply)
            self._tell_soon()
            self._flushing.begin_if_due()
            return True
        run = self._ordinary_entries(apply.entries, start)
        end = start + (len(run) or 1)
        entries = apply.entries[start:end]
        try:
            if not run or not self._try_apply(entries, run):
                self._wait_for(partial(self.repair.write, partial(self._take, entries)))
        except (DamageError, NoSpaceError, OSError) as error:
            self._wait_for(partial(self.repair.write_again, partial(self._take, entries), is_damage(error)))
        if end == len(apply.entries) and len(entries[-1].data) <= TURN_BYTES:
            return True
        self._wake_pump()
        return False

    def _ordinary_entries(self, entries: Sequence[Entry], start: int) -> list[Sequence[Command]]:
        """The commands of the small, ordinary entries from `start` on. An entry that was proposed here stands alone."""
        run: list[Sequence[Command]] = []
        if self.engine.has_large_values:  # a Resolve may take long to read its intent
            return run
        size = 0
        for place in range(start, len(entries)):
            entry = entries[place]
            size += len(entry.data)
            own = self._proposals.at(entry.index) is not None
            if size > RUN_BYTES or entry.kind is not EntryKind.NORMAL or (own and run):
                break
            commands = self._proposals.commands_of(entry)
            if not are_ordinary(commands):
                break
            run.append(commands)
            if own or self.is_awaited(entry.index):
                break
        return run

    def _try_apply(self, entries: Sequence[Entry], run: list[Sequence[Command]]) -> bool:
        """Apply such entries in one batch, unless that would keep the event loop."""
        if self.engine.write_rate() != math.inf:
            return False
        application = self._application(entries[0].term)
        outcomes = self._try_carry_out(application, entries, run)
        if outcomes is not None:
            self._applied(application, outcomes, first=entries[0].index)
        return outcomes is not None

    async def _take(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries one by one, when the engine takes them."""
        for entry in entries:
            if entry.index <= self.applied:
                continue  # the engine was replaced by one that has it
            commands = self._proposals.commands_of(entry)
            # A load is slowed down where it is sent.
            await self._wait_for_engine(max(0, len(entry.data) - piece_bytes(commands)))
            if may_ingest(entry.data):
                await self._link_files(entry.term, commands)
            if is_split(entry.data):
                await self._divide(entry)
                continue
            application = self._application(entry.term)
            if entry.kind is EntryKind.CONF_CHANGE:
                self._apply_members(application, entry)
            self._applied(application, await self._carry_out_in_steps(application, entry.index, commands))

    async def _divide(self, entry: Entry) -> None:
        """Apply a Split: the child's files are whole before the parent lets go of anything."""
        found = division(self.descriptor, self.members, entry.data, entry.term, self.state.merge_attempt)
        if found is None or self.sealed:
            self._apply(entry)
            return
        since_us = self._now_us()
        opened = await self._blocking.run(lambda: fork(self.files, found, self.engine))
        leads = found.leader == self._with.node and self.led_term == entry.term
        self._apply(entry, found)
        self.descriptor = found.parent
        self._record_due = True
        self._with.on_split(self, found.child, opened, since_us if leads else None)
        self._tell_soon()
        self.tell_commits()  # the child has no majority before others have it

    def _apply(self, entry: Entry, found: Division | None = None) -> None:
        application = self._application(entry.term)
        if found is not None:
            application.divided, application.cleared = found.batch, found.cleared
        self._applied(application, self._carry_out(application, entry.index, self._proposals.commands_of(entry)))

    def _applied(self, application: Application, outcomes: Sequence[Outcome], *, first: int = 0) -> None:
        """`first`: the index of the first entry, where several were applied together."""
        self._reader.applied(self.state, first)
        if application.cleared and application.divided is None:
            self.compactions.want(application.cleared)  # a shard that is small by now is to be known as small
        if application.promised < 0:  # resolved intents fill the memtable as logged values do
            self._flushing.logged(-application.promised)
        for keys in application.removed:
            self.compactions.removed(keys)
        if application.merged:
            self._record_due = True
            self._with.on_merge(self)
        self._proposals.applied(self.applied, self.state.term, outcomes)

    def skip(self, entries: Sequence[Entry]) -> None:
        """The engine is another one, which has these entries: tell their proposers what became of them."""
        reached = applied_of(self.engine)
        self.cache.clear()
        self.gaps.clear()
        self._read_horizons()
        for entry in entries:
            self.state = replace(reached, index=entry.index, term=entry.term)
            self._reader.applied(self.state)
            if self._proposals.at(entry.index) is not None:
                outcomes = outcomes_of(self.engine, reached, self.descriptor, entry)
                self._proposals.applied(entry.index, entry.term, outcomes)

    # ---- leading ---------------------------------------------------------------------------------

    def lease_until_us(self, now_us: int) -> int:
        """The end of this leader's lease, by the monotonic clock, during which it reads alone; 0 without one."""
        if not self.led_term:
            return 0
        if self.alone:
            return FOREVER_US
        if self.asleep and self._node.is_leader:
            self._with.sleep.extend_lease(self)
        return self._node.at(now_us).lease_until_us

    def _role_changed(self) -> None:
        term = self.led_term
        role = self._node.raft.role.name.lower().replace("_", "-")
        _log.info("shard %d: %s in term %d, leader %s", self.id, role, self.term, self.lead or "unknown")
        if term and not (self._node.is_leader and self._node.term == term):
            self._end_serving()
        self._changed()

    def _begin_serving(self) -> None:
        """Begin to serve if an entry of the leader's own term is applied, and so everything before it (rule R6)."""
        term = self._node.term
        if self._log.term(self.applied) != term:
            return
        self.led_term = term
        self._changed()

    def _end_serving(self) -> None:
        """Leadership is lost: what is in the log may or may not be committed by the next leader."""
        self.led_term = 0
        self._proposals.lose(queued=False)
        self._refuse()
        self._pins.close()

    # ---- the end of its service ------------------------------------------------------------------

    async def flush(self, *, shrink: bool = False) -> None:
        """Make the engine durable up to what is applied now, and cut the log behind that if it is long or to shrink."""
        await self._flushing.flush(shrink=shrink)

    @property
    def damage(self) -> DamageError | None:
        """The damage in the replica's files. It may go on all the same, until another replica takes its place."""
        if isinstance(self.failure, DamageError):
            return self.failure
        return self.engine.damage or self._log.damage or self.files.damage

    def _repaired(self) -> None:
        """The engine is another one, and whole: whoever could not read the last one may try again."""
        self._flushing.installed()
        self._changed()

    @property
    def is_whole(self) -> bool:
        """Whether its state can be had by other nodes."""
        return self.failure is None and self.damage is None and not self.installing and self.applied > 0

    def fail(self, error: Exception) -> None:
        """Stop after an error: nothing is served, answered or sent any more; the node is told."""
        if self.failure is None and isinstance(error, DatabaseError | OSError):
            try:
                self.resign()
            except Exception:  # noqa: BLE001 - it may read the log, and the failed step must not count as done
                _log.exception("shard %d: it could not hand over before it stopped", self.id)
        self._stop(error)
        self._wake_pump()
        self._with.on_failure(self, error)

    def _stop(self, error: Exception) -> None:
        if self.failure is not None:
            return
        self.rouse()
        self.failure = error
        self.led_term = 0
        if self._defer_timer is not None:
            self._defer_timer.cancel()
        self._tell_no_more()
        self._proposals.lose(queued=True)
        self._changed()
