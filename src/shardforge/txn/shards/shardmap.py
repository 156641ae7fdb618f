"""Defines the shard map: one row per shard, stored in the meta shard.

The controller, which leads the meta shard and directs splits and merges, needs the map because its node may not have a
replica of every shard. The rows record which shards exist. A shard's own state is authoritative for its key span.

A split writes the child's row, with the parent's id, before the split is proposed, and writes both rows after it is
applied. A new controller therefore finds every shard. If a child's row still names its parent, the parent's epoch shows
whether the split happened.

A merge first records in the right-hand shard's row which shard will absorb it, its *heir*. The heir's state shows
whether the merge happened. The row of a merged shard is kept and marked as ended, because a node that returns at any
later time may still have a replica of it.

A row is *sticky* if its shard's start key was chosen manually. A start key never changes, so the flag is carried over
whenever the row is rewritten.

PURE.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import INFINITY, ShardId
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader

SHARDS_START: Final = meta_key("shards")
NOBODY: Final = ShardId(-1)


class ShardRow(msgspec.Struct, frozen=True, array_like=True):
    """One shard, as of the last time that its span was recorded."""

    id: ShardId
    span: Span
    epoch: int
    parent: ShardId = NOBODY
    """The shard that this one is being split from. It is set only while the split's outcome is unknown."""
    heir: ShardId = NOBODY
    """The shard that this one is to be merged into."""
    ended: bool = False
    """Whether that merge has happened."""
    sticky: bool = False
    """Whether the start key was chosen manually. Automatic merges do not join such a shard to the one before it."""

    @property
    def is_decided(self) -> bool:
        """Whether no split or merge of the shard is waiting for its outcome."""
        return self.parent == NOBODY and not self.merging

    @property
    def merging(self) -> bool:
        """Whether a merge into the heir has started and its outcome is unknown."""
        return self.heir != NOBODY and not self.ended


encode_row: Final = msgspec.msgpack.Encoder().encode
decode_row: Final = msgspec.msgpack.Decoder(ShardRow).decode


def shard_key(shard: ShardId) -> bytes:
    """Return the key of a shard's row."""
    return meta_key("shards", shard)


def row_of(descriptor: ShardDescriptor) -> ShardRow:
    """Return the row for a shard that is known to exist."""
    return ShardRow(descriptor.id, descriptor.span, descriptor.epoch)


def carry_sticky(row: ShardRow, before: ShardRow | None) -> ShardRow:
    """Return `row` with the sticky flag carried over from the row that it replaces."""
    return msgspec.structs.replace(row, sticky=True) if before and before.sticky else row


def sticky_of(rows: Iterable[ShardRow]) -> set[ShardId]:
    """Return the live shards whose start keys were chosen manually."""
    return {row.id for row in rows if row.sticky and not row.ended}


def descriptor_of(row: ShardRow) -> ShardDescriptor:
    """Return the descriptor of the shard that a row describes."""
    return ShardDescriptor(row.id, row.span, row.epoch)


def load_rows(meta: Reader) -> dict[ShardId, ShardRow]:
    """Load all rows from the meta shard's engine."""
    found = mvcc.scan(meta, SHARDS_START, prefix_end(SHARDS_START), INFINITY)
    rows = [decode_row(value) for _, _, value in found]
    return {row.id: row for row in rows}


def existing(rows: Mapping[ShardId, ShardRow], known: Iterable[ShardDescriptor]) -> list[ShardDescriptor]:
    """Return the existing shards, based on the rows and on the descriptors that some shards have reported.

    A remote parent that was split keeps its old span, including the child's keys, until it reports its new descriptor.
    Likewise, two merged shards count as separate until then.
    """
    reported = {descriptor.id: descriptor for descriptor in known}
    found = {shard: reported[shard] for shard in reported.keys() - rows.keys()}
    for row in rows.values():
        if row.ended or ended(row, reported.get(row.heir)):
            continue
        if row.parent == NOBODY:
            found[row.id] = reported.get(row.id) or descriptor_of(row)
    for row in rows.values():
        if row.parent != NOBODY and born(row, found.get(row.parent)):
            found[row.id] = reported.get(row.id) or descriptor_of(row)
    return list(found.values())


def ended(row: ShardRow, heir: ShardDescriptor | None) -> bool:
    """Whether the row's shard has been merged into its heir, according to the heir's current descriptor."""
    return heir is not None and row.id in heir.absorbed


def born(row: ShardRow, parent: ShardDescriptor | None) -> bool:
    """Whether the row's shard has been split from its parent, according to the parent's current descriptor."""
    return parent is not None and parent.epoch >= row.epoch and parent.span.end == row.span.start
