"""Classifies a standby's failures to apply a backup: which to report, when to retry, and which mean corruption.

PURE.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from shardforge.backup.archive import Backup
from shardforge.backup.cluster import NO_WORKER
from shardforge.backup.standby.source import SILENCE_SECONDS, SourceError
from shardforge.backup.state import UnreadableError
from shardforge.errors import ConsensusError, DatabaseError, NetworkError, TransactionError

TRANSIENT_SECONDS: Final = 30.0
"""A lost leader, a lost lock or a busy worker is reported only after this time, because a retry usually succeeds."""
PAUSE_SECONDS_MAX: Final = 8
DAMAGE_SECONDS: Final = 60.0
"""The interval at which a standby with no other step retries a corrupt backup. An operator may have repaired it."""
_TRANSIENT_LIMITS: Final = {"file": (4, 2 * SILENCE_SECONDS), "passing": (3, TRANSIENT_SECONDS)}
"""The number of attempts and seconds for which each kind of failure counts as transient.

Time alone is not enough, because two failures may be far apart only because a step is long.
"""
_FILE_SQLSTATES: Final = ("XX001", "42501")
_UNFITTING: Final = "08P01"


def is_source_error(error: DatabaseError) -> bool:
    """Whether the error means that the backups cannot be read. The standby's own cluster is then not at fault."""
    return isinstance(error, SourceError | UnreadableError) or error.sqlstate == _UNFITTING


def is_passing(error: DatabaseError) -> bool:
    """Whether the error is transient, so that a retry is likely to succeed."""
    is_lost = isinstance(error, ConsensusError | NetworkError | TransactionError) and error.sqlstate != _UNFITTING
    return is_lost or error.sqlstate == NO_WORKER


def _kind_of(error: DatabaseError) -> str:
    if is_source_error(error):
        return "file" if isinstance(error, UnreadableError) else "place"
    return "passing" if is_passing(error) else "own"


class Failures:
    """Counts consecutive failed attempts."""

    def __init__(self) -> None:
        self._since_ns: dict[str, int] = {}
        self._counts: dict[str, int] = {}

    def add(self, error: DatabaseError, now_ns: int) -> bool:
        """Count a failure, and return whether failures of its kind have lasted too long to be transient."""
        kind = _kind_of(error)
        since_ns = self._since_ns.setdefault(kind, now_ns)
        self._counts[kind] = count = self._counts.get(kind, 0) + 1
        min_attempts, seconds = _TRANSIENT_LIMITS.get(kind, (2, SILENCE_SECONDS))
        return count >= min_attempts and now_ns - since_ns >= seconds * 1e9

    @property
    def pause_seconds(self) -> int:
        """The backoff before the next attempt."""
        return min(max(1, sum(self._counts.values()) // 2), PAUSE_SECONDS_MAX)


class Damage(NamedTuple):
    """The reason why a backup cannot be read, and when that was found."""

    reason: str
    found_ns: int

    def is_due(self, now_ns: int) -> bool:
        """Whether it is time to retry the backup."""
        return now_ns - self.found_ns >= DAMAGE_SECONDS * 1e9


def is_damaged(backup: Backup, error: UnreadableError, names: Mapping[str, int]) -> bool:
    """Whether a read failed because of the backup itself, whose manifest still exists. `names` lists its folder."""
    lacks_file = any(names.get(f"{backup.id}/{file.name}") != file.size for file in backup.files)
    return f"{backup.folder}/manifest" in names and (lacks_file or error.sqlstate in _FILE_SQLSTATES)
