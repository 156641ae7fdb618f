"""How long the verdict on a password waits after wrong ones from the same address. PURE: the caller passes the time.

Each failure for a role doubles the pause between it and the next verdict for that role. Many failures for any roles
slow the whole address, except for roles that have logged in from it: behind a proxy, all clients have one address.
For the same reason a success clears no failures, or a busy application would lift the throttle for a guesser.
"""

from __future__ import annotations

from typing import Final, NamedTuple

PAUSE_SECONDS_MIN: Final = 0.05
PAUSE_SECONDS_MAX: Final = 2.0
FREE_FOR_AN_ADDRESS: Final = 10
FORGIVEN_SECONDS: Final = 600.0
REMEMBERED_MAX: Final = 10_000
_NAME_MAX: Final = 64


class _Record(NamedTuple):
    failures: int = 0
    failed_at: float = float("-inf")
    has_logged_in: bool = False


_CLEAN: Final = _Record()


class FailedLogins:
    """The recent outcomes, by address and role, and by address alone."""

    def __init__(self) -> None:
        self._records: dict[tuple[str, str | None], _Record] = {}

    def pause(self, host: str, user: str, now: float) -> float:
        """The seconds until the next verdict may be given."""
        own = self._records.get((host, user[:_NAME_MAX]), _CLEAN)
        shared = _CLEAN if own.has_logged_in else self._records.get((host, None), _CLEAN)
        return max(_free_at(own, 0), _free_at(shared, FREE_FOR_AN_ADDRESS), now) - now

    def fail(self, host: str, user: str, now: float) -> None:
        """A proof was wrong."""
        for key in ((host, user[:_NAME_MAX]), (host, None)):
            before = self._records.get(key, _CLEAN)
            recent = 0 if now - before.failed_at > FORGIVEN_SECONDS else before.failures
            self._keep(key, before._replace(failures=recent + 1, failed_at=now))

    def succeed(self, host: str, user: str) -> None:
        """A proof was right."""
        key = host, user[:_NAME_MAX]
        self._keep(key, self._records.get(key, _CLEAN)._replace(has_logged_in=True))

    def _keep(self, key: tuple[str, str | None], record: _Record) -> None:
        self._records.pop(key, None)
        self._records[key] = record
        if len(self._records) > REMEMBERED_MAX:
            del self._records[next(iter(self._records))]


def _free_at(record: _Record, free: int) -> float:
    if record.failures <= free:
        return float("-inf")
    return record.failed_at + min(PAUSE_SECONDS_MIN * 2.0 ** min(record.failures - free - 1, 16), PAUSE_SECONDS_MAX)
