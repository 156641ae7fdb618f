"""Which old versions the cluster still needs. Every process learns it with each renewal of its membership. PURE."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import INFINITY, Timestamp
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader

HOLDS_START: Final = meta_key("hold")


class ProtectedTimestamp(msgspec.Struct, frozen=True, array_like=True):
    """A backup's row in the meta shard: which versions are kept, and until when (`txn.holds`)."""

    timestamp: Timestamp
    expires_us: int
    """The hold's end, as `Oracle.expiry_us` gives it."""
    versions: bool
    """All versions; else only which rows were deleted."""
    renewed: Timestamp = Timestamp(0)
    """The timestamp from which its time counts."""


decode_hold: Final = msgspec.msgpack.Decoder(ProtectedTimestamp).decode


class Horizon(msgspec.Struct, frozen=True, array_like=True):
    """What leaders may remove, and whether the disks have room."""

    oldest: Timestamp = Timestamp(0)
    """No process and no backup reads below it."""
    deletions_since: Timestamp = Timestamp(0)
    """The keys of rows deleted after it are remembered; 0: of none."""
    lacks_space: bool = False
    """Whether some disk is nearly full. Retention gives way then."""
    full: str = ""
    """Which disks are so full that only deletes go on."""


def holds_in(meta: Reader) -> list[ProtectedTimestamp]:
    """The holds in the meta shard's engine."""
    return [decode_hold(value) for _, _, value in mvcc.scan(meta, HOLDS_START, prefix_end(HOLDS_START), INFINITY)]


def horizon_of(
    readers: Iterable[Timestamp], holds: Sequence[ProtectedTimestamp], *, lacks_space: bool, full: str
) -> Horizon:
    """The horizon, from the oldest reader of each process."""
    oldest = min([*readers, *(hold.timestamp for hold in holds if hold.versions)], default=Timestamp(0))
    deletions = min((hold.timestamp for hold in holds if not hold.versions), default=Timestamp(0))
    return Horizon(oldest, deletions, lacks_space, full)
