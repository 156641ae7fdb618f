"""Background maintenance of the columnar copy, the DuckDB copy of tables on which large queries run.

A copied table is *watched* while a change feed keeps it current, and *resting* while it is paused. Each round does
whichever of these steps are due:

1. Discard the whole copy if it is corrupt, or if disk space or memory is short.
2. *Survey* the tables: find the large ones, and copy them before a query needs them.
3. Apply (*fold*) each watched table's pending changes, or pause the table if it changes a lot and no query uses it.
4. Reclaim the disk space of deleted rows.

Only a single-node cluster copies in advance, because in a larger cluster most nodes never receive an analytical query.
On an idle single node, a round costs only a comparison of commit counts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks, cancel_all, spawn
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bulk.sources import estimated_rows
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.copy import SHRUNK, ColumnarCopy
from shardforge.sql.columnar.known_tables import KnownTables
from shardforge.sql.columnar.overlays import NotCopiedError, logged
from shardforge.telemetry.usage import Usage

AHEAD_ROWS = 100_000
"""A table of at least this many rows is copied before a query needs it. The row executor is fast on smaller ones."""
UNASKED_COMPARISON_ROWS = 5_000_000
"""A resting copy with more rows is resumed only for a query, because resuming may read the whole table."""
TICK_SECONDS = 0.25
"""The interval between rounds. The node is *quiet* if a round saw no commit, and no transaction is open."""
FOLD_SECONDS = 10.0
"""After a commit, tables are folded within this time, so that their old row versions can be collected."""
SHRINK_SECONDS = 30.0
SHRINK_BUSY_SECONDS = 600.0
"""The intervals between attempts to reclaim space, on a quiet node and on a busy one."""
SAMPLE_SECONDS = 30.0
"""The maximum time that an advance copy waits for its table's statistics."""
ASKED_SECONDS = 3600.0
"""After a query has used a table, the table stays watched for this long, whatever the cost."""
UNASKED_CHANGES: Final = 1000
"""A table that no query has used is paused if it has more changes than this between two folds."""
_ROW_BYTES_MIN: Final = 8
_BYTES_A_COUNT: Final = 1000
"""The tables' insert counters are reread once the data size has changed by this many bytes per known table.

Reading them costs time per table, so this amortizes that cost over the writes.
"""

log = logging.getLogger("shardforge.columns")


