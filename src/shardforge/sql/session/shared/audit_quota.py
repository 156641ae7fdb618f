"""Limits how much of the audit log unauthenticated clients can fill. PURE: the caller passes the time.

A full log blocks all audited work, so the lines of such clients have a quota per interval and per file. Lines over the
quota are only counted, and reported in a summary line.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

INTERVAL_US: Final = 60_000_000
INTERVAL_BYTES: Final = 64 << 10
CLIENT_BYTES: Final = INTERVAL_BYTES // 4
"""The quota of one address per interval, so that a flood from one address cannot hide other clients."""
FILE_PART: Final = 32
FILE_BYTES_MAX: Final = 128 << 20
"""The quota per file is its maximum size divided by `FILE_PART`, up to this cap. Summaries may use as much again."""
CLIENTS_MAX: Final = 10
"""Maximum number of addresses listed in a summary."""


class AnonymousQuota:
    """Decides which lines of unauthenticated clients are written, and counts the others."""

    def __init__(self) -> None:
        self._started_us = 0
        self._bytes_by_client: Counter[str] = Counter()
        self._file_size = 0
        self._bytes_in_file = 0
        self.omitted = 0
        self._omitted_since_us = 0
        self._omitted_by_client: Counter[str] = Counter()

    def take(self, now_us: int, client: str, size: int, file_size: int, file_size_max: int) -> bool:
        """Charge a line of `size` bytes to the quota. Returns False if it does not fit."""
        if not 0 <= now_us - self._started_us < INTERVAL_US:
            self._started_us, self._bytes_by_client = now_us, Counter()
        used = self._bytes_by_client
        if used[client] + size > CLIENT_BYTES or used.total() + size > INTERVAL_BYTES:
            return False
        if self._used_in(file_size) + size > _file_quota(file_size_max):
            return False
        used[client] += size
        self._bytes_in_file += size
        return True

    def omit(self, now_us: int, client: str) -> None:
        """Count a line that is not written."""
        if not self.omitted:
            self._omitted_since_us = now_us
        self.omitted += 1
        if client in self._omitted_by_client or len(self._omitted_by_client) < CLIENTS_MAX:
            self._omitted_by_client[client] += 1

    def is_summary_due(self, now_us: int, file_size: int, file_size_max: int) -> bool:
        """Whether lines have been omitted for a full interval, and the file has room for a summary."""
        is_recent = 0 <= now_us - self._omitted_since_us < INTERVAL_US
        return not is_recent and self._used_in(file_size) < 2 * _file_quota(file_size_max)

    def summary(self) -> dict[str, object]:
        """The fields that report the omitted lines."""
        return {"count": self.omitted, "clients": dict(self._omitted_by_client)}

    def summarized(self, size: int) -> None:
        """Record that a summary of `size` bytes was written."""
        self._bytes_in_file += size
        self.omitted, self._omitted_by_client = 0, Counter()

    def _used_in(self, file_size: int) -> int:
        if file_size < self._file_size:  # the file has been rotated
            self._bytes_in_file = 0
        self._file_size = file_size
        return self._bytes_in_file


def _file_quota(file_size_max: int) -> int:
    return min(file_size_max // FILE_PART, FILE_BYTES_MAX) if file_size_max else FILE_BYTES_MAX
