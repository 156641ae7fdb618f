"""Implements one vector index: the task that builds it and keeps it in sync with its table, and the search.

The *entries* hold each row's vector in a numbered slot, which becomes *dead* when the row changes. New vectors wait in
a *tail* until they are linked into the HNSW graph. A *bookmark* identifies the table state that the saved file has.

The task repeatedly runs the first of these steps that is due:

    scan    Compare all rows with the entries, at startup and after missed changes. Queries bypass the index.
            Entries loaded from a file need only the rows changed since its bookmark, if the shards still know them.
    read    Index the rows that commits have changed. Until then, queries read those rows themselves.
    renew   Rebuild the entries when many slots are dead. Queries continue to use the old ones.
    link    Move vectors from the tail into the graph, on a thread.
    save    Write the graph to its file when it has changed by a tenth.
    mark    Periodically write a new bookmark for that file.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from shardforge import unpatched
from shardforge.errors import QueryError
from shardforge.ports import Blocking, Clock
from shardforge.rpc.retry import Backoff
from shardforge.scheduler.cleanup import outlast
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks, cancel_all, shielded
from shardforge.scheduler.yielding import run_preemptible, yield_now
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.execute.vector_search import Proposal
from shardforge.sql.vectors import files
from shardforge.sql.vectors.changes import UNREAD_MAX, ChangedKeys
from shardforge.sql.vectors.definition import Definition, VectorReader, definition_of, vector_indexes
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.feeds.bookmarks import Bookmark, check_bookmark, is_history_lost, take_bookmark
from shardforge.txn.feeds.change_watcher import hints_between

if TYPE_CHECKING:
    from shardforge.sql.vectors.entries import Entries


ROWS_A_TURN: Final = 256
"""The number of rows that are read and indexed between two yields, which takes a few milliseconds."""
READS_PER_LINK: Final = 8
"""Read steps per link step. Unread rows cost each query far more than unlinked ones."""
GATHER_SECONDS: Final = 0.02
"""Commits within this interval are read as one batch."""
BOOKMARK_SECONDS = 30.0
"""The interval at which the bookmark is renewed, even if only other tables change.

Shards reject a bookmark that is too old.
"""
BACKOFF: Final = Backoff(1.0, 300.0)
"""The initial and maximum backoff after a failure."""
DIFFERING_MIN: Final = 1000
"""A query reads the rows that differ from the index by key, up to this many or a quarter of the table if more.

