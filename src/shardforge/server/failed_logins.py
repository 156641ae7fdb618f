"""Computes the throttling delay for logins after wrong passwords from the same address.

Each failure for a role doubles the delay before the next attempt for that role is checked. Many failures across roles
slow down the whole address. Roles that have already logged in from the address are exempt from that, because behind a
proxy all clients share one address. A success does not clear the failures, because a busy application behind the same
proxy would then lift the throttle for an attacker.

PURE: the caller passes in the time.
"""

from __future__ import annotations

from typing import Final, NamedTuple

PAUSE_SECONDS_MIN: Final = 0.05
PAUSE_SECONDS_MAX: Final = 2.0
FREE_FAILURES_PER_ADDRESS: Final = 10
"""The number of failures, across all roles, before a whole address is throttled."""
FORGIVEN_SECONDS: Final = 600.0
REMEMBERED_MAX: Final = 10_000
_NAME_MAX: Final = 64


class _Record(NamedTuple):
    failures: int = 0
    failed_at: float = float("-inf")
    has_logged_in: bool = False


_CLEAN: Final = _Record()


class FailedLogins:
    """The recent login outcomes, by address and role, and by address alone."""

    def __init__(self) -> None:
        self._records: dict[tuple[str, str | None], _Record] = {}

    def pause(self, host: str, user: str, now: float) -> float:
        """Return the number of seconds until the next attempt may be judged."""
        role_record = self._records.get((host, user[:_NAME_MAX]), _CLEAN)
        shared = _CLEAN if role_record.has_logged_in else self._records.get((host, None), _CLEAN)
        return max(_throttled_until(role_record, 0), _throttled_until(shared, FREE_FAILURES_PER_ADDRESS), now) - now

    def fail(self, host: str, user: str, now: float) -> None:
        """Record a failed attempt."""
        for key in ((host, user[:_NAME_MAX]), (host, None)):
            before = self._records.get(key, _CLEAN)
            recent = 0 if now - before.failed_at > FORGIVEN_SECONDS else before.failures
            self._store(key, before._replace(failures=recent + 1, failed_at=now))

    def succeed(self, host: str, user: str) -> None:
        """Record a successful attempt."""
        key = host, user[:_NAME_MAX]
        self._store(key, self._records.get(key, _CLEAN)._replace(has_logged_in=True))

    def _store(self, key: tuple[str, str | None], record: _Record) -> None:
        self._records.pop(key, None)
        self._records[key] = record
        if len(self._records) > REMEMBERED_MAX:
            del self._records[next(iter(self._records))]


def _throttled_until(record: _Record, free: int) -> float:
    if record.failures <= free:
        return float("-inf")
    return record.failed_at + min(PAUSE_SECONDS_MIN * 2.0 ** min(record.failures - free - 1, 16), PAUSE_SECONDS_MAX)