class Keeper:
    """Maintains the columnar copy of one process."""

    def __init__(
        self,
        copy: ColumnarCopy,
        catalog: CatalogStore,
        workers: Workers,
        usage: Usage,
        clock: Clock,
        commits: Callable[[], int],
        sampled: asyncio.Event,
    ) -> None:
        """`commits` counts the commits at this node's leaders. `sampled` is set while no table awaits statistics."""
        self._sampled = sampled
        self._catalog = catalog
        self._commits = commits
        self._is_alone = catalog.coordinator.client.is_alone
        self._copy = copy
        self._coordinator = catalog.coordinator
        self._workers = workers
        self._usage = usage
        self._clock = clock
        self._tables = KnownTables(catalog)
        self._counted_size = 0
        """The total size of all replicas when the tables' insert counters were last checked."""
        self._survey_task: asyncio.Task[None] | None = None
        self._measured = (0, 0)
        """The last timestamp and the number of locally applied entries when the resting tables were last measured."""
        self._seen = self._folded = commits()
        self._commits_at_survey = -1
        """The commit counts at the last round, the last fold and the last survey for large tables."""
        self._fold_at, self._shrunk_at = copy.now() + FOLD_SECONDS, copy.now()
        self._is_kept = asyncio.Event()
        """Cleared while an erasure is waiting for the copy to be discarded."""
        self._is_kept.set()
        self._was_quiet = False
        """Whether some round since the last fold saw no commit."""

    def start(self, owner: Tasks) -> None:
        """Reopen a stored copy, and maintain it until `owner` stops."""
        if self._copy.was_stored:
            self._survey_task = owner.spawn(self._resume(), "columnar copy")
        job = Job("columnar copy", Lifetime.INCARNATION, self._round, TICK_SECONDS, end=self._stop_survey)
        _ = self._coordinator.client.host.jobs.start(job, owner)

    async def erase(self) -> None:
        """Have the next round discard the copy. DuckDB's free blocks keep deleted rows, even of dropped tables."""
        self._is_kept.clear()
        await self._is_kept.wait()

    async def _round(self) -> None:
        copy = self._copy
        if not self._is_kept.is_set():
            await self._discard_copy("it may hold erased values")
            self._is_kept.set()
        if copy.is_open and (copy.damaged or copy.lacks_space() or copy.is_too_large):
            await self._discard_copy(self._why_unfit())
        commits = self._commits()
        quiet, self._seen = commits == self._seen, commits
        self._was_quiet |= quiet
        due = copy.now() >= self._fold_at
        # A node that has just started copies its tables however busy it is.
        may_survey = (quiet and not self._coordinator.active) or (due and (quiet or self._commits_at_survey < 0))
        if commits != self._commits_at_survey and may_survey and self._begin_survey():
            self._commits_at_survey = commits
        if due:
            if commits != self._folded or not self._is_alone():  # the copy's feeds retain old versions on all nodes
                await self._fold(busy=not self._was_quiet)
            self._folded, self._fold_at, self._was_quiet = commits, copy.now() + FOLD_SECONDS, False
        if copy.is_open and copy.now() - self._shrunk_at >= (SHRINK_SECONDS if quiet else SHRINK_BUSY_SECONDS):
            self._commits_at_survey = -1 if await self._shrink() else self._commits_at_survey
            self._shrunk_at = copy.now()

    def _why_unfit(self) -> str:
        if self._copy.damaged:
            return "it cannot be read"
        return "the disk is nearly full" if self._copy.lacks_space() else "vector indexes need its memory"

    async def _discard_copy(self, reason: str) -> None:
        if self._copy.is_open:
            log.info("discarding the columnar copy because %s", reason)
        self._commits_at_survey = -1
        await self._stop_survey()
        await self._copy.close(remove=True)
        self._tables.mark_all_unchecked()

    # ---- watching --------------------------------------------------------------------------------

    async def _fold(self, *, busy: bool) -> None:
        """Fold or pause each watched table. Every watched table adds a small cost to each commit."""
        copy = self._copy
        await self._drop_outdated()
        for number, table_copy in list(copy.watched.items()):
            backlog = copy.backlog(table_copy.table)
            if copy.now() - copy.asked_at.get(number, -ASKED_SECONDS) < ASKED_SECONDS:
                if backlog is None or not await copy.catch_up(number):
                    await copy.rest(number)
            elif busy or backlog is None or backlog > UNASKED_CHANGES:
                await copy.rest(number)
            else:
                await copy.catch_up(number)

    async def _drop_outdated(self) -> None:
        """Alter the tables whose columns have changed, and remove those that were dropped or rewritten."""
        for number in list(self._copy.stored):
            table = self._tables.get(number)
            if table is None or not await self._copy.follow(table):
                await self._copy.drop(number)
                self._tables.mark_unchecked(number)

    async def _shrink(self) -> bool:
        """Reclaim the space of deleted rows. Returns whether the whole copy was discarded."""
        if await self._copy.is_worth_shrinking():
            await self._drop_emptied()
            await self._copy.shrink()
        if not self._copy.is_open:
            self._tables.mark_all_unchecked()
        return not self._copy.is_open

    async def _drop_emptied(self) -> None:
        """Drop the resting tables that have lost most of their rows. They have no feed that would report this."""
        copy, coordinator = self._copy, self._coordinator
        state = coordinator.oracle.last, sum(replica.machine.applied for replica in coordinator.client.host.live)
        if state == self._measured:
            return
        self._measured = state
        await self._drop_outdated()
        for number, stored in list(copy.stored.items()):
            table, enough = self._tables.get(number), stored.rows // SHRUNK
            if table is not None and enough and number not in copy.watched:
                rows = await self._estimated_rows(table, enough)
                if rows is not None and rows < enough and number not in copy.watched:
                    await copy.drop(number)
                    self._tables.mark_unchecked(number)

    # ---- copying in advance ----------------------------------------------------------------------

    async def _resume(self) -> None:
        """Reopen the copy that an earlier run left."""
        copy = self._copy
        try:
            await asyncio.gather(copy.open(), self._workers.warm())
        except (DatabaseError, NotCopiedError) as error:
            log.info("could not open the columnar copy: %s", logged(error))
            return
        await self._drop_outdated()
        await self._survey()

    def _begin_survey(self) -> bool:
        if self._survey_task is not None and not self._survey_task.done():
            return False
        size = sum(replica.machine.size_bytes for replica in self._coordinator.client.host.live)
        if self._is_alone() and size >= AHEAD_ROWS * _ROW_BYTES_MIN:
            if abs(size - self._counted_size) >= len(self._tables.looked) * _BYTES_A_COUNT:
                self._counted_size = size
                self._recheck_grown()
            self._survey_task = spawn(self._survey(), name="columnar copy")
        return True

    def _recheck_grown(self) -> None:
        for number, before in list(self._tables.looked.items()):
            table = self._tables.get(number)
            if table is not None and abs(self._inserted(table) - before) >= AHEAD_ROWS // 2:  # abs: stats get reset
                self._tables.mark_unchecked(number)

    def _inserted(self, table: Table) -> int:
        counts = self._usage.counts.get(table.id)
        return 0 if counts is None else counts.inserted

    async def _stop_survey(self) -> None:
        await cancel_all([self._survey_task])

    async def _survey(self) -> None:
        """Copy the large tables that are new or have grown substantially, one at a time."""
        tables = self._tables
        numbers = [one for one in tables.unlooked if self._is_alone() or one in self._copy.stored]
        # An open transaction's inserts are in the counters but not in the size estimate. So mark tables as checked only
        # if no transaction is open.
        is_quiet = not self._coordinator.active
        found = [(number, table, self._inserted(table)) for number in numbers if (table := tables.get(number))]
        for number, table, inserted in found:
            await yield_now()
            if number not in tables.unlooked:  # it was dropped meanwhile
                continue
            if is_quiet:
                tables.mark_checked(number, inserted)
            if self._should_precopy(number, table) and await self._is_large(table):
                await self._wait_for_statistics(table)
                task = self._copy.prepare(table)
                if task is not None:
                    await asyncio.wait([task])

    def _should_precopy(self, number: int, table: Table) -> bool:
        stored = self._copy.stored.get(number)
        if stored is not None and stored.rows > UNASKED_COMPARISON_ROWS:
            return False
        return not table.temporary_session and self._copy.backlog(table) is None

    async def _wait_for_statistics(self, table: Table) -> None:
        """Wait for a table's first statistics, which identify the wide columns that need not be copied."""
        end = self._copy.now() + SAMPLE_SECONDS
        while self._is_alone() and not self._sampled.is_set() and self._copy.now() < end:
            found = self._catalog.statistics_of(table)
            if found is not None and found.rows:
                return
            await self._clock.sleep(TICK_SECONDS)

    async def _is_large(self, table: Table) -> bool:
        rows = await self._estimated_rows(table, AHEAD_ROWS)
        return (self._copy.rows_of(table) if rows is None else rows) >= AHEAD_ROWS

    async def _estimated_rows(self, table: Table, enough: int) -> int | None:
        try:
            return await estimated_rows(self._coordinator, table, enough=enough)
        except DatabaseError as error:
            log.debug("could not estimate the size of table %s: %s", table.name, logged(error))
            return None
