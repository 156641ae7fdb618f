"""Refreshes table statistics in the background on the controller, the process that manages the cluster.

Every process counts the changed rows of each table in a `Tally`, and reports the counts to the controller. A table
becomes a *candidate* when a new controller starts, when DDL alters it, and when its count reaches the tally's *alarm*.
With no candidates, the renewer sleeps until one appears. Each round then does the following:

1. `_consider` decides whether to sample each candidate now, to wait because it is still being written, or to drop it.
2. `examination.py` takes the sample, guided by *landmarks*, which are keys that show where rows are dense.
3. The new statistics are kept only if they could change a plan. `_flush` stores them in one batch.

Invariants: the renewer takes no table lock and waits for no row lock, so it delays a statement by at most one commit.
It is active at most half of the time, and about a fiftieth of the time for tables that change without doubling. For
tables without statistics, which cause bad plans, it may be active four fifths of the time.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, META_SHARD
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.scheduler.yielding import each, preemptible, yield_point
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace, storage_number
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.statistics import Renewals, TablePlace, TableStatistics, encode_statistics, statistics_key
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.statistics.analysis import implied_by_columns
from shardforge.sql.statistics.changes import ChangeCounts, Tally
from shardforge.sql.statistics.differences import (
    analyze_threshold,
    covers,
    has_all_columns,
    has_doubled,
    has_drifted,
    has_grown,
    have_same_parts,
    indexes_without_statistics,
    is_renewed,
)
from shardforge.sql.statistics.examination import Examiner
from shardforge.sql.statistics.landmarks import landmarks_of
from shardforge.sql.statistics.reports import Reports
from shardforge.sql.statistics.sampling import Sample, Sampler
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy
from shardforge.txn.store import Store

ROUND_SECONDS: Final = 0.25
"""The interval between rounds. A table with no writes during one interval counts as idle."""
PATIENCE_SECONDS: Final = 10.0
"""The maximum time that a sample waits for its table to become idle. It does not wait if the table has doubled."""
SAMPLES_APART_SECONDS: Final = 1.0
DRIFT_SECONDS_MAX: Final = 60.0
"""While values keep changing, the interval between stores of new statistics doubles up to this limit."""
_FIRST_PAUSE_FACTOR: Final = 0.25
_STEADY_PAUSE: Final = 50
"""A table that has not doubled is not resampled for this multiple of the time that its sample took."""
_PAUSE_SECONDS_MAX: Final = 600.0
_CHECK_FACTOR: Final = 1.3
"""A new controller takes a rough row count of each table, to detect changes that its predecessor did not sample.

The count may differ from the stored statistics by up to this factor.
"""
_LOAD_ROWS: Final = 10_000
_TALLY_SLACK: Final = 1000

log = logging.getLogger("shardforge.catalog")


class TableActivity(NamedTuple):
    """A table's changes since its last sample, and its sample counts, as seen by the current controller."""

    changes: int = 0
    analyses: int = 0
    autoanalyses: int = 0
    autoanalyzed_us: int = 0


ACTIVITY: Final = Method("statistics.activity", NOTHING, dict[int, TableActivity])
ACTIVITY_OF: Final = Method("statistics.activity_of", list[int], dict[int, TableActivity])
ANALYZING: Final = Method("statistics.analyzing", tuple[int, int], list[bytes])
"""Announces the start of an ANALYZE of a table. Returns the landmarks of its changes."""


@dataclass(slots=True)
class _Watch:
    """The renewer's state for one table storage. Times are in seconds on the monotonic clock."""

    number: int
    checked: bool
    """Whether the tally is known to cover all changes since the statistics were taken.

    It may not after a change of controller, because the earlier controller's tally is lost.
    """
    sampled: Table | None = None
    """The table's descriptor at the last sample."""
    rows: float = 0.0
    """The row count from the last sample, which may not have been stored."""
    seen: tuple[int, int] = (-1, -1)
    """The change count and the table's version in the previous round."""
    due_since: float | None = None
    sampled_at: float = -SAMPLES_APART_SECONDS
    not_before: float = 0.0
    churns: bool = False
    """Whether the last sample followed a large number of changes but found no growth."""
    failures: int = 0
    offered: int = 0
    """The change count at the start of an ANALYZE that has not committed yet."""


