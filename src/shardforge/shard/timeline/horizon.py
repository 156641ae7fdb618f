"""Which old versions the cluster still needs. Every process learns it with each renewal of its membership. PURE."""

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
    """A row of the meta shard that says which versions are kept for a backup or a slot, and until when."""

    timestamp: Timestamp
    expires_us: int
    """When the protection ends, as `Oracle.expiry_us` gives it."""
    versions: bool
    """Whether all versions are kept. Otherwise only the keys of deleted rows are remembered."""
    renewed: Timestamp = Timestamp(0)
    """The timestamp from which its time counts."""


decode_protected: Final = msgspec.msgpack.Decoder(ProtectedTimestamp).decode


class Horizon(msgspec.Struct, frozen=True, array_like=True):
    """What leaders may remove, and whether the disks have room."""

    oldest: Timestamp = Timestamp(0)
    """No process and no backup reads below it."""
    deletions_since: Timestamp = Timestamp(0)
    """The keys of rows that were deleted after this timestamp are remembered. With 0, none are."""
    lacks_space: bool = False
    """Whether some disk is nearly full. Retention gives way then."""
    full: str = ""
    """Which disks are so full that only deletes go on."""


def protected_in(meta: Reader) -> list[ProtectedTimestamp]:
    """The protected timestamps in the meta shard's engine."""
    return [
        decode_protected(value)
        for _, _, value in mvcc.scan(meta, PROTECTED_START, prefix_end(PROTECTED_START), INFINITY)
    ]


def horizon_of(
    readers: Iterable[Timestamp], protected: Sequence[ProtectedTimestamp], *, lacks_space: bool, full: str
) -> Horizon:
    """The horizon, from the oldest reader of each process."""
    oldest = min([*readers, *(one.timestamp for one in protected if one.versions)], default=Timestamp(0))
    deletions = min((one.timestamp for one in protected if not one.versions), default=Timestamp(0))
    return Horizon(oldest, deletions, lacks_space, full)
