"""Stores the timeline in the meta shard. Each segment is a record written by `Window`, like the oracle's bound.

So storing a segment needs no timestamp, and replicas of every release can apply it. PURE.
"""

from __future__ import annotations

from typing import Final

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.ids import Timestamp
from shardforge.shard.state.command import WINDOW_RECORD, Forget, Window, decode_record
from shardforge.shard.timeline.timeline import Segment, Timeline
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader

TIMELINE_PREFIX: Final = meta_key("timeline")


def _anchor(segment: Segment) -> bytes:
    return TIMELINE_PREFIX + segment.timestamp.to_bytes(8)


def recording(segment: Segment) -> Window:
    """Return the command that stores a segment."""
    return Window(_anchor(segment), Timestamp(segment.time_us))


def forgetting(segment: Segment) -> Forget:
    """Return the command that removes a segment."""
    return Forget(WINDOW_RECORD, _anchor(segment))


def timeline_in(meta: Reader) -> Timeline:
    """Load the timeline from the meta shard's engine. Raises DamageError."""
    return Timeline(
        Segment(Timestamp(int.from_bytes(record.anchor[len(TIMELINE_PREFIX) :])), decode_record(record.data).timestamp)
        for record in mvcc.records(meta, TIMELINE_PREFIX, prefix_end(TIMELINE_PREFIX))
    )