class Renewer:
    """Runs the background work on statistics in one process."""

    def __init__(self, store: Store, catalog: CatalogStore, clock: Clock, examiner: Examiner, *, enabled: bool) -> None:
        """Sampling is on if `enabled`. Changes are always counted, and orphaned statistics are always removed."""
        self._store = store
        self._catalog = catalog
        self._clock = clock
        self._examiner = examiner
        self._enabled = enabled
        self._changes = ChangeCounts(self._on_alarm)
        self._watches: dict[TablePlace, _Watch] = {}
        self._places: dict[int, TablePlace] = {}
        """The tracked tables, by the table number in their keys."""
        self._candidates: dict[TablePlace, None] = {}
        self._unstored: dict[TablePlace, TableStatistics | None] = {}
        self._urgent = False
        """Whether `_unstored` must be stored at once, because a table had no statistics, doubled or has new indexes."""
        self._stored_at = -DRIFT_SECONDS_MAX
        self._drift_seconds = SAMPLES_APART_SECONDS
        self._has_begun_term = False
        self._wanted = asyncio.Event()
        self.resting = asyncio.Event()
        """Set while the renewer is idle."""
        self._reports = Reports(self._changes, store.membership, clock)
        store.membership.calls.answer(ACTIVITY, self._on_activity)
        store.membership.calls.answer(ACTIVITY_OF, self._on_activity)
        store.membership.calls.answer(ANALYZING, self._on_analyzing)
        catalog.listeners.append(self._published)

    # ---- interface for sessions ------------------------------------------------------------------

    def commits(self) -> int:
        """Return the number of commits by this node's leaders."""
        return self._changes.commits

    async def activity(self, numbers: list[int] | None = None) -> dict[int, TableActivity]:
        """Return cluster-wide change and sample counts by table number, for all tables if `numbers` is None."""
        calls = self._store.membership.calls
        if numbers is None:
            return await calls.to_controller(ACTIVITY, None)
        return await calls.to_controller(ACTIVITY_OF, numbers)

    async def sample_for_analyze(self, transaction: Transaction, database_id: int, table: Table) -> Sample:
        """Take the sample for an ANALYZE. If its transaction commits, the table's change count restarts from here."""
        changed = await self._store.membership.calls.to_controller(ANALYZING, (database_id, table.id))
        return await Sampler(transaction, table).take(partial(landmarks_of, self._store.client, table, changed))

    async def _on_activity(self, _sender: int, numbers: list[int] | None) -> dict[int, TableActivity]:
        await self._reports.collect()
        tallies = self._changes.tallies
        return {
            number: TableActivity(one.count - one.sampled, one.analyses, one.autoanalyses, one.autoanalyzed_us)
            for number in (tallies if numbers is None else numbers)
            if (one := tallies.get(number)) is not None
        }

    async def _on_analyzing(self, _sender: int, table_ref: TablePlace) -> list[bytes]:
        await self._reports.collect()
        watch = self._watches.get(table_ref)
        if watch is None:
            return []
        tally = self._changes.of(watch.number)
        watch.offered = tally.count
        return tally.landmarks

    def _published(self, revision: Revision) -> None:
        """Handle a catalog revision, in which some process committed definitions or statistics."""
        for change in revision.changes:
            if change.kind == "relation":
                self._track((change.database_id, change.id))
        for table_ref in revision.statistics if revision.analyzed and self._reports.sums else ():
            self._unstored.pop(table_ref, None)
            self._track(table_ref)
            if (watch := self._watches.get(table_ref)) is not None:
                tally = self._changes.of(watch.number)
                tally.sampled, tally.analyses = watch.offered, tally.analyses + 1
                watch.sampled, watch.checked = None, True
        if (
            len(self._changes.tallies) > 2 * len(self._places) + _TALLY_SLACK
        ):  # tallies of tables that were created and dropped in one transaction
            for number in self._changes.tallies.keys() - self._places.keys():
                self._changes.forget(number)

    def _track(self, place: TablePlace) -> None:
        """Track a table's current storage, and discard the state and statistics of a storage that no longer exists."""
        table, watch = self._table(place), self._watches.get(place)
        if watch is not None and (table is None or storage_number(table) != watch.number):
            self._changes.forget(watch.number)
            del self._watches[place], self._places[watch.number]
            self._unstored.pop(place, None)
            watch = None
        stored = self._catalog.statistics.get(place) if self._reports.sums else None
        if stored is not None and (table is None or table.storage_id != stored.storage_id):
            self._unstored.setdefault(place, None)
            self._wake()
        if table is None:
            return
        if watch is None:
            watch = self._watches[place] = _Watch(storage_number(table), self._latest_statistics(place, table) is None)
            self._places[watch.number] = place
            self._count_colocated(table)
        if self._enabled and self._reports.sums and is_renewed(table):
            self._on_alarm(watch.number)

    def _count_colocated(self, table: Table) -> None:
        try:
            owns = IndexSpace(table, table.indexes[0]).owner() if table.sharding.kind == "colocated" else None
        except DatabaseError as error:
            log.debug("the changes of table %d are not counted: %s", table.id, error)
            return
        if owns is not None:
            self._changes.add_colocated(storage_number(table), owns)

    def _on_alarm(self, number: int) -> None:
        self._candidates[self._places[number]] = None
        self._wake()

    def _wake(self) -> None:
        self.resting.clear()
        self._wanted.set()

    def _table(self, table_ref: TablePlace) -> Table | None:
        snapshot = self._catalog.snapshot_of(table_ref[0])
        return None if snapshot is None else snapshot.table_by_id(table_ref[1])

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9

    # ---- rounds ----------------------------------------------------------------------------------

    def start(self, owner: Tasks) -> None:
        """Start the jobs that report changes, and that renew statistics whenever this process is the controller."""
        store, reports = self._store, self._reports

        async def begin() -> None:
            await preemptible(self._track_all())
            store.start(Job("statistics", Lifetime.CONTROLLER, self.run, self._wait, at_once=True, end=self._end_term))

        store.services.leaders.listen(self._changes)
        counting = store.host.jobs.start(Job("change counts", Lifetime.INCARNATION, reports.send, reports.wait), owner)
        counting.add_done_callback(lambda _: store.services.leaders.unlisten(self._changes))
        _ = store.host.jobs.start(Job("statistics setup", Lifetime.INCARNATION, begin, None), owner)

    async def run(self) -> None:
        """Run one round. A new controller's first round only finds the candidates."""
        if self._has_begun_term:
            await preemptible(self._round())
        # While it is frozen, writes fail and tables may seem dropped.
        elif META_SHARD not in self._store.coordinator.frozen:
            self._reports.sums = True
            self.resting.clear()
            self._watches.clear()  # changes since this process's last term went to another controller
            self._places.clear()
            await preemptible(self._track_all())
            self._has_begun_term = True

    async def _wait(self) -> None:
        if not self._candidates and not self._unstored:
            self._wanted.clear()
            self.resting.set()
            await self._wanted.wait()
        await self._clock.sleep(ROUND_SECONDS)

    async def _end_term(self) -> None:
        self._reports.sums = self._has_begun_term = False
        for memory in (self._changes.tallies, self._candidates, self._unstored):
            memory.clear()

    async def _track_all(self) -> None:
        table_refs = list(self._catalog.statistics)
        for database in self._catalog.databases():
            table_refs += [(database.id, table.id) for table in self._catalog.current(database.name).tables()]
        for table_ref in each(table_refs):
            self._track(table_ref)

    async def _round(self) -> None:
        pause_seconds, flushed_at = 0.0, self._now()
        for place in sorted(self._candidates, key=self._catalog.statistics.__contains__):
            yield_point()
            began = self._now()
            await self._consider(place)
            pause_seconds += (self._now() - began) * (1.0 if place in self._catalog.statistics else _FIRST_PAUSE_FACTOR)
            if self._now() - flushed_at > SAMPLES_APART_SECONDS:
                await self._flush()
                flushed_at = self._now()
            if pause_seconds > ROUND_SECONDS:
                await self._clock.sleep(pause_seconds)
                pause_seconds = 0.0
        await self._flush()

    async def _consider(self, table_ref: TablePlace) -> None:
        """Sample a candidate now, defer it to a later round, or drop it until its change count triggers the alarm."""
        table = self._table(table_ref)
        if table is None or not is_renewed(table):
            del self._candidates[table_ref]
            return
        watch, now = self._watches[table_ref], self._now()
        tally, known = self._changes.of(watch.number), self._latest_statistics(table_ref, table)
        rows = watch.rows if watch.sampled is not None or known is None else known.rows
        threshold = 1 if known is None else analyze_threshold(table, rows)
        is_covered = covers(known, table) or (watch.sampled is not None and watch.sampled.stored() == table.stored())
        changed = tally.count - tally.sampled >= threshold
        due = changed or not is_covered
        if not due and watch.checked:
            del self._candidates[table_ref]
            tally.alarm, watch.due_since = tally.sampled + threshold, None
            return
        tally.alarm = INFINITY
        # The backoff after routine changes does not apply to a new index or a bulk load.
        eager = not watch.failures and (not is_covered or tally.count - tally.sampled > max(rows, _LOAD_ROWS))
        if now < (watch.sampled_at + SAMPLES_APART_SECONDS if eager and not watch.churns else watch.not_before):
            return
        fitted = None if known is None or changed or not watch.checked else known.fitted(table)
        reusable = fitted if fitted is not None and has_all_columns(fitted, table) else None
        if due and self._is_busy(watch, table, tally, rows, now, anywhere=reusable is not None):
            return
        try:
            if reusable is not None:
                await self._complete(table_ref, table, watch, reusable)
            elif due or await self._row_count_differs(table_ref, table, rows):
                await self._renew(table_ref, table, watch)
            watch.checked, watch.failures = True, 0
        except Exception as error:  # noqa: BLE001 - one failing table must not stop the others
            self._failed(table, watch, error)

    def _latest_statistics(self, table_ref: TablePlace, table: Table) -> TableStatistics | None:
        """Return the newest statistics for a table's storage, whether or not they are stored yet."""
        found = self._unstored.get(table_ref) or self._catalog.statistics.get(table_ref)
        return found if found is not None and found.storage_id == table.storage_id else None

    def _is_busy(self, watch: _Watch, table: Table, tally: Tally, rows: float, now: float, *, anywhere: bool) -> bool:
        """Whether a load or a series of index builds is in progress, so that sampling should wait.

        With `anywhere`, index builds on other tables count too, because a migration script often adds more indexes
        to this table afterwards.
        """
        before, watch.seen = watch.seen, (tally.count, table.version)
        if watch.due_since is None:
            watch.due_since = now
        if now - watch.due_since > PATIENCE_SECONDS:
            return False
        if any(anywhere or progress.table == table.id for progress in self._catalog.progress.values()):
            return True
        return before != watch.seen and tally.count - tally.sampled <= rows

    def _failed(self, table: Table, watch: _Watch, error: Exception) -> None:
        watch.failures += 1
        watch.not_before = self._now() + min(_PAUSE_SECONDS_MAX, 2.0 ** min(watch.failures, 16))
        if not isinstance(error, DatabaseError):
            log.error("could not compute statistics for table %d", table.id, exc_info=error)
            return
        log.debug("could not sample table %d for now: %s", table.id, error.sqlstate)  # the message may contain data
        if error.sqlstate == "0A000":
            watch.sampled, watch.checked = table, True

    # ---- samples ---------------------------------------------------------------------------------

    async def _row_count_differs(self, table_ref: TablePlace, table: Table, rows: float) -> bool:
        """Whether a rough row count contradicts the statistics."""
        found = await self._examiner.examine(table_ref[0], table, None)
        return has_grown(rows * _CHECK_FACTOR, found.rows) or has_grown(found.rows * _CHECK_FACTOR, rows)

    async def _complete(self, table_ref: TablePlace, table: Table, watch: _Watch, kept: TableStatistics) -> None:
        """Add new indexes to statistics whose column data is still valid. Only some kinds of indexes need a sample."""
        known, tally = self._latest_statistics(table_ref, table), self._changes.of(watch.number)
        implied = {index.id: implied_by_columns(kept, index) for index in indexes_without_statistics(kept, table)}
        indexes = kept.indexes | {oid: found for oid, found in implied.items() if found is not None}
        if missing_oids := tuple(oid for oid in implied if oid not in indexes):
            _, sampled = await self._examiner.examine(table_ref[0], table, tally.landmarks, missing_oids)
            if self._watches.get(table_ref) is not watch or self._latest_statistics(table_ref, table) is not known:
                return  # the storage was replaced meanwhile, or an ANALYZE finished first
            if sampled is not None:
                indexes.update(sampled.indexes)
            watch.sampled_at = self._now()
        if watch.sampled is None:
            watch.rows = kept.rows
        watch.sampled, watch.due_since = table, None
        self._unstored[table_ref] = replace(kept, indexes=indexes)
        self._urgent |= bool(implied) and has_grown(0.0, kept.rows)

    async def _renew(self, table_ref: TablePlace, table: Table, watch: _Watch) -> None:
        tally, began, stored = self._changes.of(watch.number), self._now(), self._catalog.statistics.get(table_ref)
        count, analyses = tally.count, tally.analyses
        rows, found = await self._examiner.examine(table_ref[0], table, tally.landmarks)
        snapshot = self._catalog.snapshot_of(table_ref[0])
        if snapshot is None:
            return
        old = snapshot.statistics_of(table)
        if self._watches.get(table_ref) is not watch or tally.analyses != analyses:
            return  # the storage was replaced meanwhile, or an ANALYZE finished first
        many_changes = count - tally.sampled > max(rows, _LOAD_ROWS)
        watch.churns = many_changes and not has_grown(0.0 if old is None else old.rows, rows)
        watch.sampled, watch.rows, watch.due_since, tally.sampled = table, rows, None, count
        watch.sampled_at = self._now()
        watch.not_before = watch.sampled_at + SAMPLES_APART_SECONDS
        if found is None:
            if self._unstored.get(table_ref) is not None:
                del self._unstored[table_ref]
            return
        tally.autoanalyses, tally.autoanalyzed_us = tally.autoanalyses + 1, self._clock.wall_us()
        doubled, complete = has_doubled(0.0 if old is None else old.rows, found.rows), have_same_parts(stored, found)
        if old is None or not complete or has_drifted(old, found):
            analyzed_us = 0 if stored is None else stored.analyzed_us
            self._unstored[table_ref] = replace(found, analyzed_us=analyzed_us, autoanalyzed_us=tally.autoanalyzed_us)
            self._urgent |= doubled or (not complete and has_grown(0.0, found.rows))
        else:
            self._unstored.pop(table_ref, None)
        if complete and not doubled:
            watch.not_before += min(_PAUSE_SECONDS_MAX, (self._now() - began) * _STEADY_PAUSE * len(self._candidates))

    # ---- storing ---------------------------------------------------------------------------------

    async def _flush(self) -> None:
        """Store and publish the new statistics in one batch, if any is urgent or enough time has passed."""
        waited = self._now() - self._stored_at
        if not self._unstored or not (self._urgent or waited >= self._drift_seconds):
            return
        if not self._urgent:
            calm = waited > 2 * self._drift_seconds + PATIENCE_SECONDS
            self._drift_seconds = SAMPLES_APART_SECONDS if calm else min(DRIFT_SECONDS_MAX, 2 * self._drift_seconds)
        self._urgent, self._stored_at = False, self._now()
        transaction = self._store.coordinator.begin(Isolation.READ_COMMITTED)
        try:
            written = await undone_by(self._write(transaction), transaction.rollback)
            await self._catalog.publisher.commit(transaction, statistics=written)
        except DatabaseError as error:
            log.debug("could not store statistics, will retry: %s", error)
            return
        for table_ref in written:
            self._unstored.pop(table_ref, None)
            self._track(table_ref)  # DDL may have run during the commit

    async def _write(self, transaction: Transaction) -> Renewals:
        """Write the new statistics. Skip a table if a running ANALYZE has locked its statistics row."""
        table_refs = sorted(self._unstored)
        locks = await transaction.lock(list(map(statistics_key, table_refs)), LockStrength.UPDATE, WaitPolicy.SKIP)
        await self._catalog.catch_up()  # drops from `_unstored` any table that another process has just analyzed
        written: dict[TablePlace, TableStatistics | None] = {}
        for table_ref, lock in zip(table_refs, locks, strict=True):
            yield_point()
            if lock.granted and table_ref in self._unstored:
                found = written[table_ref] = self._unstored[table_ref]
                if found is None:
                    transaction.delete(lock.key)
                else:
                    transaction.put(lock.key, encode_statistics(table_ref, found))
        return written
