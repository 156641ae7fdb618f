"""Defines the calls that read rows at a timestamp, and those that read a large transaction's own intents."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardforge.ids import Bounds, Timestamp
from shardforge.shard.calls.messages import Answer, Call, TxnCall
from shardforge.storage.engine import Pair
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap
from shardforge.storage.version_scan import Interleaved


class ReadKeys(Call["Found"], frozen=True, tag=1):
    """Asks for the version of each key at a timestamp. INFINITY asks for the newest."""

    keys: Sequence[bytes]
    timestamp: Timestamp


class Found(Answer, frozen=True, tag=103):
    """The versions for a non-empty prefix of the requested keys."""

    versions: Sequence[Entry]
    unused: int = 0
    """Release 0.6.0 still sends this field, so its position cannot be reused."""


class ScanSpans(Call["Scanned"], frozen=True, tag=2):
    """Reads up to `most` rows of each span, and `rows_max` in total. Rows that fail the filter may be omitted."""

    spans: Sequence[Bounds]
    timestamp: Timestamp
    reverse: bool
    most: int
    rows_max: int
    remote_filter: bytes = b""
    is_salvage: bool = False
    """Whether a quarantined shard should serve the call too. Needed because `ScanPastDamage` cannot scan backwards."""


class Scanned(Answer, frozen=True, tag=104):
    """For a prefix of the requested spans, the rows of each and the bound up to which it was read."""

    parts: Sequence[tuple[list[Pair], bytes]]
    unused: int = 0
    filtered: int = 0
    """The number of rows that were read but rejected by the filter."""


class Sieve:
    """A row filter that also provides `interleaved`, which lets a scan seek past the keys of other tables."""

    def __init__(self, passes: Callable[[bytes, bytes], bool], interleaved: Interleaved) -> None:
        self._passes = passes
        self.interleaved = interleaved

    def __call__(self, key: bytes, value: bytes) -> bool:
        """Return whether the row should be sent."""
        return self._passes(key, value)


class ScanPastDamage(Call["Salvaged"], frozen=True, tag=23):
    """Reads the first rows of a span, continuing past the first gap caused by corrupt files."""

    start: bytes
    end: bytes
    timestamp: Timestamp


class Salvaged(Answer, frozen=True, tag=113):
    rows: list[Pair]
    gap: Gap | None
    reached: bytes


class IntentsIn(TxnCall["Intents"], frozen=True, tag=3):
    """Reads the intents that a large transaction has streamed into a span."""

    lock_epoch: Timestamp
    start: bytes
    end: bytes
    reverse: bool


class IntentsOn(TxnCall["Intents"], frozen=True, tag=22):
    """Reads the intents that a large transaction has streamed to specific keys.

    The response covers a prefix of the keys, and its `end` is the last key covered.
    """

    keys: Sequence[bytes]
    lock_epoch: Timestamp | None = None
    """If set, a key without an intent is not an error."""


class Intents(Answer, frozen=True, tag=105):
    """All of the transaction's intents in the first part of the requested span."""

    start: bytes
    end: bytes
    values: dict[bytes, bytes | None]


class Close(Call["ClosedAt"], frozen=True, tag=6):
    """Closes an already allocated timestamp, which guarantees that no more commits will appear at or before it.

    Without `wait`, pending commits may force the leader to return an earlier timestamp.
    """

    timestamp: Timestamp
    wait: bool
    spans: Sequence[Bounds] = ()
    """If not empty, wait only for commits that touch these spans."""


class ClosedAt(Answer, frozen=True, tag=108):
    """The log entries up to `index` contain every commit up to `timestamp`."""

    timestamp: Timestamp
    index: int
