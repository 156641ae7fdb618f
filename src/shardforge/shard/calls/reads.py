"""The calls that read rows at a timestamp, or the intents of a large transaction."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardforge.ids import Bounds, Timestamp
from shardforge.shard.calls.messages import Answer, Call, TxnCall
from shardforge.storage.engine import Pair
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap
from shardforge.storage.version_scan import Onward


class ReadKeys(Call["Found"], frozen=True, tag=1):
    """Asks for the version of each key at a timestamp. INFINITY asks for the newest."""

    keys: Sequence[bytes]
    timestamp: Timestamp


class Found(Answer, frozen=True, tag=103):
    """The versions of the first keys, at least of one."""

    versions: Sequence[Entry]
    unused: int = 0
    """Release 0.6.0 still sends this field, so no other one can take its place."""


class ScanSpans(Call["Scanned"], frozen=True, tag=2):
    """Asks for up to `most` rows of each span, and `rows_max` in all. Rows that fail the filter may be left out."""

    spans: Sequence[Bounds]
    timestamp: Timestamp
    reverse: bool
    most: int
    rows_max: int
    remote_filter: bytes = b""
    is_salvage: bool = False
    """Whether a quarantined shard answers too. `ScanPastDamage` cannot read backwards."""


class Scanned(Answer, frozen=True, tag=104):
    """For each of the first spans, its rows and the bound up to which it was read."""

    parts: Sequence[tuple[list[Pair], bytes]]
    unused: int = 0
    filtered: int = 0
    """The rows that were read, and left out because they fail the filter."""


class Sieve:
    """Tells whether a row is to be sent, as any filter does. A scan seeks past the keys of other tables by `onward`."""

    def __init__(self, passes: Callable[[bytes, bytes], bool], onward: Onward) -> None:
        self._passes = passes
        self.onward = onward

    def __call__(self, key: bytes, value: bytes) -> bool:
        """Whether the row with this key and value is to be sent."""
        return self._passes(key, value)


class ScanPastDamage(Call["Salvaged"], frozen=True, tag=23):
    """Asks for the first rows of a span, up to and past the first gap that damaged files have left."""

    start: bytes
    end: bytes
    timestamp: Timestamp


class Salvaged(Answer, frozen=True, tag=113):
    rows: list[Pair]
    gap: Gap | None
    reached: bytes


class IntentsIn(TxnCall["Intents"], frozen=True, tag=3):
    """Asks for what a large transaction has streamed into a span."""

    lock_epoch: Timestamp
    start: bytes
    end: bytes
    reverse: bool


class IntentsOn(TxnCall["Intents"], frozen=True, tag=22):
    """Asks for what it has streamed to keys. The answer has the first ones, and its `end` is the last of these."""

    keys: Sequence[bytes]
    lock_epoch: Timestamp | None = None
    """With it, a key need not have an intent."""


class Intents(Answer, frozen=True, tag=105):
    """All of them in the first part of the span."""

    start: bytes
    end: bytes
    values: dict[bytes, bytes | None]


class Close(Call["ClosedAt"], frozen=True, tag=6):
    """Closes a timestamp that was allocated before. Without `wait`, commits under way may close only an earlier one."""

    timestamp: Timestamp
    wait: bool
    spans: Sequence[Bounds] = ()
    """If there are any, it waits only for commits on their keys."""


class ClosedAt(Answer, frozen=True, tag=108):
    """Every commit up to the timestamp is in the entries up to the index."""

    timestamp: Timestamp
    index: int
