"""Manages a node's log files, their metrics, and the job that reports a failing audit log."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import Final

from shardforge.adapters.audit_file import ThreadAuditFile
from shardforge.adapters.logs import LogFiles
from shardforge.config.live import LiveConfig
from shardforge.node.metrics import MetricValues
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime, Runner
from shardforge.scheduler.waiting import Tasks
from shardforge.sql.session.shared.audit_log import AuditLog, unwritable
from shardforge.telemetry.counters import Labelled

POLL_SECONDS: Final = 0.5

log = logging.getLogger("shardforge.node")


class NodeLogs:
    """The logs in a node's data directory, while it has one."""

    def __init__(self, live: LiveConfig, audit: AuditLog, clock: Clock, jobs: Runner) -> None:
        self._live = live
        self._audit = audit
        self._clock = clock
        self._jobs = jobs
        self._tasks = Tasks()
        self._watching: asyncio.Task[None] | None = None
        self._files: LogFiles | None = None
        self._audit_file: ThreadAuditFile | None = None
        self._is_audit_used = False

    def open(self, folder: Path, prefix: str) -> None:
        """Write the logs into `folder`. `prefix` is prepended to each line on standard error."""
        monitoring = self._live.now.monitoring
        self._files = LogFiles(folder, monitoring.log_level, prefix, monitoring.log_max_size)
        self._audit.file = self._audit_file = ThreadAuditFile(folder / "audit.log", self._audit_max_bytes)
        if self._watching is None:
            poll = (POLL_SECONDS, POLL_SECONDS)
            job = Job("audit log", Lifetime.PROCESS, self._check_audit, self._audit_due, backoff=poll, is_urgent=True)
            self._watching = self._jobs.start(job, self._tasks)

    def _audit_max_bytes(self) -> int:
        return self._live.now.monitoring.audit_max_size

    async def _audit_due(self) -> None:
        if not self._is_audit_used:  # avoid wakeups on a node that audits nothing
            self._is_audit_used = await self._audit.used.wait()
        await self._clock.sleep(POLL_SECONDS)

    async def _check_audit(self) -> None:
        """Raise the audit file's write error, if it has one. Otherwise record any gap in the audit log.

        A failing job appears in system.log and in the cluster's health, even if the controller runs an older release.
        """
        if self._audit_file is not None and (problem := self._audit_file.problem):
            raise unwritable(problem)
        self._audit.record_gap(self._clock.wall_us())

    def metrics(self) -> MetricValues:
        """Metrics for monitoring."""
        if self._files is None or self._audit_file is None:
            return {}
        writers = [*self._files.writers, self._audit_file.writer]
        return {
            "log_file_failing": Labelled(("file",), {(one.name,): bool(one.problem) for one in writers}),
            "log_lines_dropped_total": Labelled(("file",), {(one.name,): one.dropped for one in writers}),
            "audit_log_bytes": self._audit_file.size,
            "audit_log_max_bytes": self._audit_max_bytes(),
        }

    async def stop(self) -> None:
        """Stop the job."""
        await self._tasks.stop()

    def close(self) -> None:
        """Flush the remaining lines, with a timeout, and close the files."""
        self._audit.record_gap(self._clock.wall_us(), is_last=True)
        if self._audit_file is not None and not self._audit_file.writer.close():
            log.error("the last lines of the audit log are lost: %s", self._audit_file.problem or "it is too slow")
        if self._files is not None:
            self._files.close()
        self._files = self._audit_file = self._audit.file = None