With more differing rows, it bypasses the index.
"""

log = logging.getLogger("shardforge.vectors")


@dataclass(frozen=True, slots=True)
class VectorIndexContext:
    """The resources shared by the vector indexes of a process."""

    catalog: CatalogStore
    blocking: Blocking
    clock: Clock
    context: Any
    """The evaluation context for index expressions."""
    directory: Path | None
    lacks_space: Callable[[], bool]
    memory_left: Callable[[], int]
    tasks: Tasks = field(default_factory=Tasks)


class NoMemoryError(Exception):
    """The indexes exceed `vectors.memory`."""


class VectorIndex:
    """One vector index in this process. It is maintained until `close`."""

    def __init__(self, context: VectorIndexContext, database: str, table: Table, index: Index) -> None:
        self.definition: Definition = definition_of(table, index)
        self.name = index.name
        self.refused = False
        """Whether the index was abandoned for lack of memory."""
        self.progress = IndexProgress(database, table.id, index.id, max(0, int(table.row_estimate)))
        self.building = True
        """Whether the task is doing more than applying a few recent commits."""
        self._idle = asyncio.Event()
        self._around = context
        self._coordinator = context.catalog.coordinator
        self._table_id = table.id
        self._changes = ChangedKeys(self._coordinator, IndexSpace(table, table.indexes[0]))
        self._reader: VectorReader | None = None
        self._entries: Entries | None = None
        self._rebuilt: Entries | None = None
        self._saved_state: files.SavedState | None = None
        """The saved state of entries that were loaded from the file, until they have caught up."""
        self._bookmark: Bookmark | None = None
        """The latest bookmark taken for the current file."""
        self._bookmark_due_ns = 0
        self._lock = asyncio.Lock()
        """Held while the entries are searched or modified."""
        job = Job(
            "vector index",
            Lifetime.INCARNATION,
            self._maintain,
            self._wait,
            at_once=True,
            backoff=BACKOFF,
            end=self._free_all,
            stop_owner=partial(self._log_abandoned, "was abandoned"),
            subject=index.id,
        )
        self._task = self._coordinator.client.host.jobs.start(job, context.tasks)
        self._task.add_done_callback(lambda _: self._changes.close())
        self._task.add_done_callback(lambda _: self._idle.set())

    async def close(self) -> None:
        """Stop the task, and release the memory."""
        await cancel_all([self._task])

    async def wait_until_current(self) -> None:
        """Wait until the task is idle."""
        self._changes.noted.set()  # a leader may be about to report a commit
        while not self._task.done() and (self._changes.noted.is_set() or not self._idle.is_set()):
            self._idle.clear()
            await self._idle.wait()

    @property
    def memory(self) -> int:
        """The approximate memory in bytes."""
        return sum(entries.memory for entries in (self._entries, self._rebuilt) if entries is not None)

    # ---- searching ---------------------------------------------------------------------------------

    async def propose(self, transaction: Transaction, around: bytes | str, count: int, breadth: int) -> Proposal | None:
        """Return the `count` nearest rows, plus all rows whose version in the transaction can differ from the index."""
        await self._changes.pull(await transaction.read_timestamp())
        async with self._lock:
            entries = self._entries
            if entries is None:
                return None
            limit = min(max(DIFFERING_MIN, len(entries.slots) // 4), UNREAD_MAX)
            differing = self._changes.differing(transaction, limit - len(entries.odd))
            if differing is None:
                return None
            search = partial(entries.nearest, around, count, breadth)
            found = search() if entries.is_quick(count, breadth) else await self._on_thread(search)
            if found is None:
                return None
            if transaction.reads is not None:  # any new row could be nearer
                transaction.reads.add_whole(self._changes.space)
            return Proposal([*found[0], *differing, *entries.odd], found[1], len(entries.slots))

    async def _on_thread[T](self, call: Callable[[], T]) -> T:
        """Run a call on a thread, and wait for it even if cancelled, because it must not outlive the lock."""
        running = asyncio.ensure_future(self._around.blocking.run(call))  # noqa: TID251
        try:
            return await shielded(running)
        except asyncio.CancelledError:
            await outlast(running)
            raise

    # ---- the task ----------------------------------------------------------------------------------

    async def _maintain(self) -> None:
        try:
            if self._entries is None:
                # Import lazily: most nodes never need Faiss, and importing it takes 0.1 s.
                await self._on_thread(partial(import_module, "shardforge.sql.vectors.entries"))
                self._entries = await self._on_thread(partial(self._load_entries, self._around.memory_left()))
            while await self._step():
                pass
        except NoMemoryError, MemoryError:
            self.refused = True
            self._log_abandoned("does not fit into vectors.memory")
            self._task.cancel()
            await unpatched.sleep(0)  # receive the cancellation here, and not while the entries are freed
        except BaseException:
            self._changes.noted.set()
            raise

    async def _wait(self) -> None:
        self.building = False
        self._idle.set()
        has_file = self._entries is not None and self._entries.checksum
        with suppress(TimeoutError):
            async with asyncio.timeout(BOOKMARK_SECONDS if has_file else None):
                await self._changes.noted.wait()
        self._idle.clear()
        await self._around.clock.sleep(GATHER_SECONDS)

    def _log_abandoned(self, why: str) -> None:
        log.warning("vector index %s %s: queries compute all distances", self.name, why)

    async def _free_all(self) -> None:
        entries, self._entries, self.building = self._entries, None, False
        if entries is not None:
            await self._free(entries)

    async def _free(self, entries: Entries) -> None:
        """Free entries that no new search can reach."""
        async with self._lock:
            await self._on_thread(entries.drop_graph)

    def _load_entries(self, memory_limit: int) -> Entries:
        """Load the entries from the index's file, or return empty ones. They can use up to `memory_limit` bytes."""
        from shardforge.sql.vectors.entries import Entries

        directory = self._around.directory
        if directory is not None and (path := directory / files.name_of(self.definition)).exists():
            try:
                if path.stat().st_size > memory_limit:
                    raise NoMemoryError
                entries = files.load(self.definition, directory)
            except (OSError, RuntimeError, ValueError) as error:
                log.warning("rebuilding vector index %s, because its file cannot be read: %s", self.name, error)
            else:
                self._saved_state = files.load_state(entries, directory)
                return entries
        return Entries(self.definition)

    async def _step(self) -> bool:
        """Run one step of the work that is due. Returns False if there was none."""
        entries, changes = self._entries, self._changes
        assert entries is not None, "the task has made them"
        await changes.catch_up()
        if changes.lost:
            await self._scan(entries)
            return True
        for _ in range(READS_PER_LINK):
            keys = changes.unread(ROWS_A_TURN)
            if keys:
                await self._read(entries, keys)
            if len(keys) < ROWS_A_TURN:
                break
        if entries.needs_rebuild:
            await self._rebuild(entries)
            return True
        graph = entries.graph
        if graph is not None and graph.needs_links:
            self.progress.rows, self.progress.rows_total = graph.linked, graph.size
            self.building = self.building or graph.size - graph.linked > DIFFERING_MIN
            async with self._lock:
                await self._on_thread(graph.link)
        elif entries.needs_saving:
            await self._save(entries)
        elif entries.checksum and self._around.clock.monotonic_ns() >= self._bookmark_due_ns:
            await self._save_bookmark(entries)
        else:
            if changes.unread(1):
                changes.noted.set()
            return False
        return True

    @asynccontextmanager
    async def _reading(self) -> AsyncIterator[tuple[Transaction, VectorReader]]:
        """Provide a snapshot, and a reader that can decode all its rows. The task holds no lock on the table."""
        catalog = self._around.catalog
        transaction = self._coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
        try:
            # Fetch the changed keys first. Otherwise a new row version could be indexed before its key is recorded as
            # changed, and a query with an older snapshot would not know that it must read that row itself.
            await self._changes.pull(await transaction.read_timestamp())
            await catalog.catch_up()  # the snapshot can contain rows of a definition not yet installed
            snapshots = (catalog.current(database.name) for database in catalog.databases())
            tables = ((one, own) for one in snapshots if (own := one.table_by_id(self._table_id)) is not None)
            snapshot, table = next(
                (pair for pair in tables if self.definition in vector_indexes(pair[1])), (None, None)
            )
            if snapshot is None or table is None:
                raise QueryError(f'index "{self.name}" does not exist', "42704")  # the index is about to be closed
            if self._reader is None or self._reader.table is not table:
                self._reader = VectorReader(table, self.definition, self._around.context, snapshot)
            yield transaction, self._reader
        finally:
            await transaction.rollback()

    async def _scan(self, entries: Entries) -> None:
        changes = self._changes
        self.building = True
        async with self._lock:  # wait for running searches; none starts until the scan has ended
            changes.begin_scan()
        try:
            async with self._reading() as (transaction, reader):
                if not await self._index_changed(entries, transaction, reader):
                    await self._index_all(entries, transaction, reader)
                changes.scanned(transaction.snapshot)
        except BaseException:
            changes.doubt(self._coordinator.oracle.last)
            raise
        if changes.lost:
            await self._around.clock.sleep(GATHER_SECONDS)
        else:
            self._saved_state = None

    async def _rebuild(self, old: Entries) -> None:
        self.building = True
        if self._around.memory_left() < old.memory:  # no room for both copies: queries bypass the index meanwhile
            self._changes.doubt(self._coordinator.oracle.last)
            self._entries = type(old)(self.definition)
        else:
            self._rebuilt = rebuilt = type(old)(self.definition)
            try:
                async with self._reading() as (transaction, reader):
                    await self._index_all(rebuilt, transaction, reader)
                self._entries = rebuilt  # rows that changed meanwhile are still queued to be indexed
            finally:
                self._rebuilt = None
        await self._free(old)

    async def _index_changed(self, entries: Entries, transaction: Transaction, reader: VectorReader) -> bool:
        """Like `_index_all`, using the changes since the file's bookmark. Returns False if they are unknown."""
        if self._saved_state is None:
            return False
        bookmark, stale = self._saved_state
        client, changes = self._coordinator.client, self._changes

        async def index_keys(keys: list[bytes]) -> None:
            for start in range(0, len(keys), ROWS_A_TURN):
                batch = keys[start : start + ROWS_A_TURN]
                self._put(entries, batch, await _vectors_of(batch, transaction, reader))
                await yield_now(queued=True)

        try:
            await check_bookmark(client, changes.space, bookmark)
            pages = hints_between(client, changes.spans, changes.owns, bookmark.timestamp, transaction.snapshot)
            async with aclosing(pages):
                async for hints in pages:
                    await index_keys(list({key: None for _, key in hints}))
        except QueryError as error:
            if not is_history_lost(error):
                raise
            log.info("rescanning the table of vector index %s: the changes since it was saved are unknown", self.name)
            self._saved_state = None
            return False
        await index_keys(stale)
        return True

    async def _index_all(self, entries: Entries, transaction: Transaction, reader: VectorReader) -> None:
        """Make the entries match the rows of a snapshot. No search uses them meanwhile."""
        old_slots = len(entries.keys)
        present = bytearray(old_slots)
        entries.odd.clear()
        async with aclosing(transaction.scan_index(self._changes.space)) as chunks:
            async for pairs in chunks:
                for start in range(0, len(pairs), ROWS_A_TURN):
                    part = pairs[start : start + ROWS_A_TURN]
                    keys = [key for key, _ in part]
                    self._put(entries, keys, await run_preemptible(reader.vectors, part))
                    for key in keys if old_slots else ():
                        slot = entries.slots.get(key)
                        if slot is not None and slot < old_slots:
                            present[slot] = 1
                    await yield_now(queued=True)
        for start in range(0, old_slots, UNREAD_MAX // 4):
            slots = range(start, min(start + UNREAD_MAX // 4, old_slots))
            deleted = [found for slot in slots if not present[slot] and (found := entries.keys[slot]) is not None]
            entries.put(deleted, [None] * len(deleted))
            await yield_now(queued=True)

    async def _read(self, entries: Entries, keys: list[bytes]) -> None:
        async with self._reading() as (transaction, reader):
            vectors = await _vectors_of(keys, transaction, reader)
            async with self._lock:
                self._put(entries, keys, vectors)
                self._changes.read(keys, transaction.snapshot)
        await yield_now(queued=True)

    def _put(self, entries: Entries, keys: list[bytes], vectors: Sequence[bytes | str | None]) -> None:
        before = entries.memory
        entries.put(keys, vectors)
        if entries.memory > before and self._around.memory_left() < 0:
            raise NoMemoryError

    async def _save(self, entries: Entries) -> None:
        """Write the file. Only this task modifies the entries, so searches can continue meanwhile."""
        directory, self._bookmark, self._bookmark_due_ns = self._around.directory, None, 0
        entries.begin_saving()
        if directory is not None and not self._around.lacks_space():
            try:
                await self._on_thread(partial(files.save, entries, directory))
            except (OSError, RuntimeError) as error:
                log.warning("could not save vector index %s, so a restart will rebuild it: %s", self.name, error)

    async def _save_bookmark(self, entries: Entries) -> None:
        """Record how the file differs from the table. This allocates no timestamp, so idle nodes stay idle."""
        context, at = self._around, self._coordinator.oracle.last
        assert context.directory is not None, "the entries have a file"
        self._bookmark_due_ns = context.clock.monotonic_ns() + int(BOOKMARK_SECONDS * 1e9)
        if context.lacks_space() or (self._bookmark is not None and self._bookmark.timestamp == at):
            return
        bookmark = await take_bookmark(self._coordinator.client, self._changes.space, at)
        unread = await self._changes.unread_up_to(at)
        if bookmark is None or unread is None:
            return
        try:
            if bookmark.supersedes(self._bookmark):
                await self._on_thread(partial(files.save_state, entries, bookmark, unread, context.directory))
            self._bookmark = bookmark
        except OSError as error:
            log.warning("could not save the bookmark of vector index %s: %s", self.name, error)


async def _vectors_of(keys: list[bytes], transaction: Transaction, reader: VectorReader) -> list[bytes | str | None]:
    """Return the vector of each key's row, or None if it has none."""
    stored = await transaction.get_many(keys)
    pairs = [(key, value) for key, value in zip(keys, stored, strict=True) if value is not None]
    found = dict(zip([key for key, _ in pairs], await run_preemptible(reader.vectors, pairs), strict=True))
    return [found.get(key) for key in keys]
