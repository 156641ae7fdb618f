"""Defines the batch that an engine writes atomically: a sequence of single pairs and of whole commits' versions. PURE.

A commit's writes stay in the form that they have in the log. The engine builds each version's key only as it writes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import final

from shardforge.ids import Timestamp
from shardforge.storage import mvcc
from shardforge.storage.engine import Write


@final
class Versions:
    """New versions of several user keys at one timestamp. A value of None writes a tombstone."""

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
        """The total size of the values in bytes."""
        self.row_suffix = mvcc.row_suffix(timestamp)
        self.tombstone_suffix = mvcc.newest_suffix(timestamp) if deletes else b""


type Batch = Sequence[Write | Versions]


def pairs_of(batch: Batch) -> list[Write]:
    """Expand a batch into plain engine writes, one for each version."""
    pairs: list[Write] = []
    for part in batch:
        if isinstance(part, Versions):
            pairs += [mvcc.put_version(key, part.timestamp, value) for key, value in part.writes]
        else:
            pairs.append(part)
    return pairs


def size_of(batch: Batch) -> int:
    """Return the total size of a batch's values in bytes."""
    size = 0
    for part in batch:
        if isinstance(part, Versions):
            size += part.size
        elif (value := part[1]) is not None:
            size += len(value)
    return size
