"""Backups at intervals, each with every change since the one before. The controller and `backup run` share this loop.

A place that hangs is reported soon, but its attempt goes on. A request cannot be taken back, so a second attempt would
only take another thread, and could be overtaken by the writes of the first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from typing import Final, NamedTuple, Protocol

from shardforge.backup import creation, merging, upkeep
from shardforge.backup.archive import HEADER, Archive, Backup, moments, timeline_of
from shardforge.backup.cluster import Cluster
from shardforge.backup.ownership import ForeignPlaceError
from shardforge.backup.schedule.rules import PRUNE_SECONDS, Terms, pause_after, pruned_before
from shardforge.errors import ConsensusError, DatabaseError, StorageError
from shardforge.scheduler.waiting import Signal, cancel_all
from shardforge.shard.timeline.timeline import Timeline

PROBE_SECONDS: Final = 5.0
"""While an attempt takes longer than this, the place is asked for a small object again and again."""
ANSWER_SECONDS: Final = 15.0

Spans = tuple[tuple[int, int], ...]
"""The first and last times of what can be restored, in microseconds since 1970."""


class Listener(Protocol):
    """Learns what a series does. An error that it raises ends the series."""

    def opened(self, place: str) -> None:
        """The place has answered with its id."""
        ...

    def made(self, backup: Backup, spans: Spans) -> None:
        """A backup is finished."""
        ...

    def failed(self, error: DatabaseError, pause: float | None) -> None:
        """An attempt has failed, and the next one comes after `pause` seconds; None: it hangs, and goes on."""
        ...

    def pruned(self, removed: Sequence[str], spans: Spans) -> None:
        """The place was pruned."""
        ...

    def not_pruned(self, error: DatabaseError) -> None:
        """Pruning or merging has failed, which costs no backup."""
        ...


class _Wish(NamedTuple):
    """Somebody waits for a backup."""

    take_over: bool
    answer: asyncio.Future[Backup | DatabaseError]


class Series:
    """The backups of one cluster to one place."""

    def __init__(
        self,
        cluster: Cluster,
        open_archive: Callable[[], Awaitable[Archive]],
        terms: Terms,
        listener: Listener,
        wall_us: Callable[[], int],
        *,
        scheduled: bool = False,
    ) -> None:
        """`scheduled`: it runs in the controller, so whatever an earlier controller has begun is given up."""
        self.is_advancing = False
        """Whether an attempt is under way, and the place answers."""
        self._is_resting = False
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
        self._spans: Spans = ()
        self._failures = 0
        self._pruning: asyncio.Task[None] | None = None
        self._pruned_at = -inf
        self._merging: asyncio.Task[None] | None = None
        self._wishes: list[_Wish] = []
        self._changed = Signal()

    def change(self, terms: Terms) -> None:
        """Follow other terms from now on. A new interval begins with a backup, which has changes kept for so long."""
        if terms.every != self._terms.every:
            self._is_due = True
            self._changed.send()
        self._terms = terms

    def rest(self, *, is_resting: bool) -> None:
        """Make only the backups that somebody asks for, or go on at intervals."""
        if is_resting != self._is_resting:
            self._is_resting = is_resting
            self._changed.send()

    async def now(self, *, take_over: bool) -> Backup:
        """Have `run` make another attempt as soon as it can, and return its backup. Raises the attempt's error."""
        wish = _Wish(take_over, asyncio.get_running_loop().create_future())
        self._wishes.append(wish)
        self._changed.send()
        try:
            outcome = await wish.answer
        finally:
            self._wishes.remove(wish)
        if isinstance(outcome, DatabaseError):
            raise outcome
        return outcome

    async def run(self, age_seconds: float = inf) -> None:
        """Back up until cancelled. The last backup is `age_seconds` old."""
        since, is_lasting = self._now() - age_seconds, False
        try:
            while True:
                if self._is_resting and not self._waiting():
                    await self._changed.wait()
                    continue
                left = since + pause_after(self._terms, self._failures, is_lasting=is_lasting) - self._now()
                if left > 0 and not (self._is_due or self._waiting()) and await self._changed.wait(left):
                    continue
                wishes, since, self._is_due = self._waiting(), self._now(), False
                try:
                    backup = await self._watched(take_over=any(wish.take_over for wish in wishes))
                except DatabaseError as error:
                    self._failures += 1
                    since, is_lasting = self._now(), isinstance(error, ForeignPlaceError)
                    self._listener.failed(error, pause_after(self._terms, self._failures, is_lasting=is_lasting))
                    _answer(wishes, error)
                else:
                    self._failures = 0
                    self._listener.made(backup, self._spans)
                    _answer(wishes, backup)
                    self._begin_pruning(backup)
                    self._begin_merging()
        finally:
            _answer(self._wishes, ConsensusError("the backup was interrupted", hint="Try again in a moment."))
            await cancel_all([self._pruning, self._merging])

    def _waiting(self) -> list[_Wish]:
        return [wish for wish in self._wishes if not wish.answer.done()]

    # ---- one attempt -----------------------------------------------------------------------------

    async def _watched(self, *, take_over: bool) -> Backup:
        self.is_advancing = True
        attempt, watch = asyncio.create_task(self._attempt(take_over=take_over)), asyncio.create_task(self._watch())
        try:
            await asyncio.wait({attempt, watch}, return_when=asyncio.FIRST_COMPLETED)
            if watch.done():
                watch.result()
            return attempt.result()
        finally:
            self.is_advancing = False
            await cancel_all([attempt, watch])

    async def _attempt(self, *, take_over: bool) -> Backup:
        archive = await self._opened()
        backup = await creation.create(
            self._cluster, archive, take_over=take_over, keep_seconds=self._terms.held, scheduled=self._scheduled
        )
        if self._spans and self._spans[-1][1] == Timeline(backup.timeline).time_of(backup.since):
            self._spans = (*self._spans[:-1], (self._spans[-1][0], backup.time_us))
        else:
            self._spans = spans_of(await archive.backups())
        return backup

    async def _opened(self) -> Archive:
        """The archive. It is opened anew after a failure, and when somebody has emptied the place."""
        known = self._archive
        if known is not None and not self._failures and await known.place.get(HEADER) is not None:
            return known
        archive = await self._open_archive()
        if known is not None and known.header == archive.header:
            return known  # it remembers the manifests
        self._archive, self._spans = archive, ()
        self._is_open.set()
        self._listener.opened(archive.header.place)
        return archive

    async def _watch(self) -> None:
        """Report a place that does not answer, until cancelled. An upload tells nothing of itself for minutes."""
        while True:
            await asyncio.sleep(PROBE_SECONDS)
            probe = asyncio.create_task(self._probe())
            try:
                await asyncio.wait({probe}, timeout=ANSWER_SECONDS)
                if not probe.done():
                    self._report(StorageError(f"the place has not answered for {ANSWER_SECONDS:.0f} s"))
                await probe
                self.is_advancing = True
            except StorageError as error:
                self._report(error)
            finally:
                probe.cancel()

    async def _probe(self) -> None:
        await self._is_open.wait()  # until then the attempt's own first request is the probe
        assert self._archive is not None, "opened"
        await self._archive.place.get(HEADER)

    def _report(self, error: DatabaseError) -> None:
        self.is_advancing = False
        self._listener.failed(error, None)
        _answer(self._wishes, error)

    # ---- pruning and merging ---------------------------------------------------------------------

    def _begin_pruning(self, newest: Backup) -> None:
        """Prune beside the next backups, which must not wait for it."""
        if self._pruning is not None and self._pruning.done():
            self._pruning.result()  # a mistake of ours
            self._pruning = None
        if self._archive is not None and self._pruning is None and self._now() - self._pruned_at >= PRUNE_SECONDS:
            self._pruned_at = self._now()
            since = pruned_before(self._terms, newest.time_us, self._wall_us())
            self._pruning = asyncio.create_task(self._prune(self._archive, since))

    async def _prune(self, archive: Archive, since: int) -> None:
        try:
            removed = await upkeep.prune(archive, since)
            known = self._spans
            spans = spans_of(await archive.backups())
        except DatabaseError as error:
            self._listener.not_pruned(error)
            return
        if self._spans == known:  # else a backup has ended meanwhile, which the listing may lack
            self._spans = spans
        self._listener.pruned(removed, self._spans)

    def _begin_merging(self) -> None:
        """Merge beside the next backups. A merge that is under way also takes those."""
        if self._merging is not None and self._merging.done():
            self._merging.result()  # a mistake of ours
            self._merging = None
        if self._archive is not None and self._merging is None:
            self._merging = asyncio.create_task(self._merge(self._archive))

    async def _merge(self, archive: Archive) -> None:
        try:
            await merging.merge(archive)
        except DatabaseError as error:
            self._listener.not_pruned(error)


def spans_of(backups: Sequence[Backup]) -> Spans:
    """The times that some backups can restore."""
    timeline = timeline_of(backups)
    return tuple((timeline.time_of(first), timeline.time_of(last)) for first, last in moments(backups))


def _answer(wishes: Sequence[_Wish], outcome: Backup | DatabaseError) -> None:
    for wish in wishes:
        if not wish.answer.done():
            wish.answer.set_result(outcome)
