"""What a shard makes of the parts of its neighbour that a merge brings. PURE."""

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

ABSORBED_KEPT: Final = 100
"""A shard remembers this many shards that it has absorbed; older ones are long removed everywhere."""


def merged(shard: ShardDescriptor, command: Merge) -> ShardDescriptor:
    """The descriptor of a shard after a Merge."""
    absorbed = (*shard.absorbed, *command.absorbed, command.right)[-ABSORBED_KEPT:]
    span = shard.span.joined(command.span)
    return replace(shard, span=span, epoch=command.epoch, absorbed=absorbed)


def stretches_of(command: Absorb) -> list[Stretch]:
    """Where a part of another shard has versions, remembered deletions, or intents that will link files."""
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


def emptied_by(command: Absorb) -> list[Bounds]:
    """The engine's spans that are emptied before the part is stored."""
    return mvcc.everything_of(command.span.start, command.span.end) if command.first else list(command.cleared)


def outside(batch: Batch, spans: list[Bounds]) -> list[Write | Versions]:
    """A batch without what earlier parts have put into some spans."""
    return [
        part for part in batch if isinstance(part, Versions) or not any(low <= part[0] < high for low, high in spans)
    ]
