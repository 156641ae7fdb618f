"""Stores all intents of a small transaction in a shard as one key-value pair, called a *parcel*. PURE.

With per-key intents, each key would be written three times: as an intent, as its removal, and as a version. A parcel is
the serialized `Prepare` command. It is not in any span of user keys, so a split or a merge first *unpacks* it into
per-key intents.

Invariant: a transaction has either a parcel or per-key intents in a shard, never both. The leader keeps a parcel's
values in its pending commit, so parcels are read only by a new leader and when applying the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from shardforge import limits
from shardforge.ids import TxnId
from shardforge.shard.state.command import KeyValue, Prepare
from shardforge.shard.state.weights import size_of
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader, Write
from shardforge.storage.past_damage import read_past

BYTES_MAX: Final = limits.declare(__name__, "BYTES_MAX", 64 << 10, small=300)
"""The maximum size of a parcel. A larger transaction is resolved in steps, each of which would rewrite it."""
_READ_AT_ONCE: Final = 1000

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Prepare).decode


def fit_a_parcel(writes: Sequence[KeyValue]) -> bool:
    """Whether the writes are small enough to be stored as a parcel."""
    return size_of(writes) <= BYTES_MAX


def put_parcel(txn: TxnId, parcel: Prepare | None) -> Write:
    """Return the write that stores a transaction's parcel, or removes it if `parcel` is None."""
    return mvcc.parcel_key(txn), None if parcel is None else _encode(parcel)


def parcel_of(reader: Reader, txn: TxnId) -> Prepare | None:
    """The parcel of a transaction."""
    data = reader.get(mvcc.parcel_key(txn))
    return None if data is None else _decode(data)


def parcels_in(reader: Reader) -> list[Prepare]:
    """All parcels of an engine."""
    return [_decode(data) for _, data in reader.scan(*mvcc.PARCELS)]


def readable_parcels(reader: Reader) -> list[Prepare]:
    """Return the parcels that are still readable in a corrupt engine."""
    at, end = mvcc.PARCELS
    found: list[Prepare] = []
    while at < end:
        pairs, _, at = read_past(lambda start: reader.scan(start, end), at, end, _READ_AT_ONCE)
        found += [_decode(data) for _, data in pairs]
    return found
