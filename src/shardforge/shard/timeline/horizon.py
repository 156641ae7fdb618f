"""Computes the garbage collection horizon: the oldest row versions that the cluster still needs.

Each process reports its oldest read timestamp when it renews its lease. The controller combines these with the
protected timestamps of backups and replication slots, and returns the result in its response. Shard leaders then remove
only the versions that no reader at or above the horizon can see.

PURE.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import INFINITY, Timestamp
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader

PROTECTED_START: Final = meta_key("hold")


class ProtectedTimestamp(msgspec.Struct, frozen=True, array_like=True):
    """A row in the meta shard that protects versions from garbage collection for a backup or a replication slot."""

    timestamp: Timestamp
    expires_us: int
    """When the protection expires, as computed by `Oracle.expiry_us`."""
    versions: bool
    """If true, all versions are kept. Otherwise only the keys of deleted rows are retained."""
    renewed: Timestamp = Timestamp(0)
    """The timestamp from which the protection's lifetime is measured."""


decode_protected: Final = msgspec.msgpack.Decoder(ProtectedTimestamp).decode


class Horizon(msgspec.Struct, frozen=True, array_like=True):
    """What leaders may garbage-collect, and the state of the cluster's disks."""

    oldest: Timestamp = Timestamp(0)
    """No process or backup reads below this timestamp."""
    deletions_since: Timestamp = Timestamp(0)
    """The keys of rows deleted after this timestamp are retained. If 0, none are."""
    lacks_space: bool = False
    """Whether any disk is nearly full, which shortens the retention of old versions."""
    full: str = ""
    """Describes the disks that are so full that only deletes are accepted."""


def protected_in(meta: Reader) -> list[ProtectedTimestamp]:
    """The protected timestamps in the meta shard's engine."""
    return [
        decode_protected(value)
        for _, _, value in mvcc.scan(meta, PROTECTED_START, prefix_end(PROTECTED_START), INFINITY)
    ]


def horizon_of(
    readers: Iterable[Timestamp], protected: Sequence[ProtectedTimestamp], *, lacks_space: bool, full: str
) -> Horizon:
    """Compute the horizon from each process's oldest read timestamp and the protected timestamps."""
    oldest = min([*readers, *(one.timestamp for one in protected if one.versions)], default=Timestamp(0))
    deletions = min((one.timestamp for one in protected if not one.versions), default=Timestamp(0))
    return Horizon(oldest, deletions, lacks_space, full)
