"""The call by which an incremental backup reads a shard."""

from __future__ import annotations

from shardforge.ids import Timestamp
from shardforge.shard.calls.messages import Call, Portion


class ReadChangedPortion(Call[Portion], frozen=True, tag=57):
    """Like `ReadPortion`, but it may leave out the keys that have no version with after < timestamp <= until.

    The span has versions or remembered deletions. The caller has closed `until`.
    """

    start: bytes
    end: bytes
    count_max: int
    after: Timestamp
    until: Timestamp
