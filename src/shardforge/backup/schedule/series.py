"""The loop (*series*) that makes backups at intervals, each with every change since the previous one.

Both the controller and `backup run` use it. Each iteration waits for the interval or an on-demand request, opens the
destination, makes one backup, and reports the outcome to a `Listener`. After a success it starts the *chores*, which
run concurrently with the loop: finishing a full backup, merging and pruning. After a failure it backs off.

A hanging destination is reported quickly, but the attempt is not abandoned. A request cannot be cancelled, so a second
attempt would only occupy another thread, and the first attempt's writes could arrive after those of the second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import inf
from typing import Final, Protocol

from shardforge import unpatched
from shardforge.backup import creation, merging, upkeep
from shardforge.backup.archive import Archive, Backup, Survey, chain, moments, timeline_of
from shardforge.backup.cluster import Cluster, scheduled_protection
from shardforge.backup.destination import NoDestinationError
from shardforge.backup.layout import HEADER
from shardforge.backup.ownership import ForeignDestinationError, is_owner
from shardforge.backup.schedule.chores import CHAIN, FULL, MERGING, PRUNING, Chore, Pace
from shardforge.backup.schedule.rules import PRUNE_SECONDS, Terms, is_relisting_due, next_attempt_delay, prune_cutoff
from shardforge.errors import ConsensusError, DatabaseError, QueryError, StorageError
from shardforge.scheduler.waiting import Signal, Tasks, cancel_all, spawn
from shardforge.shard.timeline.timeline import Timeline

PROBE_SECONDS: Final = 5.0
"""While an attempt is running, the destination is probed at this interval by reading a small object."""
ANSWER_SECONDS: Final = 15.0
KEY_FILE_SECONDS: Final = 2.0
"""The interval at which the key file is checked between backups."""

Spans = tuple[tuple[int, int], ...]
"""The first and last time of each restorable range, in microseconds since 1970."""
_Wish = asyncio.Future[Backup | DatabaseError]
"""The future of a caller that is waiting for an on-demand backup."""


class Listener(Protocol):
    """Receives the events of a series. An exception from a callback ends the series."""

    def opened(self, place: str) -> None:
        """The destination has been opened, and has this id."""
        ...

    def made(self, backup: Backup, spans: Spans) -> None:
        """A backup has finished. If it is a concurrent full backup, it is not the newest one."""
        ...

    def failed(self, error: DatabaseError, pause: float | None) -> None:
        """An attempt has failed, and is retried after `pause` seconds.

        `pause` is None if the attempt hangs and is still running.
        """
        ...

    def pruned(self, removed: Sequence[str], spans: Spans) -> None:
        """The destination has been pruned."""
        ...

    def chore_ended(self, chore: str, error: DatabaseError | None) -> None:
        """A chore has failed, or is healthy if `error` is None. A failed chore does not stop the backups."""
        ...


class Series:
    """The periodic backups of one cluster to one destination."""

    def __init__(
        self,
        cluster: Cluster,
        open_archive: Callable[[], Awaitable[Archive]],
        terms: Terms,
        listener: Listener,
        wall_us: Callable[[], int],
        *,
        scheduled: bool = False,
        place: str = "",
    ) -> None:
        """`scheduled` means that the series runs in the controller, so earlier controllers' attempts are abandoned.

        `place` is the id that the destination must have. By default it is the id found when the destination is first
        opened.
        """
        self.is_advancing = False
        """Whether an attempt is running and making progress, and the destination responds."""
        self._is_paused = False
        self._terms = terms
        self._is_due = False
        self._cluster = cluster
        self._open_archive = open_archive
        self._listener = listener
        self._wall_us = wall_us
        self._scheduled = scheduled
        self._now = asyncio.get_running_loop().time
        self._archive: Archive | None = None
        self._is_open = asyncio.Event()
        self._key_watch: asyncio.Task[None] | None = None
        self._listed_at = self._now()
        self._place = place
        self._unusable: set[str] = set()
        self._failures = 0
        self._tasks = Tasks()
        self._full = Chore(FULL, self._tasks, listener.chore_ended)
        self._pruning = Chore(PRUNING, self._tasks, listener.chore_ended, PRUNE_SECONDS)
        self._merging = Chore(MERGING, self._tasks, listener.chore_ended)
        self._chores = (self._full, self._pruning, self._merging)
        self._requests: list[_Wish] = []
        self._changed = Signal()

    @property
    def full_stuck_seconds(self) -> float | None:
        """How long the concurrent full backup has been failing or stalled without storing a file."""
        since = self._full.failing_since
        return None if since is None else self._now() - since

    def change(self, terms: Terms) -> None:
        """Apply new parameters.

        A new interval triggers a backup, which makes the cluster retain changes long enough.
        """
        if terms.every != self._terms.every:
            self._is_due = True
            self._changed.send()
        if terms.keep != self._terms.keep:
            self._pruning.reset_backoff()
        self._terms = terms

    def rest(self, *, is_resting: bool) -> None:
        """Pause or resume the series.

        While it is paused, only on-demand backups run, because another cluster may soon own the destination.
        """
        if is_resting != self._is_paused:
            self._is_paused = is_resting
            for chore in self._chores if is_resting else ():
                chore.cancel()
            self._changed.send()

    async def now(self) -> Backup:
        """Make `run` start an attempt as soon as possible, and return its backup. Raises the attempt's error."""
        request: _Wish = asyncio.get_running_loop().create_future()
        self._requests.append(request)
        self._changed.send()
        try:
            outcome = await request
        finally:
            self._requests.remove(request)
        if isinstance(outcome, DatabaseError):
            raise outcome
        return outcome

    async def run(self, age_seconds: float = inf) -> None:
        """Back up until cancelled. The last backup is `age_seconds` old."""
        since, is_lasting = self._now() - age_seconds, False
        try:
            while True:
                if self._is_paused and not self._waiting():
                    await self._changed.wait()
                    continue
                remaining = since + next_attempt_delay(self._terms, self._failures, is_lasting=is_lasting) - self._now()
                if remaining > 0 and not (self._is_due or self._waiting()) and await self._changed.wait(remaining):
                    continue
                requests, since, self._is_due = self._waiting(), self._now(), False
                try:
                    archive, backup, survey = await self._watched()
                except DatabaseError as error:
                    self._failures += 1
                    since, is_lasting = self._now(), isinstance(error, ForeignDestinationError)
                    self._listener.failed(error, next_attempt_delay(self._terms, self._failures, is_lasting=is_lasting))
                    _answer(requests, error)
                    if isinstance(error, StorageError) and self._archive and self._terms.keep and not self._is_paused:
                        self._pruning.begin(partial(self._make_room, self._archive))
                else:
                    if self._failures:  # pruning may have failed for the same reason
                        self._pruning.reset_backoff()
                    self._failures = 0
                    self._listener.made(backup, _intact_spans(archive, survey))
                    _answer(requests, backup)
                    self._report_corruption(archive, survey)
                    if not self._is_paused:
                        self._start_chores(archive, backup)
        finally:
            _answer(self._requests, ConsensusError("the backup was interrupted", hint="Try again in a moment."))
            await self._tasks.stop()

    def _waiting(self) -> list[_Wish]:
        return [request for request in self._requests if not request.done()]

    # ---- one attempt -----------------------------------------------------------------------------

    async def _watched(self) -> tuple[Archive, Backup, Survey]:
        self.is_advancing, pace = True, Pace()
        attempt = spawn(self._attempt(pace))
        watch = spawn(self._watch(pace))
        try:
            await asyncio.wait({attempt, watch}, return_when=asyncio.FIRST_COMPLETED)
            if watch.done():
                watch.result()
            return attempt.result()
        finally:
            self.is_advancing = False
            await cancel_all([attempt, watch])

    async def _attempt(self, pace: Pace) -> tuple[Archive, Backup, Survey]:
        archive = await self._opened()
        objects = sum(len(folder.names.sizes) for folder in (await archive.remembered()).folders.values())
        if is_relisting_due(objects, self._now() - self._listed_at):
            await archive.survey()
            self._listed_at = self._now()
        backup = await creation.create(
            self._cluster,
            archive,
            keep_seconds=self._terms.held,
            scheduled=self._scheduled,
            in_series=True,
            on_full=self._full.reset_backoff,
            progress=pace.tell,
        )
        return archive, backup, await archive.remembered()

    async def _opened(self) -> Archive:
        """Return the archive, reopening it after a failure. Raises 58P01 if the destination's id has changed.

        A folder whose mount is missing looks like a new destination. Backups written there would be lost with this
        machine.
        """
        if self._archive is not None and await self._archive.has_old_keys():
            self._archive = None
            self._is_open.clear()
            await cancel_all([self._key_watch, *(chore.task for chore in self._chores)])  # they use the old key
        cached = self._archive
        if cached is not None and not self._failures and await cached.is_there():
            return cached
        try:
            archive = await self._open_archive()
        except NoDestinationError as error:
            if cached is not None and await cached.revive():
                return cached
            raise self._wrong_destination_error(error.message) from error
        if self._place not in ("", archive.header.place):
            raise self._wrong_destination_error("the destination holds different backups than before")
        if cached is not None and cached.header == archive.header:
            return cached  # it has the manifests cached
        self._archive, self._place = archive, archive.header.place
        self._is_open.set()
        self._listener.opened(self._place)
        if archive.header.encrypted:
            self._key_watch = self._tasks.spawn(self._watch_keys(archive), "the key file")
        return archive

    async def _watch_keys(self, archive: Archive) -> None:
        """Trigger a backup when the key file changes. It starts using a new key, or reveals that the file is wrong."""
        while True:
            await unpatched.sleep(KEY_FILE_SECONDS)
            if await archive.has_old_keys():
                self._is_due = True
                self._changed.send()

    def _wrong_destination_error(self, message: str) -> QueryError:
        anew = "RESET backup.destination and set it again" if self._scheduled else "start the command again"
        return QueryError(message, "58P01", hint=f"A mount may be missing. To start over at this destination, {anew}.")

    async def _watch(self, pace: Pace) -> None:
        """Report an unresponsive destination or a stalled attempt, until cancelled."""
        while True:
            await unpatched.sleep(PROBE_SECONDS)
            probe = spawn(self._probe())
            try:
                await asyncio.wait({probe}, timeout=ANSWER_SECONDS)
                if not probe.done():
                    self._report(StorageError(f"the destination has not responded for {ANSWER_SECONDS:.0f} s"))
                await probe
                if (stall := pace.stall()) is not None:
                    raise stall
                self.is_advancing = True
            except StorageError as error:
                self._report(error)
            finally:
                probe.cancel()

    async def _probe(self) -> None:
        await self._is_open.wait()  # until then, the attempt's own first request serves as the probe
        assert self._archive is not None, "opened"
        await self._archive.place.get(HEADER)

    def _report(self, error: DatabaseError) -> None:
        self.is_advancing = False
        self._listener.failed(error, None)
        _answer(self._requests, error)

    # ---- chores ----------------------------------------------------------------------------------

    def _report_corruption(self, archive: Archive, survey: Survey) -> None:
        """Report corruption when it is first found, and for as long as the newest backup depends on it."""
        new, self._unusable = sorted(survey.unusable.keys() - self._unusable), set(survey.unusable)
        if new:
            self._listener.chore_ended(CHAIN, StorageError(survey.unusable[new[0]], "XX001"))
        needed = chain(survey.usable, survey.usable[-1]) if archive.damaged and survey.usable else []
        errors = (archive.damaged[backup.folder] for backup in needed if backup.folder in archive.damaged)
        self._listener.chore_ended(CHAIN, next(errors, None))

    def _start_chores(self, archive: Archive, newest: Backup) -> None:
        """Start the chores. The newest backup has just proved that this cluster still owns the destination."""
        self._full.begin(partial(self._finish_full, archive, newest))
        since = prune_cutoff(self._terms, newest.time_us, self._wall_us())
        self._pruning.begin(partial(self._prune, archive, since))
        sleep_factor = merging.NODE_SLEEP_FACTOR if self._scheduled else 0.0
        self._merging.begin(partial(merging.merge, archive, sleep_factor))  # a running merge picks up new backups too

    async def _finish_full(self, archive: Archive, newest: Backup) -> None:
        pace = Pace()
        task = spawn(
            creation.finish_full(
                self._cluster, archive, newest, scheduled=self._scheduled, progress=pace.tell, on_file=self._full.works
            )
        )
        try:
            while not (await asyncio.wait({task}, timeout=PROBE_SECONDS))[0]:
                if (stall := pace.stall()) is not None:
                    self._full.fails(stall)
        finally:
            await cancel_all([None if task.done() else task])
        if (backup := task.result()) is not None:
            self._listener.made(backup, _intact_spans(archive, await archive.remembered()))

    async def _make_room(self, archive: Archive) -> None:
        """Prune after a backup failed with any storage error, because stores have no common error for being full."""
        backups, name = (await archive.recent()).usable, archive.header.place
        hold = (scheduled_protection(name) if self._scheduled else f"{name}+") + archive.token()
        held = await self._cluster.hold(hold)
        await self._cluster.release(hold)
        if await is_owner(archive, backups, held):
            cluster_us = Timeline(held.timeline).time_of(held.timestamp)
            await self._prune(archive, prune_cutoff(self._terms, cluster_us, self._wall_us()))

    async def _prune(self, archive: Archive, since: int) -> None:
        if removed := await upkeep.prune(archive, since):
            self._listener.pruned(removed, _intact_spans(archive, await archive.remembered()))


def _intact_spans(archive: Archive, survey: Survey) -> Spans:
    """Return the time ranges that can be restored without a backup that is known to be corrupt."""
    damaged, lost = archive.damaged, set[str]()
    for backup in survey.usable:
        if backup.folder in damaged or backup.base in lost:
            lost.add(backup.id)
    return spans_of([backup for backup in survey.usable if backup.id not in lost])


def spans_of(backups: Sequence[Backup]) -> Spans:
    """Return the time ranges that the backups can restore."""
    timeline = timeline_of(backups)
    return tuple((timeline.time_of(first), timeline.time_of(last)) for first, last in moments(backups))


def _answer(requests: Sequence[_Wish], outcome: Backup | DatabaseError) -> None:
    for request in requests:
        if not request.done():
            request.set_result(outcome)
