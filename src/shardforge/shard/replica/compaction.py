"""Schedules compactions that reclaim the space of data removed from one replica's engine.

RocksDB compacts only where there are many writes. Without writes, it would keep the other half of a split shard,
dropped tables and deleted rows indefinitely. So a compaction is requested:

    immediately   after a split
    by bytes      when cleared spans make up an eighth of the files, or 8 MB
    by count      when the number of removed versions and intents reaches half the number of remaining keys
    when idle     for files dense with tombstones, which slow down scans; by count, even if the shard is small; and if
                  the files are small relative to the number of removed versions, which may have been the large ones
    at startup    for files without live data, because a shutdown may have preceded one of the other triggers

On a nearly full disk, any cleared span or removed key triggers a compaction.

The counts survive restarts and snapshot transfers, because the files keep a tombstone for each removal until it is
compacted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import Bounds
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.shard.disk.full_disk import is_out_of_space
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.machine import StateMachine
from shardforge.storage.removed_keys import RemovedKeys

AGAIN_SECONDS: Final = 1.0
COOLDOWN_FACTOR: Final = 4
"""After a compaction, the next non-urgent one is delayed by this multiple of its duration."""
WORTHWHILE_BYTES: Final = limits.declare(__name__, "WORTHWHILE_BYTES", 8 << 20, small=2000)
"""An engine whose files are smaller than this in total is compacted only if the disk is short of space."""
WORTHWHILE_IDLE_BYTES: Final = limits.declare(__name__, "WORTHWHILE_IDLE_BYTES", 256 << 10, small=500)
"""A lower threshold for a shard that is idle after garbage collection. Hundreds of small shards add up."""
MANY_KEYS: Final = limits.declare(__name__, "MANY_KEYS", 10_000, small=10)
"""Skipping this many tombstones takes a scan milliseconds."""
BYTES_PER_KEY: Final = 4096
"""An idle shard may rewrite this many bytes per removed key, which bounds compaction cost relative to writes."""
DEAD_DIVISOR: Final = 8
"""Cleared spans are not compacted while they make up less than 1/DEAD_DIVISOR of the files' bytes.

