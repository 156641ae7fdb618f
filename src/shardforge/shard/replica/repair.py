"""Rebuilds the corrupt files of a running replica. Its Raft group is unaffected, and its clients wait briefly.

    corrupt data   fetch another member's current state, replay the local log on top of it, and swap it in as the engine
    corrupt log    start a new segment, and remove the older ones once the engine has flushed their entries

Neither repair loses the replica's vote or the entries that it has acknowledged, since those are in its log and in
memory. So the replica can stay a member of its group. If the repair fails or takes too long, the replica is replaced by
a new one (`node.controller.replacement`). Steps that must run between two entries are run by the replica's main loop,
the *pump*.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.raft.messages import Entry, EntryKind
from shardforge.scheduler.waiting import finished, settle, spawn
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.disk.full_disk import is_damage
from shardforge.shard.log.consensus import encode_membership, found
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.machine import StateMachine
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.state.command import Applied, Command, applied_of, decode, may_ingest, split_in
from shardforge.shard.state.past_outcomes import changes_rows_only
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, EngineError
from shardforge.storage.files import NoSpaceError

SECONDS_MAX: Final = 5.0
"""If a repair takes longer, the replica is replaced. Readers of corrupt data wait up to twice this long."""
FETCH_SECONDS_MAX: Final = 4 * SECONDS_MAX
"""The timeout for one attempt. If the node was partitioned, an attempt may wait for an entry that never arrives."""
LAG_SECONDS_MAX: Final = SECONDS_MAX / 2
"""How long a corrupt log is kept for members that still need its entries. After that, they get a snapshot."""
AGAIN_SECONDS: Final = 0.2
REPLAYED_BYTES: Final = limits.declare(__name__, "REPLAYED_BYTES", 1 << 20, small=500)
"""The number of bytes that are replayed between yields."""

_log = logging.getLogger("shardforge.shard")


class Repair:
    """Repairs one replica's files."""

    def __init__(
        self,
        machine: StateMachine,
        group: GroupMember,
        context: ReplicaContext,
        wake: Callable[[], None],
        skip: Callable[[Sequence[Entry]], None],
        replaced: Callable[[], None],
    ) -> None:
        """The callbacks belong to the replica.

        `wake` makes the pump call `work`. `skip` receives the entries that a new engine has applied and the old one had
        not. `replaced` is called when a fully flushed engine has replaced the corrupt one.
        """
        self._machine = machine
        self._group = group
        self._log = machine.log
        self._wake = wake
        self._skip = skip
        self._with = context
        self._replaced = replaced
        self._since: float | None = None
        """When the corruption that is being repaired was detected."""
        self._task: asyncio.Task[None] | None = None
        self._pump_is_installing = False
        """Whether the pump is itself installing a state (`leap` or `give_way`), in which case no fetch may start."""
        self._staged: Engine | None = None
        """Another member's state, waiting for the pump to install it."""
        self._old_engine: asyncio.Future[Engine] | None = None
        """Receives the corrupt engine once the pump has replaced it."""
        self._failures = 0
        """The number of failed fetches since the repair started."""
        self._old_segments_end = 0
        """The last entry in the log segments that are to be removed."""

    # ---- scheduling ------------------------------------------------------------------------------

    def begin(self) -> bool:
        """Start or continue the repair. Return whether it may still succeed before readers time out."""
        machine = self._machine
        if self._group.failure is not None or machine.files.damage is not None or not self._may_fetch():
            return False
        now = self._with.clock.monotonic_ns() / 1e9
        if self._since is None:
            self._since = now
        if self._task is None and not self._pump_is_installing and machine.engine.damage is not None:
            self._task = spawn(self._fetch(), name=f"repair-{machine.id}")
        self._wake()
        return now - self._since < SECONDS_MAX

    def _may_fetch(self) -> bool:
        """Whether the shard has another replica, and is small enough to be copied in time."""
        size_max = self._with.options.snapshot_rate * SECONDS_MAX / 2
        return not self._group.only_copy and self._machine.size_bytes <= size_max

    @property
    def due(self) -> bool:
        """Whether `work` may have something to do between two entries."""
        return self._staged is not None or (self._since is not None and self._log.damage is not None)

    @property
    def needs_log(self) -> bool:
        """Whether the log must not be truncated, because it will be replayed on a state that is being fetched."""
        return self._task is not None

    async def work(self) -> None:
        """Perform the repair steps that must run between two entries. The pump calls this."""
        if self._staged is not None:
            await self._swap_engine(self._staged)
        if self._log.damage is not None:
            await self._renew_log(self._log.damage)
        if self._machine.damage is None:
            self._since = None

    # ---- data ------------------------------------------------------------------------------------

    async def write(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a pump step that writes to the engine. On corruption or a full disk, recover and retry it."""
        try:
            await work()
        except (DamageError, NoSpaceError, OSError) as error:
            damaged = is_damage(error)
        else:
            return
        await self.retry_write(work, damaged)

    async def retry_write(self, work: Callable[[], Awaitable[None]], damaged: bool) -> None:
        """Retry a failed step: on a healthy engine if it hit corruption, otherwise once the disk has space."""
        if not damaged:
            await self._machine.room.found_for(partial(self.resume, work))
            return
        with suppress(DamageError):
            await self.renew_engine()
            await work()
            return
        await self.leap()  # the data that the step reads is corrupt too
        await work()

    async def _fetch(self) -> None:
        """Fetch another member's state, retrying until one has replaced the corrupt engine."""
        machine, blocking = self._machine, self._with.blocking
        while machine.engine.damage is not None:
            try:
                async with asyncio.timeout(FETCH_SECONDS_MAX):
                    staged = await self._fetched()
                self._old_engine = asyncio.get_running_loop().create_future()
                self._staged = staged
                self._wake()
                damaged = await self._old_engine
            except (DatabaseError, OSError) as error:  # includes TimeoutError
                _log.info("shard %d: its data is still damaged: %s", machine.id, error)
                self._failures += 1
                await self._with.clock.sleep(AGAIN_SECONDS)
            else:
                await blocking.run(damaged.close)  # readers continue with their open files, or retry
        self._task, self._failures = None, 0
        self._wake()  # the log can be truncated again

    async def _fetched(self) -> Engine:
        """Rebuild this replica's engine from another member's state. Raises DatabaseError."""
        machine, files, blocking = self._machine, self._machine.files, self._with.blocking
        staged = await self._with.fetch.present(self._others(), machine.id, files)
        try:
            state = applied_of(staged)
            await self._wait_applied(state.index)
            if self._log.term(state.index) != state.term:
                raise DamageError("the local log does not match the state fetched from another node")
            await self._replay(staged)
        except BaseException:
            await blocking.run(partial(files.drop, staged))
            raise
        return staged

    def _others(self) -> Sequence[NodeId]:
        """Return the nodes to fetch from, with the leader last because it is the busiest.

        Each retry starts with a different node, because a lagging node also responds, with a state that is too old for
        the local log.
        """
        group = self._group
        members = {NodeId(node) for node in (*group.members.voters, *group.members.learners)}
        others = sorted(members - {self._with.node}, key=lambda node: (node == group.lead, node))
        first = self._failures % max(len(others), 1)
        return others[first:] + others[:first]

    async def _wait_applied(self, index: int) -> None:
        """Wait until the entry at `index` is applied locally."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if self._machine.when_applied(index, partial(settle, waiter, None)):
            await waiter

    async def _swap_engine(self, staged: Engine) -> None:
        """Replace the corrupt engine with a fetched one. The pump calls this, so no entry is applied concurrently."""
        machine, taken = self._machine, self._old_engine
        assert taken is not None, "somebody has fetched it"
        self._staged = None
        damage = machine.engine.damage or DamageError("data are damaged")
        try:
            await self._replay(staged)
            await machine.room.found_for(
                lambda: self._with.blocking.run(partial(machine.files.replace, staged, machine.engine))
            )
        except DamageError as error:
            await self._with.blocking.run(partial(machine.files.drop, staged))
            if not taken.done():
                taken.set_exception(error)
            return
        machine.exchange(staged)
        self._finish(damage)
        settle(taken, staged)

    def _finish(self, damage: DamageError) -> None:
        self._since = None
        self._replaced()
        self._machine.files.tell(f"{damage.message}. All data of the shard was copied from another node")

    async def leap(self) -> None:
        """Replace the engine with another member's state, even if that is ahead, and skip the entries in between.

        The pump calls this when the next entry needs corrupt data, because `_fetch` would wait for that same entry.
        Raises DamageError if no member has a state, or if the outcomes of the skipped entries cannot be derived from
        it.
        """
        machine, blocking, damage = self._machine, self._with.blocking, self._machine.engine.damage
        await self.close()
        if damage is None or not self._may_fetch():
            raise damage or DamageError("data is damaged")
        self._pump_is_installing = True
        staged: Engine | None = None
        try:
            async with asyncio.timeout(SECONDS_MAX):
                staged = await self._with.fetch.present(self._others(), machine.id, machine.files)
            reached = applied_of(staged)
            if reached.index <= machine.applied:
                await self._replay(staged)
            entries = self._skipped_entries(reached)
            await blocking.run(partial(machine.files.replace, staged, machine.engine))
        except (DatabaseError, OSError) as error:
            if staged is not None:
                await blocking.run(partial(machine.files.drop, staged))
            _log.info("shard %d: no other node has its data: %s", machine.id, error)
            raise damage from None
        finally:
            self._pump_is_installing = False
        machine.exchange(staged)
        self._skip(entries)
        self._finish(damage)
        await blocking.run(staged.close)

    async def give_way(self, install: Callable[[], Awaitable[None]]) -> None:
        """Stop the repair and install a Raft snapshot instead.

        The snapshot also replaces the corrupt data, and it skips the entry that `_fetch` may be waiting for.
        """
        damage, self._pump_is_installing = self._machine.engine.damage, True
        try:
            await self.close()
            await install()
        finally:
            self._pump_is_installing = False
        if damage is not None:
            self._finish(damage)

    def _skipped_entries(self, reached: Applied) -> Sequence[Entry]:
        """Return the entries that a fetched state has applied and this replica has not. Raises DamageError."""
        machine = self._machine
        if reached.index <= machine.applied:
            return ()
        if self._log.term(reached.index) != reached.term:
            raise DamageError("the local log does not match the state fetched from another node")
        entries = self._group.reader.entries(machine.applied + 1, reached.index + 1, 1 << 62)
        if machine.sealed or not changes_rows_only(entries):
            raise DamageError("the state fetched from another node includes changes other than row writes")
        return entries

    async def resume(self, work: Callable[[], Awaitable[None]]) -> None:
        """Retry work that hit a full disk, first reopening the engine if a failed flush has stopped it."""
        try:
            self._machine.engine.write_rate()
        except NoSpaceError:
            await self._renew_after_full_disk()
        await work()

    async def _renew_after_full_disk(self) -> None:
        try:
            await self.renew_engine()
        # The entries to replay include a split. The replica stops, and replays the split when it is reopened.
        except DamageError as error:
            raise EngineError(f"could not write data: the disk was full ({error.message})", "53100") from error

    async def renew_engine(self) -> None:
        """Reopen the engine, because RocksDB rejects all writes after it encounters corruption or a full disk.

        The old engine's unflushed writes are replayed from the log, transparently to readers. After corruption, the new
        engine rewrites no files. Raises DamageError if the log is corrupt too, or if the missing entries include a
        split.
        """
        machine, blocking = self._machine, self._with.blocking
        fresh = await blocking.run(partial(machine.files.renew, machine.engine))
        try:
            found(fresh, self._log, machine.descriptor.voters)  # the engine is empty if it was never flushed
            await self._replay(fresh)
        except BaseException:
            await blocking.run(fresh.close)
            raise
        machine.exchange(fresh)
        await blocking.run(fresh.close)
        why = "a flush ran out of disk space" if machine.engine.damage is None else "a compaction found corruption"
        _log.info("shard %d: %s; its engine was reopened", machine.id, why)

    async def _replay(self, engine: Engine) -> None:
        """Bring an older state of this replica up to date by replaying the entries applied since."""
        machine = self._machine
        replay = StateMachine(machine.descriptor, machine.files, self._with, (engine, self._log))
        replay.state = applied_of(engine)
        try:
            if replay.applied < self._log.base_index:
                raise DamageError("the state fetched from another node is older than the local log")
            if machine.descriptor.absorbed and mvcc.description(engine) is None:
                raise DamageError(
                    "the state is from before a merge of the shard"
                )  # The older state does not record its span.
            while replay.applied < machine.applied:
                entries = self._group.reader.entries(replay.applied + 1, machine.applied + 1, REPLAYED_BYTES)
                if not entries:
                    raise machine.engine.damage or DamageError("data is damaged")
                for entry in entries:
                    await self._replay_entry(replay, entry)
                await yield_now()
        finally:
            self._with.cache_memory.leave(replay.cache)

    async def _replay_entry(self, replay: StateMachine, entry: Entry) -> None:
        """Replay an entry that was already applied here. A membership change stores the current members."""
        application = replay.application(entry.term)
        commands: Sequence[Command] = ()
        if entry.kind is EntryKind.CONF_CHANGE:
            application.batch.append(mvcc.put_membership(encode_membership(self._group.members)))
        elif entry.data:
            commands = decode(entry.data)
        if split_in(commands) is not None:  # only the pump can create the child's files
            raise self._machine.engine.damage or DamageError("data is damaged")
        if may_ingest(entry.data):
            await replay.link_files(entry.term, commands)
        replay.carry_out(application, entry.index, commands)

    # ---- log -------------------------------------------------------------------------------------

    async def _renew_log(self, why: DamageError) -> None:
        """Switch to a new log segment, and remove the older ones once they are not needed. The pump calls this."""
        machine, log, blocking = self._machine, self._log, self._with.blocking
        if not self._old_segments_end:
            await machine.room.found_for(lambda: blocking.run(log.begin_segment))
            self._old_segments_end = log.last_index
        old_end, now = self._old_segments_end, self._with.clock.monotonic_ns() / 1e9
        has_laggards = self._group.is_leader and min(self._group.followers().values(), default=old_end) < old_end
        has_laggards = has_laggards and now - (self._since or now) < LAG_SECONDS_MAX
        if machine.applied < old_end or has_laggards or machine.engine.damage is not None or self._with.keeps_logs():
            return  # the host retries later
        try:
            await machine.room.found_for(lambda: blocking.run(machine.engine.flush))
        except DamageError:
            return  # the data files must be repaired first
        await machine.room.found_for(lambda: blocking.run(partial(log.truncate_prefix, old_end)))
        log.damage, self._old_segments_end = None, 0
        machine.files.tell(f"{why.message}. Its entries are already in the data files, so it was removed")

    # ---- shutdown --------------------------------------------------------------------------------

    def kill(self) -> None:
        """Stop immediately."""
        if self._task is not None:
            self._task.cancel()

    async def close(self) -> None:
        """Stop, and discard any fetched state."""
        self.kill()
        await finished([self._task])
        self._task = None
        if self._staged is not None:
            staged, self._staged = self._staged, None
            await self._with.blocking.run(partial(self._machine.files.drop, staged))
