"""The replicated state machine of one copy of a shard: its engine, and what is remembered of it.

Committed entries are applied in order, each as one engine batch with the applied index in it. Between two entries the
state can be pinned: for a node that pulls it piece by piece (`snapshot`), or for whoever compares replicas.
Invariant: entries are applied each once, and nothing but an entry, or a whole snapshot, changes the engine.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, TypeAlias

from shardforge.ids import NodeId, ShardId
from shardforge.raft.messages import Entry
from shardforge.scheduler.yielding import on_thread, run_preemptible
from shardforge.shard.disk.files import ShardFiles
from shardforge.shard.disk.full_disk import Room
from shardforge.shard.log.log import ShardLog
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.snapshot.transfer import Pins
from shardforge.shard.state.application import Application, Prepared, nothing_prepared
from shardforge.shard.state.command import NOTHING_APPLIED, Command, Outcome, applied_of
from shardforge.shard.state.description import described, is_sealed
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.ledger import ledger_of
from shardforge.shard.state.weights import assembles
from shardforge.storage import mvcc
from shardforge.storage.checks import Check
from shardforge.storage.engine import Engine, Write
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import NewestCache

STEP_BYTES = 4 << 20
"""This many bytes are written to the engine at once."""
STOPPED_SECONDS = 0.005
"""How often an engine that takes few writes, or none, is asked again."""

_LAST: Final = object()

Opened: TypeAlias = tuple[Engine, ShardLog]
"""An engine and a log as `ShardFiles.open` gives them, opened by the caller."""


class StateMachine:
    """The state of one replica of a shard."""

    def __init__(self, descriptor: ShardDescriptor, files: ShardFiles, context: ReplicaContext, opened: Opened) -> None:
        self.prepared: Prepared = nothing_prepared
        """The leader's knowledge of the intents here."""
        self.cache = NewestCache(context.cache_memory)
        self.gaps = Gaps()
        self.state = NOTHING_APPLIED
        """The last entry applied."""
        self.cleared = 0
        """Entries applied that emptied spans."""
        self._promised = 0
        """Bytes of intents' values, which are written once more when they are resolved."""
        self.files = files
        self._with = context
        self._clock = context.clock
        self._blocking = context.blocking
        self._released = False
        """Whether engine and log are closed. A replica that could not be opened again stays so, and is asked about."""
        self._installing = False
        self._writing_in_steps = False
        self.room = Room(context.clock, context.blocking, context.disk)
        self._pins = Pins(context.blocking, context.options.piece_bytes)
        self._moments: dict[int, list[Callable[[], None]]] = {}
        self.engine, self._log = opened
        self.descriptor = described(self.engine, descriptor)
        self.sealed = is_sealed(self.engine)
        """Whether nothing changes what it holds, until it is a part of another shard, or is not to be."""
        self.gc_threshold = mvcc.gc_threshold(self.engine)
        """Readers below it may miss what was removed, dropped tables included."""
        self.ledger = ledger_of(self.engine)
        self.collected: int = self.ledger.collected
        """The ledger's, where compiled code reaches it quicker."""

    def _read_horizons(self) -> None:
        """The engine is another one."""
        self.gc_threshold, self.ledger = mvcc.gc_threshold(self.engine), ledger_of(self.engine)
        self.collected = self.ledger.collected

    @property
    def installing(self) -> bool:
        """Whether the engine is being replaced by another node's: it is not to be read."""
        return self._installing

    @property
    def id(self) -> ShardId:
        """The shard's id."""
        return self.descriptor.id

    @property
    def applied(self) -> int:
        """The index of the last entry applied."""
        return self.state.index

    @property
    def index(self) -> int:
        """The newest entry that is known to be applied."""
        return self.state.index

    @property
    def size_bytes(self) -> int:
        """About how much the engine holds; 0 while it is being replaced, or closed."""
        return 0 if self._installing or self._released else self.engine.approximate_size()

    @property
    def log_bytes(self) -> int:
        """The size of its log."""
        return self._log.size

    @property
    def unwritten_bytes(self) -> int:
        """The bytes that the replica has accepted, and still has to write to the disk."""
        return self.statistics().get("memtable_bytes", 0) + self._promised

    def statistics(self) -> dict[str, int]:
        """The engine's metrics; none while it is being replaced, or closed."""
        return {} if self._installing or self._released else self.engine.statistics()

    def checks(self) -> Iterator[Check]:
        """Checks that together read all files."""
        yield from self.files.checks()
        yield from self._log.checks()
        if not self._installing:
            yield from self.engine.checks()

    # ---- applying --------------------------------------------------------------------------------

    def _application(self, term: int) -> Application:
        return Application(self.engine, term, self.prepared, self.descriptor, self.state, sealed=self.sealed)

    async def _wait_for_engine(self, size: int) -> None:
        """Return when the engine takes so many bytes at once: its own waiting would stop the event loop."""
        owed = float(size)
        while (rate := self.engine.write_rate()) != math.inf:
            if rate and rate * STOPPED_SECONDS >= owed:
                await self._clock.sleep(owed / rate)
                return
            await self.room.wait(STOPPED_SECONDS)  # in steps: the engine may soon take more
            owed -= rate * STOPPED_SECONDS

    async def _link_files(self, term: int, commands: Iterable[Command]) -> None:
        """Put the files that these commands ingest into the engine: before they are applied, and away from the loop.

        Invariant: what is linked and not applied yet, as after a crash, is linked again and changes nothing.
        """
        application = self._application(term)
        for command in commands:
            application.apply(command)
        for file in application.files:
            keys = [mvcc.put_piece(file.first, number, None)[0] for number in range(file.pieces)]
            await self._blocking.run(partial(self.engine.link, keys))

    def _carry_out(self, application: Application, index: int, commands: Iterable[Command]) -> list[Outcome]:
        """Apply the commands of the entry at `index` in one batch; what became of each."""
        outcomes = self._compute(application, index, commands)
        self.engine.write(application.finish(index))
        self._written(application, index)
        return outcomes

    async def _carry_out_in_steps(
        self, application: Application, index: int, commands: Sequence[Command]
    ) -> list[Outcome]:
        """Carry the commands out, yielding in between. Many megabytes are written on a thread, a step at a time."""
        if assembles(commands) or self.engine.has_large_values:  # a Resolve may read a large intent
            outcomes = await run_preemptible(self._compute, application, index, commands)
        else:
            outcomes = self._compute(application, index, commands)
        writes = application.finish(index)
        if application.has_pieces or _is_large(writes):  # a piece is synced
            steps = self.engine.write_in_steps(writes)
            self._writing_in_steps = True
            try:
                while await self._blocking.run(lambda: next(steps, _LAST)) is not _LAST:
                    pass
            finally:
                self._writing_in_steps = False
        else:
            self.engine.write(writes)
        self._written(application, index)
        return outcomes

    def _try_carry_out(
        self, application: Application, entries: Sequence[Entry], run: list[Sequence[Command]]
    ) -> list[Outcome] | None:
        """Apply entries of ordinary commands in one batch. None: that is too large, and nothing has changed."""
        assert entries[0].index == self.applied + 1, "entries are applied in order, each once"
        outcomes: list[Outcome] = []
        for place, commands in enumerate(run):
            application.begin_entry(entries[place].term)
            outcomes += [application.apply(command) for command in commands]
        last = entries[-1].index
        writes = application.finish(last)
        if _is_large(writes):
            return None
        self.engine.write(writes)
        self._written(application, last)
        return outcomes

    def _compute(self, application: Application, index: int, commands: Iterable[Command]) -> list[Outcome]:
        assert index == self.applied + 1, "entries are applied in order, each once"
        outcomes = [application.apply(command) for command in commands]
        if application.cleared:
            self.cleared += 1
            for start, end in application.cleared:
                self.engine.delete_span(start, end)
                if start.startswith(mvcc.FRAGMENTS[0]):
                    self.engine.end_ahead(None)
        for fragment in application.ahead:
            self.engine.write_ahead(fragment.target, fragment.number, fragment.data)
        return outcomes

    def _written(self, application: Application, index: int) -> None:
        """The engine has the entry: remember what it has changed."""
        self.state = application.state(index)
        self.sealed = application.sealed
        if application.promised:
            self._promised = max(0, self._promised + application.promised)
        if application.gc_threshold:
            self.gc_threshold = application.gc_threshold
        if application.ledger is not None or application.gc_threshold:
            self.ledger = application.ledger or ledger_of(self.engine)
            self.collected = self.ledger.collected
        if application.merged:
            assert application.shard is not None, "it grew"
            self.descriptor = application.shard
            self.cache.clear()  # it may know of keys that were its own once
            self.gaps.clear()
        if application.files:  # both may know that there was nothing
            self.cache.clear()
            self.gaps.clear()
        if application.versions:
            self.gaps.wrote(application.versions)
        for key, timestamp, value in application.versions:
            self.cache.wrote(key, timestamp, value)
        for key, target in application.assembled:
            self.cache.forget((key,))
            self.engine.end_ahead(target)
        if self._moments:
            for seen in self._moments.pop(index, ()):
                seen()

    def when_applied(self, index: int, seen: Callable[[], None]) -> bool:
        """Call `seen` between entry `index` and the next one. False: it is applied already.

        Never called when a snapshot skips the entry.
        """
        if index <= self.applied:
            return False
        self._moments.setdefault(index, []).append(seen)
        return True

    def is_awaited(self, index: int) -> bool:
        """Whether somebody is to be called behind an entry."""
        return index in self._moments

    # ---- the state as a whole --------------------------------------------------------------------

    def _now_us(self) -> int:
        return self._clock.monotonic_ns() // 1000

    def pin_state(self) -> bytes:
        """Keep the present state for another node; its number."""
        now = self._clock.monotonic_ns() / 1e9
        return str(self._pins.pin(self.engine, now)).encode()

    def pin_applied_state(self) -> bytes | None:
        """The same, unless a thread writes an entry: the engine may have it before `applied` says so."""
        return None if self._writing_in_steps else self.pin_state()

    async def snapshot_piece(self, pin: int, after: bytes, node: NodeId) -> tuple[bytes, bool]:
        """A piece of a pinned state, for the node that pulls it, and whether it is the last."""
        return await self._pins.piece(pin, after, node, self._clock.monotonic_ns() / 1e9)

    async def _replace(self, staged: Engine, index: int) -> None:
        """Put another node's state, as of entry `index`, in the engine's place."""
        self._pins.close()
        old, log = self.engine, self._log
        self._installing = True
        self.engine = await self.room.found_for(
            lambda: self._blocking.run(lambda: self.files.install(staged, old, log))
        )
        self._installing = False
        self.descriptor = described(self.engine, self.descriptor)
        self.sealed = is_sealed(self.engine)
        self._read_horizons()
        self.cache.clear()
        self.gaps.clear()
        self.state = applied_of(self.engine)
        self._promised = 0
        assert self.applied == index, "a snapshot's state is as of its entry"
        self._moments = {at: seen for at, seen in self._moments.items() if at > index}

    def _record(self, replicas: Collection[int]) -> None:
        """Note the members for people. The engine's own note comes first: a start without one trusts the file."""
        self.engine.flush()
        self.files.record(self.descriptor, tuple(NodeId(node) for node in sorted(replicas)))

    async def _release(self) -> None:
        self._released = True
        self._pins.close()
        self._with.cache_memory.leave(self.cache)
        self._log.close()
        await run_preemptible(on_thread, self.engine.close)  # it may wait for a compaction


def _is_large(writes: Sequence[Write]) -> bool:
    size = 0
    for _, value in writes:
        if value is not None:
            size += len(value)
    return size > STEP_BYTES
