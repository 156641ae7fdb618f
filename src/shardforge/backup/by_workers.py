"""Runs the per-row work of backups and restores in a node's bulk workers, off the event loop.

Backups and restores move row versions in batches, called *pages*, with one call to the node for each page. `local` uses
`FilePages` to read the pages of a backup, and `FileIngest` to store those of a restore:

    backup    links to a replica's files -> a worker selects the versions -> pages
    restore   pages -> a worker renumbers the keys and writes sorted files -> the shards' logs

A worker job spans many calls, and stays idle for a limited time between them. No call depends on the state of a job:
after a pause, or on another node, a new job resumes from the call's cursor.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable
from typing import Final

from shardforge import limits
from shardforge.backup.cluster import NO_WORKER, Page
from shardforge.backup.plan import Plan
from shardforge.errors import DatabaseError, NetworkError, StorageError
from shardforge.rpc.calls import Method
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.waiting import spawn
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.client.client import Shard
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.bulk.messages import Packed, PagesRequest, Renumbered, RestoreRequest
from shardforge.sql.bulk.restored_pages import Marks, new_rows, renumbered_marks, size_of
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.storage.engine import Pair
from shardforge.txn.bulk.ingest import moment, repeated
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.feeds.history import History, HistoryCursor, Wanted

PAGE_BYTES: Final = limits.declare(__name__, "PAGE_BYTES", 4 << 20, small=600)
IDLE_SECONDS: Final = 30.0
READ_PAGE: Final = Method("backup.page", tuple[Wanted, bytes], list[Page], 15.0)
"""The response is empty if no worker on that node can read the page."""
_NODE_LOCAL_SQLSTATES: Final = ("58000", "58030")
"""The SQLSTATEs of failures that are local to this node: a worker has exited, or a disk has failed."""

log = logging.getLogger("shardforge.backup")


class _Waiting:
    """The worker jobs that are idle between two calls."""

    def __init__(self) -> None:
        self._jobs: dict[Hashable, tuple[Work, asyncio.TimerHandle]] = {}
        self._closing: set[asyncio.Task[None]] = set()

    def take(self, name: Hashable) -> Work | None:
        """Remove and return the idle job with this name. The caller takes ownership of it."""
        if name not in self._jobs:
            return None
        work, timer = self._jobs.pop(name)
        timer.cancel()
        return work

    def has(self, name: Hashable) -> bool:
        """Whether there is an idle job with this name."""
        return name in self._jobs

    async def keep(self, name: Hashable, work: Work) -> None:
        """Keep a job for the next call. A job that runs in this process costs nothing to restart, so it is closed."""
        if work.plain or name in self._jobs:
            await work.close()
        else:
            self._jobs[name] = work, asyncio.get_running_loop().call_later(IDLE_SECONDS, self.end, name)

    def end(self, name: Hashable) -> None:
        """Close the idle job with this name, if there is one."""
        work = self.take(name)
        if work is not None:
            task = spawn(work.close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)


class FilePages:
    """Has a worker read backup pages from a replica's files: this process's replica, or else the leader's."""

    def __init__(self, coordinator: Coordinator, history: History, workers: Workers) -> None:
        self._coordinator = coordinator
        self._history = history
        self._workers = workers
        self._chooser = Chooser(workers)
        self._waiting = _Waiting()

    def serve(self) -> None:
        """Serve pages of the shards that this process leads, to processes that have no replica of them."""
        self._coordinator.membership.calls.answer(READ_PAGE, self._on_read)

    async def _on_read(self, _sender: int, request: tuple[Wanted, bytes]) -> list[Page]:
        page = await self._read_here(*request)
        return [] if page is None else [page]

    async def read(self, wanted: Wanted, cursor: bytes) -> Page | None:
        """Return the page at a cursor, or None if it should be read without a worker. Raises like `History.page`."""
        position = HistoryCursor.of(cursor)
        if position.is_end:
            return None
        shard = self._coordinator.router.shard_of(position.key)
        if wanted.after and position == HistoryCursor(shard.descriptor.span.start):
            # Most shards have few changes, so an incremental backup reads a shard's first page without a worker.
            return None
        return await self._read_here(wanted, cursor) or await self._read_at_leader(shard, wanted, cursor)

    async def _read_at_leader(self, shard: Shard, wanted: Wanted, cursor: bytes) -> Page | None:
        membership, host = self._coordinator.membership, self._coordinator.client.host
        process = next((one for one, node in membership.roster.items() if node == shard.node != host.node), None)
        if process is None:
            return None
        replica = host.find(shard.id)
        if replica is not None and replica.is_whole and replica.machine.size_bytes < self._chooser.threshold("backup"):
            return None
        try:
            pages = await membership.calls.to_process(process, READ_PAGE, (wanted, cursor))
        # Fall back to reading rows from the current leader, which fails too if the error is real.
        except DatabaseError as error:
            log.debug("node %s could not read a backup page: %s", shard.node, error)
            return None
        return pages[0] if pages else None

    async def _read_here(self, wanted: Wanted, cursor: bytes) -> Page | None:
        try:
            work = self._waiting.take((wanted, cursor)) or await self._begin(wanted, HistoryCursor.of(cursor))
            if work is None:
                return None
            packed: Packed = await undone_by(work.call("page", kind=Packed), work.close)
        except StorageError as error:  # fall back, because a backup is needed most when a disk is full or failing
            if error.sqlstate == "XX000":
                raise
            log.debug("reading a backup page without a worker: %s", error)
            return None
        next_position = HistoryCursor.of(packed.behind)
        if next_position.version:
            await self._waiting.keep((wanted, next_position.cursor), work)
        else:
            await work.close()
        end = await self._history.checked(wanted, [], next_position)
        return Page(packed.data, packed.count, packed.first, packed.last, end.cursor, end.passed, packed.count > 0)

    async def _begin(self, wanted: Wanted, position: HistoryCursor) -> Work | None:
        if position.is_end or not await self._history.is_applied(wanted.until):
            return None
        shard = self._coordinator.router.shard_of(position.key)
        replica = self._coordinator.client.host.find(shard.id)
        if replica is None or not replica.is_whole or not self._chooser.choose("backup", replica.machine.size_bytes):
            return None
        work = await self._workers.take()
        if await undone_by(self._start_on_checkpoint(work, shard, wanted, position), work.close):
            return work
        await work.close()
        return None

    async def _start_on_checkpoint(self, work: Work, shard: Shard, wanted: Wanted, position: HistoryCursor) -> bool:
        path, end = work.folder / "copy", HistoryCursor(shard.descriptor.span.end)
        try:
            if not await self._coordinator.copies.checkpoints.make(shard, (), wanted.until, path):
                return False
        except MovedError:
            return False
        span, decided = (position.engine_key, end.engine_key), position.decided_key(wanted.since)
        await work.begin(PagesRequest(str(path), *span, end.cursor, position.key, decided, *wanted, PAGE_BYTES))
        return True


