"""A batch is what an engine writes at once: single pairs, and the versions of whole commits, in one order. PURE.

A commit's writes stay as the log has them. An engine makes each version's key at the moment in which it takes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import final

from shardforge.ids import Timestamp
from shardforge.storage import mvcc
from shardforge.storage.engine import Write


@final
class Versions:
    """The versions that some user keys get at one timestamp. A value of None makes a tombstone."""

    def __init__(self, writes: Sequence[Write], timestamp: Timestamp) -> None:
        self.writes: list[Write] = list(writes)
        self.timestamp = timestamp
        size, deletes = 0, False
        for _, value in self.writes:
            if value is None:
                deletes = True
            else:
                size += len(value)
        self.size = size
        """The bytes of all values."""
        self.row_suffix = mvcc.row_suffix(timestamp)
        self.tombstone_suffix = mvcc.newest_suffix(timestamp) if deletes else b""


type Batch = Sequence[Write | Versions]


def pairs_of(batch: Batch) -> list[Write]:
    """The batch with each version as a pair of the engine."""
    pairs: list[Write] = []
    for part in batch:
        if isinstance(part, Versions):
            pairs += [mvcc.put_version(key, part.timestamp, value) for key, value in part.writes]
        else:
            pairs.append(part)
    return pairs


def size_of(batch: Batch) -> int:
    """The bytes of a batch's values."""
    size = 0
    for part in batch:
        if isinstance(part, Versions):
            size += part.size
        elif (value := part[1]) is not None:
            size += len(value)
    return size
