"""One copy of a shard on this node: its pump, and what it does as the leader.

Beneath it are its place in the group (`member`) and what it holds (`machine`). Proposals queue up while the log's
fdatasync is under way and until the node's next turn (`turns`); then everything queued becomes one entry, one append,
one fdatasync (group commit), which the followers' run beside. Committed entries are applied in order, each as one
engine batch with the applied index in it; only then is a proposer told.

    propose -> [queue] -> entry -> log append + send -> fdatasync -> quorum -> apply -> done(outcome)

Invariants: `done` of a proposal is called exactly once, with APPLIED never before a quorum has it durable in its logs
(`stored` says only that this leader has); nothing is served before an entry of the leader's own term is applied (rule
R6). After a failed write nothing is retried: the replica stops, and what was under way has an unknown outcome, as it
has when leadership is lost.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId
from shardforge.raft.messages import Entry, EntryKind, Message
from shardforge.raft.ready import Ready
from shardforge.scheduler.waiting import finished, settle
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.application import Application
from shardforge.shard.command import (
    Collect,
    Command,
    Outcome,
    applied_of,
    decode,
    encode,
    is_split,
    may_ingest,
)
from shardforge.shard.compaction import Compactor
from shardforge.shard.descriptor import ShardDescriptor
from shardforge.shard.files import ShardFiles, fork
from shardforge.shard.flushing import Flusher
from shardforge.shard.full_disk import lacks_room, stores_values
from shardforge.shard.machine import STEP_BYTES, Opened
from shardforge.shard.member import GroupMember
from shardforge.shard.past_outcomes import outcomes_of
from shardforge.shard.proposals import Done, Proposal, Proposals, Proposed
from shardforge.shard.repair.online import Repair
from shardforge.shard.replica_context import ReplicaContext
from shardforge.shard.split import Division, division
from shardforge.shard.weights import are_ordinary, piece_bytes
from shardforge.storage.damage import DamageError
from shardforge.storage.files import NoSpaceError

_log = logging.getLogger("shardforge.shard")

DEFER_SECONDS = 0.05
"""How long background commands wait for company."""
RUN_BYTES = 32 * 1024
"""A follower applies small entries of so many bytes in all at once."""
TURN_BYTES = 4 * 1024
"""The pump yields after entries of this many bytes. They may name 250 intents, each of which is read and written."""
FOREVER_US = 1 << 62


class Replica(GroupMember):
    """One voter, or learner, of a shard's group. It works from `start` on."""

    def __init__(self, descriptor: ShardDescriptor, files: ShardFiles, context: ReplicaContext, opened: Opened) -> None:
        super().__init__(descriptor, files, context, opened)
        self.led_term = 0
        """The Raft term in which this replica serves as leader; 0 while it must not."""
        self._proposals = Proposals()
        self._defer_timer: asyncio.TimerHandle | None = None
        self._wake: asyncio.Future[None] | None = None
        self._pump: asyncio.Task[None] | None = None
        self._has_turn = self._closing = self._check_due = False
        self._end: asyncio.Task[None] | None = None
        self._flushing = Flusher(self, self._log, context, lambda: not self.alone, self._wake_pump, self.fail)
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

    def take_turn(self) -> None:
        """Make entries of what is queued, as soon as the last one is durable."""
        self._has_turn = bool(self._proposals.queued)
        self._wake_pump()

    def _wake_pump(self) -> None:
        wake = self._wake
        if wake is not None and not wake.done():
            wake.set_result(None)

    def wake(self) -> None:
        """Wake the pump, which has something to do between two entries."""
        self._wake_pump()

    def _check_engine_soon(self) -> None:
        self._check_due = True
        self._wake_pump()

    def _changed(self) -> None:
        self._with.on_change(self)

    # ---- life ------------------------------------------------------------------------------------

    def start(self, inherits_us: int | None = None) -> None:
        """Begin to work: replay, and lead at once where nobody else can.

        `inherits_us`: it leads its first term, of a shard that came out of a split committed no sooner than then.
        """
        assert self._pump is None, "two pumps would apply entries side by side"
        self._node.at(self._now_us())
        if inherits_us is not None:
            self._node.inherit(inherits_us)
            self.led_term = self.term  # what it has is all that there is (rule R6)
        elif self.alone:
            self._node.campaign()
        self._pump = asyncio.create_task(self._run(), name=f"shard-{self.id}")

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
        await finished([self._pump])
        await self.compactions.stop()
        await self._flushing.settled()
        self._stop(ConsensusError(f"shard {self.id} is closed"))
        await self._release()

    def kill(self) -> None:
        """Stop at once, as a crash would; nothing is closed. For tests and simulation."""
        self._staging.kill()
        self.repair.kill()
        for task in (self._pump, self._end):
            if task is not None:
                task.cancel()
        self._flushing.kill()
        self.compactions.kill()
        self._stop(ConsensusError(f"shard {self.id} was killed"))

    # ---- the pump --------------------------------------------------------------------------------

    async def _run(self) -> None:
        try:
            while not self._closing or self._proposals.queued:
                await self._turn()
                if self._has_turn or self._closing or self._node.has_ready() or self.repair.ready:
                    continue
                self._wake = asyncio.get_running_loop().create_future()
                await self._wake
                self._wake = None
        except Exception as error:  # noqa: BLE001 - whatever it is, the replica must not go on
            self.fail(error)

    async def _turn(self) -> None:
        """One group commit: what is queued becomes durable, then what is committed is applied."""
        if self._proposals.queued and (self._has_turn or self._closing):
            proposals, size = self._proposals.next()
            if not self.room.is_ample(self._log, size) and await self._refused_for_room(proposals, size):
                await asyncio.sleep(0)
            elif size > STEP_BYTES:
                data = encode([proposal.command for proposal in proposals])
                await asyncio.sleep(0)
                self._propose(proposals, data)
                await asyncio.sleep(0)
            elif proposals:
                self._propose(proposals, encode([proposal.command for proposal in proposals]))
        self._has_turn = self._has_turn and bool(self._proposals.queued)
        node = self._node
        while node.has_ready():
            ready = node.ready()
            if ready.messages:
                self._send(ready.messages)
            if ready.soft_state is not None:
                self._role_changed()
            append = ready.storage_append
            if append is not None:
                await self._store(ready, append)
                if node.is_leader:
                    for entry in append.entries:
                        self._proposals.stored(entry.index, node.term)
                responses = node.at(self._now_us()).stored(append)
                if responses:
                    self._send(responses)
            apply = ready.storage_apply
            if apply is not None:
                entries, start, unbroken = apply.entries, 0, 0
                while start < len(entries):
                    run = self._ordinary_entries(entries, start) if start + 1 < len(entries) else ()
                    count = len(run) or 1
                    last = entries[start + count - 1]
                    if count > 1:
                        await self._written_by(partial(self._take_run, entries[start : start + count], run))
                    else:
                        await self._written_by(partial(self._take, last))
                    start += count
                    if last.term != self.led_term and node.is_leader:
                        self._begin_serving()
                    unbroken += len(last.data)
                    if unbroken > TURN_BYTES or count > 1:
                        unbroken = 0
                        await yield_now()
                node.applied(apply)
                self._tell_soon()
        if self.repair.due:
            await self.repair.work()
        if self._check_due:
            self._check_due = False
            await self._written_by(partial(self._wait_for_engine, 0))
        self._flushing.begin_if_due()
        if not self.repair.needs_log and (cut_to := self._flushing.take_cut()):
            await self.room.found_for(lambda: self._blocking.run(lambda: self._log.truncate_prefix(cut_to)))
        if self._record_due:
            await self._written_by(lambda: self._blocking.run(self._record_members))
            self._record_due = False

    async def _refused_for_room(self, proposals: list[Proposal], size: int) -> bool:
        """Take room for the next entry, and refuse what finds none; whether anything was refused."""
        grows = any(stores_values(proposal.command) for proposal in proposals)
        refuses = await self.room.admit(self._log, size, alone=self.alone, grows=grows)
        return refuses is not None and self._proposals.refuse(refuses)

    def _propose(self, proposals: list[Proposal], data: bytes) -> None:
        """Let proposals be an entry."""
        if not self._proposals.take(proposals):
            return  # lost, meanwhile
        node = self._node.at(self._now_us())
        index = node.propose(data)
        if index:
            self._proposals.logged(index, Proposed(node.term, proposals))
            return
        # It does not lead, or hands over. Later commands may rest on these, so they are refused too.
        for proposal in (*proposals, *self._proposals.take_all()):
            proposal.done(Outcome.REFUSED)

    async def _store(self, ready: Ready, append: Message) -> None:
        """Make entries, term and vote durable. A commit index alone need not be written at all.

        Without them, what the answers rest on is durable already: this is never begun before the last one ended.
        """
        if append.snapshot is not None:
            await self.compactions.stop()
            await self._flushing.settled()
            await self.repair.give_way(partial(self._install, append.snapshot))
            self._flushing.installed()
        elif not ready.must_sync:
            return
        if ready.hard_state is not None:
            hard = ready.hard_state
            self._log.set_hard_state(hard.term, hard.vote, hard.commit)
        size = self._reader.append(append.entries)
        if size > self._log.room:  # a follower's entries; its node has to notice in time that the disk fills up
            await self.room.take(self._log, size)
        counters = self._with.counters
        counters.appends += 1
        counters.entries += len(append.entries)
        counters.bytes += size
        self._flushing.logged(size)
        began = self._clock.monotonic_ns()
        await self.room.found_for(partial(self._log.make_durable, self._blocking))
        counters.syncs += 1
        counters.sync_ns += self._clock.monotonic_ns() - began

    # ---- applying --------------------------------------------------------------------------------

    async def _written_by(self, work: Callable[[], Awaitable[None]]) -> None:
        """Do work that writes to the engine; begin it again when there is room, or with an engine that is whole."""
        damaged = full = False
        try:
            await work()
        except DamageError:
            damaged = True
        except (NoSpaceError, OSError) as error:
            full = lacks_room(error)
            if not full:
                raise
        if full:
            await self.room.found_for(partial(self.repair.resume, work))
        if damaged:
            try:
                await self.repair.renew_engine()
                await work()
                damaged = False
            except DamageError:
                damaged = True
        if damaged:  # what it reads is damaged too
            await self.repair.leap()
            await work()

    async def _take(self, entry: Entry) -> None:
        """Apply a committed entry when the engine takes it."""
        if entry.index <= self.applied:
            return  # the engine was replaced by one that has it
        if self.engine.write_rate() != math.inf:
            pieces = piece_bytes(decode(entry.data)) if entry.data and entry.kind is EntryKind.NORMAL else 0
            await self._wait_for_engine(max(0, len(entry.data) - pieces))  # a load is slowed down where it is sent
        if may_ingest(entry.data):
            await self._link_files(entry.term, decode(entry.data))
        if is_split(entry.data):
            await self._divide(entry)
        else:
            await self._apply_in_steps(entry)

    def _ordinary_entries(self, entries: Sequence[Entry], start: int) -> list[Sequence[Command]]:
        """The commands of the entries from `start` on, as far as these are small, ordinary, and another node's."""
        run: list[Sequence[Command]] = []
        if self.engine.has_large_values:  # a Resolve may take long to read its intent
            return run
        size = 0
        for place in range(start, len(entries)):
            entry = entries[place]
            size += len(entry.data)
            if size > RUN_BYTES or not entry.data or entry.kind is not EntryKind.NORMAL:
                break
            if self._proposals.at(entry.index) is not None:
                break
            commands = decode(entry.data)
            if not are_ordinary(commands):
                break
            run.append(commands)
            if self.is_awaited(entry.index, entry.index):
                break
        return run

    async def _take_run(self, entries: Sequence[Entry], run: Sequence[Sequence[Command]]) -> None:
        """Apply such entries when the engine takes them."""
        if self.engine.write_rate() != math.inf:
            await self._wait_for_engine(sum([len(entry.data) for entry in entries]))
        first, last = entries[0].index, entries[-1].index
        # Meanwhile the engine may have been replaced by one that has some of them, or somebody may have asked for one.
        if first != self.applied + 1 or self.is_awaited(first, last - 1):
            for entry in entries:
                await self._take(entry)
            return
        self._applied(self._carry_out_run(entries, run), (), None, first=first)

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
        application, commands, proposed = self._begun(entry)
        if found is not None:
            application.divided, application.cleared = found.batch, found.cleared
        outcomes = self._carry_out(application, entry.index, commands)
        self._applied(application, outcomes, proposed, divided=found is not None)

    async def _apply_in_steps(self, entry: Entry) -> None:
        application, commands, proposed = self._begun(entry)
        outcomes = await self._carry_out_in_steps(application, entry.index, commands)
        self._applied(application, outcomes, proposed)

    def _begun(self, entry: Entry) -> tuple[Application, Sequence[Command], Proposed | None]:
        """The entry's `Application`, its commands, and what was proposed here at its place."""
        index, term, data = entry.index, entry.term, entry.data
        proposed = self._proposals.at(index)
        application = self._application(term)
        commands: Sequence[Command] = ()
        if proposed is not None and proposed.term == term:
            commands = [proposal.command for proposal in proposed.proposals]
        elif entry.kind is EntryKind.CONF_CHANGE:
            self._apply_members(application, entry)
        elif data:
            commands = decode(data)
        return application, commands, proposed

    def _applied(
        self,
        application: Application,
        outcomes: Sequence[Outcome],
        proposed: Proposed | None,
        *,
        divided: bool = False,
        first: int = 0,
    ) -> None:
        """`first`: the index of the first entry, where several were applied together."""
        self._reader.applied(self.state, first)
        if application.cleared and not divided:
            self.compactions.want(application.cleared)  # a shard that is small by now is to be known as small
        if application.promised < 0:  # resolved intents fill the memtable as logged values do
            self._flushing.logged(-application.promised)
        for keys in application.removed:
            self.compactions.removed(keys)
        if application.merged:
            self._record_due = True
            self._with.on_merge(self)
        if proposed is not None and self._proposals.applied(self.applied):
            ours = proposed.term == self.state.term
            for position, proposal in enumerate(proposed.proposals):
                # Another term's entry took the index: ours is absent, and will stay so.
                proposal.done(outcomes[position] if ours else Outcome.REFUSED)

    def skip(self, entries: Sequence[Entry]) -> None:
        """The engine is another one, which has these entries: tell their proposers what became of them."""
        reached = applied_of(self.engine)
        self.cache.clear()
        self.gaps.clear()
        self._read_horizons()
        for entry in entries:
            proposed = self._proposals.at(entry.index)
            self.state = replace(reached, index=entry.index, term=entry.term)
            self._reader.applied(self.state)
            if proposed is not None and self._proposals.applied(entry.index):
                outcomes = outcomes_of(self.engine, reached, self.descriptor, entry)
                for proposal, outcome in zip(proposed.proposals, outcomes, strict=False):
                    proposal.done(outcome if proposed.term == entry.term else Outcome.REFUSED)

    # ---- leading ---------------------------------------------------------------------------------

    def lease_until_us(self, now_us: int) -> int:
        """The end of this leader's lease, by the monotonic clock, during which it reads alone; 0 without one."""
        if not self.led_term:
            return 0
        if self.alone:
            return FOREVER_US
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
            self.resign()
        self._stop(error)
        self._with.on_failure(self, error)

    def resign(self) -> None:
        """Let the voter with most of the log lead, if this one does."""
        followers = self.followers()
        voters = [node for node in self.members.voters if node != self._with.node]
        if self.is_leader and voters:
            self._node.at(self._now_us()).transfer_leader(max(voters, key=lambda node: followers.get(NodeId(node), 0)))
            self._send_now()

    def _stop(self, error: Exception) -> None:
        if self.failure is not None:
            return
        self.failure = error
        self.led_term = 0
        if self._defer_timer is not None:
            self._defer_timer.cancel()
        self._tell_no_more()
        self._proposals.lose(queued=True)
        self._changed()
