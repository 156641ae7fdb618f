"""Writes one process's audit log, and rejects audited work while the log cannot be written.

    await log.admit()       # before a line is numbered
    log.append(now_us, fields)
    await log.confirm()     # before the work takes effect or returns rows

A line that cannot be written stays queued until the file is writable again.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Final

from shardforge.errors import DatabaseError, StorageError
from shardforge.ports import AuditFile
from shardforge.scheduler.waiting import Signal
from shardforge.sql.session.shared.audit_quota import AnonymousQuota

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_HINT: Final = "Use another node. A superuser can repair logs/audit.log here, or turn monitoring.audit_required off."

log = logging.getLogger("shardforge.audit")
log.setLevel(logging.INFO)  # the node's log level must not silence it


class AuditLog:
    """The audit log. Without a `file` (an in-memory node), lines go to Python's logger and never block or fail."""

    def __init__(self, is_required: Callable[[], bool] = lambda: True) -> None:
        self.file: AuditFile | None = None
        self.used = Signal()
        """Signaled whenever work is queued for the file."""
        self._is_required = is_required
        self._dropped = 0
        """The number of lines dropped since the log last recorded a gap."""
        self._anonymous = AnonymousQuota()

    def append(self, now_us: int, fields: Mapping[str, object]) -> None:
        """Queue the fields as one JSON line. It is printable ASCII, so a user's text cannot inject a line break."""
        if self.file is None:
            log.info(_line(now_us, fields))
            return
        self.record_gap(now_us)
        self._dropped += not self.file.append(_line(now_us, fields))
        self.used.send()

    def append_anonymous(self, now_us: int, client: str, fields: Mapping[str, object]) -> None:
        """Queue a line for an unauthenticated client, or only count it if their quota is exhausted."""
        file, quota = self.file, self._anonymous
        size = len(_line(now_us, fields))
        if file is None or (not file.problem and quota.take(now_us, client, size, file.size, file.size_max)):
            self.append(now_us, fields)
        else:
            quota.omit(now_us, client)
            self.used.send()

    def record_gap(self, now_us: int, *, is_last: bool = False) -> None:
        """If the file is writable, log how many lines were dropped or omitted. `is_last` is set before closing."""
        file, quota = self.file, self._anonymous
        if not (self._dropped or quota.omitted) or file is None or file.problem:
            return
        if quota.omitted and (is_last or quota.is_summary_due(now_us, file.size, file.size_max)):
            what = {"audit_type": "SERVER", "class": "LOGIN", "command": "LOGIN", "outcome": "failed"}
            file.append(line := _line(now_us, what | quota.summary()))
            quota.summarized(len(line))
        if self._dropped:
            gap = {"audit_type": "SERVER", "class": "GAP", "command": "GAP", "lines": self._dropped}
            self._dropped = 0
            file.append(_line(now_us, gap))

    async def admit(self) -> None:
        """Wait for room in the queue. Raises: 53000."""
        if self.file is not None and (self.file.problem or self.file.is_full):
            await self.confirm()

    async def confirm(self) -> None:
        """Wait until the queued lines are in the file. If there are none, check that it is writable. Raises: 53000."""
        if self.file is not None:
            self.used.send()
            if (problem := await self.file.flush()) and self._is_required():
                raise unwritable(problem)


def unwritable(problem: str) -> StorageError:
    """Return the error for work that is rejected because the log cannot be written."""
    return StorageError(f"the audit log cannot be written: {problem}", "53000", hint=_HINT)


def _line(now_us: int, fields: Mapping[str, object]) -> str:
    timestamp = _EPOCH + timedelta(microseconds=now_us)
    return json.dumps({"timestamp": f"{timestamp:%Y-%m-%dT%H:%M:%S.%f}Z", **fields})


def sqlstate_of(error: BaseException) -> str:
    """Return a failure's SQLSTATE. Nothing else is logged, because the message may quote a secret."""
    if isinstance(error, DatabaseError):
        return error.sqlstate
    return "XX000" if isinstance(error, Exception) else "57014"
