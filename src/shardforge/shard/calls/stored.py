"""Defines the calls that read or measure a shard's raw engine contents, for backups, samples and size estimates."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import Bounds, Timestamp
from shardforge.raft.messages import ConfState
from shardforge.shard.calls.messages import Answer, Call
from shardforge.storage.engine import Pair
from shardforge.storage.estimation import Amount
from shardforge.storage.tally import Tally


class LandmarksIn(Call["Landmarks"], frozen=True, tag=42):
    """Asks for roughly evenly spaced keys in the shard's part of a span, taken from the indexes of its data files."""

    start: bytes
    end: bytes


class Landmarks(Answer, frozen=True, tag=142):
    """The keys, in order."""

    keys: Sequence[bytes]


class PairsIn(Call["Pairs"], frozen=True, tag=5):
    """Reads the first key-value pairs in a span of raw engine keys."""

    start: bytes
    end: bytes
    count_max: int


class Pairs(Answer, frozen=True, tag=107):
    pairs: Sequence[Pair]


class ReadPortion(Call["Portion"], frozen=True, tag=50):
    """Reads the first key-value pairs in a span of raw engine keys, up to `count_max` or about a megabyte."""

    start: bytes
    end: bytes
    count_max: int


class ReadChangedPortion(Call["Portion"], frozen=True, tag=57):
    """Like `ReadPortion`, but may omit keys that have no version with after < timestamp <= until.

    The span covers row versions or retained deletions. The caller must have closed `until`.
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
    """Estimates the amount of data in some spans of the shard."""

    spans: Sequence[Bounds]
    remote_filter: bytes
    """A filter on keys that selects the rows to count. If empty, all rows count."""
    spans_in_all: int
    """The total number of spans that the caller sums. Their errors cancel out, so each needs a smaller sample."""
    enough: int = 0
    """If nonzero, the smallest sample is sufficient, and counting may stop once it reaches this number."""


class Measured(Answer, frozen=True, tag=151):
    amount: Amount


class AskTally(Call["Tallied"], frozen=True, tag=69):
    """Asks how many bytes the shard holds for some accounts (`encoding.accounts`)."""

    accounts: Sequence[bytes]


class Tallied(Answer, frozen=True, tag=169):
    """The size of each account in bytes."""

    tally: Tally


class Describe(Call["Description"], frozen=True, tag=7):
    """Asks for the shard's members, size and GC threshold."""


class Description(Answer, frozen=True, tag=109):
    members: ConfState
    size_bytes: int
    collected: Timestamp
