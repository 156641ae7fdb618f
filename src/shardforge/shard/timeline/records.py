"""Stores the timeline, the mapping from timestamps to wall time (`timeline.py`), in the meta shard.

Each segment of the timeline is one record. It is written by a `Window` command, which also stores the oracle's upper
bound on timestamps: the key contains the segment's first timestamp, and the value is its time. Reusing that command
means that storing a segment needs no timestamp, and that replicas of every release can apply it.

PURE.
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
