"""The calls that read or measure a shard's engine as it is, for backups, samples and sizes."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import Bounds, Timestamp
from shardforge.raft.messages import ConfState
from shardforge.shard.calls.messages import Answer, Call
from shardforge.storage.engine import Pair
from shardforge.storage.estimation import Amount
from shardforge.storage.tally import Tally


class LandmarksIn(Call["Landmarks"], frozen=True, tag=42):
    """Asks for keys that lie about evenly in the shard's part of a span, by the indexes of its files."""

    start: bytes
    end: bytes


class Landmarks(Answer, frozen=True, tag=142):
    """The keys, in order."""

    keys: Sequence[bytes]


class PairsIn(Call["Pairs"], frozen=True, tag=5):
    """Asks for the first pairs of a span of the engine's own keys."""

    start: bytes
    end: bytes
    count_max: int


class Pairs(Answer, frozen=True, tag=107):
    pairs: Sequence[Pair]


class ReadPortion(Call["Portion"], frozen=True, tag=50):
    """Asks for the first pairs of a span of the engine's own keys: `count_max`, or about a megabyte."""

    start: bytes
    end: bytes
    count_max: int


class ReadChangedPortion(Call["Portion"], frozen=True, tag=57):
    """Like `ReadPortion`, but it may leave out the keys that have no version with after < timestamp <= until.

    The span has versions or remembered deletions. The caller has closed `until`.
    """

    start: bytes
    end: bytes
    count_max: int
    after: Timestamp
    until: Timestamp


class Portion(Answer, frozen=True, tag=150):
    pairs: Sequence[Pair]
    more: bool


class Measure(Call["Measured"], frozen=True, tag=51):
    """Asks about how much some spans of the shard hold."""

    spans: Sequence[Bounds]
    remote_filter: bytes
    """It tells by the key which rows count; empty: all do."""
    spans_in_all: int
    """The number of spans that the caller adds up. Their errors cancel out, so each needs a smaller sample."""
    enough: int = 0
    """If this is not 0, the smallest sample will do, and the count may stop once it has reached this number."""


class Measured(Answer, frozen=True, tag=151):
    amount: Amount


class AskTally(Call["Tallied"], frozen=True, tag=69):
    """Asks how many bytes the shard holds for some accounts (`encoding.accounts`)."""

    accounts: Sequence[bytes]


class Tallied(Answer, frozen=True, tag=169):
    """The bytes of the accounts."""

    tally: Tally


class Describe(Call["Description"], frozen=True, tag=7):
    """Asks for a `Description`."""


class Description(Answer, frozen=True, tag=109):
    members: ConfState
    size_bytes: int
    collected: Timestamp