However small a span is, compacting it rewrites every file that it overlaps.
"""
_VERSIONS: Final = b"v"
_INTENTS: Final = b"i"
"""The first byte of the engine keys of versions and of intents, as in `mvcc.KINDS`."""


class Compactor:
    """Runs one replica's requested compactions, one at a time, on a thread."""

    def __init__(
        self,
        machine: StateMachine,
        context: ReplicaContext,
        failed: Callable[[OSError | DatabaseError], None],
        stopped: Callable[[], None],
    ) -> None:
        """`stopped` is called when a compaction runs out of disk space, because the engine may need to be reopened."""
        self._stopped = stopped
        self._machine = machine
        self._blocking = context.blocking
        self._clock = context.clock
        self._failed = failed
        self._wanted: list[Bounds] = []
        self._unmeasured: list[Bounds] = []
        """The cleared spans whose size has not been measured yet."""
        self._dead: dict[Bounds, int] = {}
        """The cleared spans that are waiting for compaction, with the bytes that each occupies in the files."""
        self._task: asyncio.Task[None] | None = None
        self._compacting = False
        self._cooldown_until_ns = 0
        self._counts_recovered = False
        self._applied = 0
        self._removed = 0
        self._removed_spans: dict[bytes, Bounds] = {}
        """The smallest and the largest removed engine key, by first byte (versions, intents and so on)."""
        self._sample = RemovedKeys()
        self._removed_since_check = 0
        """The number of keys removed since the last search for files dense with tombstones."""
        self._wants_dense = False

    @property
    def busy(self) -> bool:
        """Whether a compaction is running, so that the engine is about to shrink."""
        return self._task is not None and not self._task.done()

    @property
    def has_caught_up(self) -> bool:
        """Whether nearly all removed keys have been compacted away, or are too sparse to be worth it."""
        return self._removed_since_check < MANY_KEYS and not self.busy

    def want(self, spans: Sequence[Bounds]) -> None:
        """Schedule a background compaction of engine spans."""
        self._wanted += [span for span in spans if span not in self._wanted]
        self._begin()

    def cleared(self, spans: Sequence[Bounds]) -> None:
        """Record that engine spans were cleared, and start a flush, because their range tombstones slow down reads."""
        self._unmeasured += spans
        self._begin()

    def installed(self) -> None:
        """Record that a snapshot has replaced the engine. Its files include whatever the sender had not compacted."""
        self._counts_recovered = False
        self.cleared(self._machine.outside)

    def _has_work(self) -> bool:
        return self._wants_dense or bool(self._wanted or self._unmeasured)

    def _begin(self) -> None:
        if self._has_work() and not self.busy:
            self._task = spawn(self._run(), name=f"tidy-{self._machine.id}")

    def removed(self, keys: Sequence[bytes]) -> None:
        """Record that these engine keys, which all have the same first byte, were removed."""
        kind = keys[0][:1]
        low, high = self._removed_spans.get(kind, (keys[0], keys[0]))
        self._removed += len(keys)
        self._removed_since_check += len(keys)
        self._sample.add(keys)
        self._removed_spans[kind] = min(low, *keys), max(high, *keys)

    async def tick(self, *, lacks_space: bool) -> None:
        """Schedule the compactions that are due. Raises DatabaseError."""
        if not self._counts_recovered:
            self._counts_recovered = True
            await self._recover_counts()
        if lacks_space:
            self._schedule_dead()
        idle, self._applied = self._applied == self._machine.applied, self._machine.applied
        if not self._removed or self.busy:
            return
        figure, collected = self._machine.figure, _VERSIONS in self._removed_spans
        is_idle_after_gc, size = idle and collected, figure("sst_bytes")
        worthwhile = size > (WORTHWHILE_IDLE_BYTES if is_idle_after_gc else WORTHWHILE_BYTES)
        much = worthwhile and 2 * self._removed > figure("keys_estimate")
        if self._clock.monotonic_ns() < self._cooldown_until_ns and not (is_idle_after_gc and much):
            return
        if much and collected and not lacks_space:  # intents of deletions have no values, so they were not counted
            self._removed_spans[_INTENTS] = _INTENTS, _INTENTS + b"\xff"
        cheap = is_idle_after_gc and worthwhile and size <= BYTES_PER_KEY * self._removed
        if much or cheap or lacks_space:
            self.want([(low, high + b"\x00") for low, high in self._removed_spans.values()])
            self._removed, self._removed_spans, self._sample, self._removed_since_check = 0, {}, RemovedKeys(), 0
        elif idle and self._removed_since_check >= MANY_KEYS:
            self._wants_dense = True
            self._begin()

    async def _recover_counts(self) -> None:
        """Recover the counts of what was removed before this engine was opened."""
        engine = self._machine.engine
        found = await self._blocking.run(engine.removals)
        self.want(await self._blocking.run(engine.dead_spans))
        self.cleared(found.spans)
        if found.keys:
            self._removed = max(self._removed, found.keys)  # Log replay may have counted some of the same keys again.
            self._removed_since_check = self._removed
            low, high = self._removed_spans.get(_VERSIONS, found.around_keys)
            self._removed_spans[_VERSIONS] = min(low, found.around_keys[0]), max(high, found.around_keys[1])

    async def _run(self) -> None:
        while self._has_work():
            began = self._clock.monotonic_ns()
            failure = await self._step()
            now = self._clock.monotonic_ns()
            self._cooldown_until_ns = now + COOLDOWN_FACTOR * (now - began)
            if failure is None:
                continue
            if not is_out_of_space(failure):
                self._wanted, self._unmeasured, self._wants_dense = [], [], False
                self._failed(failure)
                return
            self._stopped()
            await self._clock.sleep(max(AGAIN_SECONDS, COOLDOWN_FACTOR * (now - began) / 1e9))

    async def _step(self) -> OSError | DatabaseError | None:
        self._compacting = True
        try:
            if self._unmeasured:
                await self._measure_cleared()
            else:
                await (self._compact_next() if self._wanted else self._find_dense())
        except (OSError, DatabaseError) as error:
            return error
        finally:
            self._compacting = False
        return None

    async def _compact_next(self) -> None:
        span = self._wanted.pop(0)
        try:
            await self._blocking.run(partial(self._machine.engine.compact, *span))
        except OSError, DatabaseError:
            self._wanted.append(span)  # try another span first: it may need less space, and free some
            raise

    async def _find_dense(self) -> None:
        files = await self._blocking.run(self._machine.engine.data_files)
        if self._wants_dense:  # false if `stop` was called meanwhile
            spans, count = self._sample.take_dense(files, BYTES_PER_KEY)
            self._wants_dense, self._removed_since_check, self._removed = False, 0, max(0, self._removed - count)
            self.want(spans)

    async def _measure_cleared(self) -> None:
        emptied, spans = self._unmeasured, list(self._unmeasured)
        sizes = await self._blocking.run(partial(self._machine.engine.dead_bytes, spans))
        if emptied is not self._unmeasured:  # `stop` was called meanwhile
            return
        del emptied[: len(spans)]
        self._dead.update({span: size for span, size in zip(spans, sizes, strict=True) if size})
        if sum(self._dead.values()) >= min(WORTHWHILE_BYTES, self._machine.size_bytes // DEAD_DIVISOR):
            self._schedule_dead()

    def _schedule_dead(self) -> None:
        dead, self._dead = list(self._dead), {}
        self.want(dead)

    async def stop(self) -> None:
        """Cancel the scheduled compactions, and wait for the running one to finish."""
        task, self._wanted, self._unmeasured, self._dead = self._task, [], [], {}
        self._counts_recovered = self._wants_dense = False  # the engine may be replaced next
        while task is not None and not task.done():
            if self._compacting:
                await asyncio.wait([task], timeout=AGAIN_SECONDS)
            else:
                await cancel_all([task])

    def kill(self) -> None:
        """Stop immediately."""
        if self._task is not None:
            self._task.cancel()