class FileIngest:
    """Ingests the pages of restores as sorted files. Small pages are written directly."""

    def __init__(
        self, coordinator: Coordinator, workers: Workers, announce: Callable[[Marks], Awaitable[None]]
    ) -> None:
        """`announce` reports the key distribution of the upcoming rows to the controller."""
        self._announce = announce
        self._coordinator = coordinator
        self._workers = workers
        self._chooser = Chooser(workers)
        self._waiting = _Waiting()
        self._page_lock = asyncio.Lock()
        """Serializes the pages, which arrive concurrently but share one worker."""
        self._received_bytes: dict[int, int] = {}
        """The bytes that this node has received, per restore attempt."""

    def justifies_worker(self, size: int) -> bool:
        """Whether a backup of this size may have enough rows to justify a worker."""
        return size >= self._chooser.threshold("restore")

    async def store(
        self, attempt: int, plan: Plan, keys: Keys, data: bytes, check: Callable[[], Awaitable[None]]
    ) -> int:
        """Store a page and return its row count.

        `check` is called once the write has its timestamp, and raises if the restore has ended.
        """
        size = size_of(data)
        received = self._received_bytes[attempt] = self._received_bytes.get(attempt, 0) + size
        waits = self._page_lock.locked() or self._waiting.has(attempt) or self.justifies_worker(size)
        if not self._chooser.choose("restore", received, waits=waits):
            return await self._write_directly(await self._workers.blocking.run(lambda: new_rows(data, keys)), check)
        try:
            return await self._write(attempt, plan, keys, data, check)
        except StorageError as error:
            if error.sqlstate not in _NODE_LOCAL_SQLSTATES:
                raise
            # Makes the client resend the page, perhaps to another node.
            raise NetworkError(error.message, "08006") from error

    async def _write_directly(self, writes: list[Pair], check: Callable[[], Awaitable[None]]) -> int:
        async def store() -> None:
            async with moment(self._coordinator, [(writes[0][0], writes[-1][0])]) as now:
                await check()
                await now.write(writes)

        if writes:
            await repeated(self._coordinator, store)
        return len(writes)

    async def _write(
        self, attempt: int, plan: Plan, keys: Keys, data: bytes, check: Callable[[], Awaitable[None]]
    ) -> int:
        marks = renumbered_marks(data, keys)
        async with self._page_lock:
            idle_job = self._waiting.take(attempt)
            if idle_job is None and not self._workers.available:
                raise StorageError("all workers of the node are busy", NO_WORKER, hint="Run the restore again later.")
            work = idle_job or await self._workers.take()

            async def store() -> int:
                if idle_job is None:
                    await work.begin(
                        RestoreRequest(plan.tables, plan.types, str(work.folder), work.plain, keys.left_out, plan.regs)
                    )
                await self._make_room(marks)
                return await self._store(work, data, check)

            count = await undone_by(store(), work.close)
            await self._waiting.keep(attempt, work)
        return count

    async def _make_room(self, marks: Marks) -> None:
        """Ask for the page's shard to be split before it is filled. A later split would rewrite all its files."""
        try:
            if len(marks) > 1:
                await self._announce(marks)
        except DatabaseError as error:
            log.debug("could not announce the rows of a restore: %s", error)

    async def _store(self, work: Work, data: bytes, check: Callable[[], Awaitable[None]]) -> int:
        renumbered: Renumbered = await work.call("take", data, kind=Renumbered)
        if renumbered.fault:
            raise NetworkError(renumbered.fault)
        spans = [] if renumbered.span is None else [renumbered.span]

        async def link() -> None:
            async with moment(self._coordinator, spans) as now:
                await check()
                await now.link(work.blocking, await work.write(now.timestamp, now.boundaries))
                await now.write(renumbered.large)

        if spans:
            await repeated(self._coordinator, link)
        return renumbered.count

    def forget(self, attempt: int) -> None:
        """Release the resources of a restore attempt that has ended."""
        self._received_bytes.pop(attempt, None)
        self._waiting.end(attempt)
