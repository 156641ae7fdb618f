"""Runs recurring background jobs.

Each job declares one round of work and its trigger. A shared runner repeats the rounds, and logs and counts failures.

    runner.start(Job("scrub", Lifetime.PROCESS, scrub.run, trigger=5.0), owner)

A round raises any error that it cannot handle. DatabaseError and OSError are expected. Any other exception is a bug and
is logged with its traceback, which fails a simulation. In both cases the runner backs off and retries without waiting
for the trigger, because the failed round may have consumed the triggering event.

Invariant: an error never ends a job, unless the job responds by stopping its owner.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ports import Clock
from shardforge.scheduler.waiting import Tasks
from shardforge.telemetry.jobs import JobStatus

FAILING_SECONDS: Final = 60.0
"""A job is reported as failing once all its rounds have failed for this long. An election or a restart takes less."""
RECOVERY_SECONDS: Final = 20.0
"""A job also counts as recovered once its next failure is overdue by this many seconds.

Waiting for a success is not enough, because a healthy round may run for days.
"""
FORGET_SECONDS: Final = 600.0
"""A failure that occurs this long after the previous one starts a new streak."""
LOG_SECONDS: Final = 60.0
"""The minimum interval between log lines for the same error of a job."""
_EXPECTED: Final = (DatabaseError, OSError, asyncio.CancelledError)
"""CancelledError comes from a future that a round was awaiting and that other code cancelled."""

log = logging.getLogger("shardforge.jobs")


class Lifetime(enum.StrEnum):
    """The scope whose end stops a job at the latest.

    An incarnation is one period in which the controller lists the process as alive. `CONTROLLER` lasts while this node
    leads the meta shard, and a tenure is one period in which it leads a given shard.
    """

    PROCESS = "process"
    INCARNATION = "incarnation"
    CONTROLLER = "controller"
    TENURE = "tenure"


@dataclass(frozen=True, slots=True)
class Job:
    """The declaration of a job. docs/reference/metrics.md lists the names."""

    name: str
    lifetime: Lifetime
    run: Callable[[], Awaitable[object]]
    """One round."""
    trigger: float | Callable[[], Awaitable[object]] | None
    """The delay in seconds before each round, or a function that returns when a round is due.

    Use 0 for a round that does its own waiting, and None for a job that ends after its first success.
    """
    _: KW_ONLY
    at_once: bool = False
    """Whether the first round runs without waiting for the trigger."""
    backoff: tuple[float, float] = (1.0, 10.0)
    """The initial and the maximum delay after a failure, in seconds."""
    end: Callable[[], Awaitable[object]] | None = None
    """Releases what the rounds have set up, when the job ends."""
    stop_owner: Callable[[], object] | None = None
    """For a job that is not safe to retry: a callback that stops the job's owner.

    It is called after a bug, or after any error if the job has no trigger. The job then ends.
    """
    subject: int = 0
    """Distinguishes jobs with the same name, for example by shard."""
    is_urgent: bool = False
    """Whether a single failure marks the cluster as degraded. Only the start and the end of a streak are logged."""


class _Streak(NamedTuple):
    """A run of consecutive failures: the times of the first and the last, and the current backoff delay."""

    first: float
    last: float
    pause: float
    lasted: float
    """How long the last failed round ran. The next failure is overdue once the next round has run twice as long."""
    is_urgent: bool = False

    def is_failing(self, now: float) -> bool:
        due = self.last + self.pause + 2 * self.lasted
        return (self.is_urgent or self.last - self.first >= FAILING_SECONDS) and now < due + RECOVERY_SECONDS


class Runner:
    """Runs the jobs of one node."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._statuses: dict[str, JobStatus] = {}
        self._streaks: dict[tuple[str, int], _Streak] = {}
        self._logged_at: dict[str, float] = {}

    def start(self, job: Job, owner: Tasks) -> asyncio.Task[None]:
        """Run a job until its owner ends, or its task is cancelled."""
        return owner.spawn(self._run(job), job.name)

    def statuses(self) -> list[JobStatus]:
        """The status of every job that this node has started, sorted by name."""
        self._forget_old_failures()
        failing = {name for (name, _), streak in self._streaks.items() if streak.is_failing(self._now())}
        return [replace(status, failing=name in failing) for name, status in sorted(self._statuses.items())]

    async def _run(self, job: Job) -> None:
        status = self._statuses.setdefault(job.name, JobStatus(job.name, job.lifetime.value))
        status.running += 1
        try:
            await self._repeat(job, status)
        finally:
            status.running -= 1
            if job.end is not None:
                await job.end()

    async def _repeat(self, job: Job, status: JobStatus) -> None:
        task, key, trigger = asyncio.current_task(), (job.name, job.subject), None if job.at_once else job.trigger
        assert task is not None, "`start` creates the task"
        while not task.cancelling():  # a round may swallow its cancellation, or replace it with an error
            try:
                if key in self._streaks:
                    await self._clock.sleep(self._streaks[key].pause)
                elif trigger:
                    await (trigger() if callable(trigger) else self._clock.sleep(trigger))
                await job.run()
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - it is logged and counted
                is_bug = not isinstance(error, _EXPECTED)
                if is_bug or not task.cancelling():
                    self._note_failure(job, error)
                if job.stop_owner is not None and (is_bug or job.trigger is None) and not task.cancelling():
                    job.stop_owner()
                    return  # keep the streak, so that the job's next instance backs off
            else:
                status.succeeded_us, trigger = self._clock.wall_us(), job.trigger
                if self._streaks.pop(key, None) and job.is_urgent:
                    log.warning('the job "%s" has recovered', job.name)
                if trigger is None:
                    return
        self._streaks.pop(key, None)
        raise asyncio.CancelledError

    def _note_failure(self, job: Job, error: BaseException) -> None:
        self._forget_old_failures()
        now, status, (min_backoff, max_backoff) = self._now(), self._statuses[job.name], job.backoff
        key = job.name, job.subject
        is_due = key not in self._streaks if job.is_urgent else now - self._logged_at.get(job.name, -inf) >= LOG_SECONDS
        first, last, pause, *_ = self._streaks.get(key, _Streak(now, now, 0.0, 0.0))
        lasted = max(0.0, now - last - pause)
        self._streaks[key] = _Streak(first, now, min(max(2 * pause, min_backoff), max_backoff), lasted, job.is_urgent)
        level, text = _level_and_text(error)
        if text != status.error or is_due:
            self._logged_at[job.name] = now
            level = level if now - first < FAILING_SECONDS else max(level, logging.WARNING)
            log.log(
                level, 'the job "%s" has failed: %s', job.name, text, exc_info=error if level == logging.ERROR else None
            )
        status.failures += 1
        status.error, status.failed_us = text, self._clock.wall_us()

    def _forget_old_failures(self) -> None:
        since = self._now() - FORGET_SECONDS
        self._streaks = {key: streak for key, streak in self._streaks.items() if streak.last > since}

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9


def _level_and_text(error: BaseException) -> tuple[int, str]:
    """The log level and the text of an error."""
    if not isinstance(error, _EXPECTED):
        return logging.ERROR, f"internal error ({type(error).__name__})"
    if isinstance(error, QueryError):
        return logging.WARNING, f"SQLSTATE {error.sqlstate}"  # its message may quote a row
    return logging.WARNING if isinstance(error, StorageError | OSError) else logging.INFO, str(error) or repr(error)
