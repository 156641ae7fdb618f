"""Provides helpers for applying `Absorb` and `Merge`, which merge a shard's right neighbour into it.

`Absorb` commands copy the neighbour's raw engine pairs through the left shard's log. `Merge` then extends the left
shard's span over them. PURE.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.ids import Bounds
from shardforge.shard.state.command import Absorb, Merge, decode_intent
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage import mvcc
from shardforge.storage.batches import Batch, Versions
from shardforge.storage.change_notes import Stretch
from shardforge.storage.engine import Write

ABSORBED_MAX: Final = 100
"""How many absorbed shards a shard remembers. Older ones have long been removed from all nodes."""


def merged(shard: ShardDescriptor, command: Merge) -> ShardDescriptor:
    """Return the descriptor of a shard after a Merge."""
    absorbed = (*shard.absorbed, *command.absorbed, command.right)[-ABSORBED_MAX:]
    span = shard.span.joined(command.span)
    return replace(shard, span=span, epoch=command.epoch, absorbed=absorbed)


def stretches_of(command: Absorb) -> list[Stretch]:
    """Return the key ranges in which an `Absorb` adds versions, retained deletions, or intents for files."""
    found: list[Stretch] = []
    for kind in (b"v", b"t"):
        pairs = [pair for pair in command.pairs if pair[0].startswith(kind)]
        if pairs:
            keys = [mvcc.key_of(key) if kind == b"v" else key[1:] for key, _ in pairs]
            found.append((max([mvcc.time_of(key, value) for key, value in pairs]), min(keys), max(keys)))
    for key, value in command.pairs:
        if key.startswith(b"i") and (intent := decode_intent(value)).pieces:
            found.append((intent.timestamp, key[1:], command.span.end))
    return found


def spans_to_clear(command: Absorb) -> list[Bounds]:
    """Return the engine spans to clear before the command's pairs are stored."""
    return mvcc.all_spans_of(command.span.start, command.span.end) if command.first else list(command.cleared)


def outside(batch: Batch, spans: list[Bounds]) -> list[Write | Versions]:
    """Return `batch` without the writes that earlier `Absorb` commands made in `spans`."""
    return [
        part for part in batch if isinstance(part, Versions) or not any(low <= part[0] < high for low, high in spans)
    ]
