"""How long a proof of a password has to wait, after wrong ones from the same address. PURE: the caller tells the time.

Each failure for a role doubles the pause before the next verdict for it. Many failures for any roles slow the whole
address, except for roles that have logged in from it: behind a proxy, all clients have one address. Nobody is locked
out, because anybody could then lock out others.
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
    failures: int
    at: float


class FailedLogins:
    """The recent outcomes, by address and role, and by address alone."""

    def __init__(self) -> None:
        self._records: dict[tuple[str, str | None], _Record] = {}

    def pause(self, host: str, user: str, now: float) -> float:
        """The seconds until the next verdict may be given."""
        own, shared = self._records.get((host, user[:_NAME_MAX])), self._records.get((host, None))
        if own is not None and not own.failures:
            return 0.0
        return max(_free_at(own, 0), _free_at(shared, FREE_FOR_AN_ADDRESS), now) - now

    def fail(self, host: str, user: str, now: float) -> None:
        """A proof was wrong."""
        for key in ((host, user[:_NAME_MAX]), (host, None)):
            before = self._records.get(key)
            recent = 0 if before is None or now - before.at > FORGIVEN_SECONDS else before.failures
            self._keep(key, _Record(recent + 1, now))

    def succeed(self, host: str, user: str, now: float) -> None:
        """A proof was right."""
        self._keep((host, user[:_NAME_MAX]), _Record(0, now))

    def _keep(self, key: tuple[str, str | None], record: _Record) -> None:
        self._records.pop(key, None)
        self._records[key] = record
        if len(self._records) > REMEMBERED_MAX:
            del self._records[next(iter(self._records))]


def _free_at(record: _Record | None, free: int) -> float:
    if record is None or record.failures <= free:
        return float("-inf")
    return record.at + min(PAUSE_SECONDS_MIN * 2.0 ** min(record.failures - free - 1, 16), PAUSE_SECONDS_MAX)
