"""The kinds of messages in the bytes between nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from shardforge.server.peer import frames
from shardforge.shard.transport import wire

_KEYS: Final = {"Allocate": "Draw", "Prewrite": "Mark", "OnePhaseCommit": "CommitAll"}
"""These calls keep their former names in the output, so that it can be compared between releases."""

NOT_FOR_READING: Final = frozenset(
    {"LockRow", "LockFree", "LockNext", "Unlock", "CommitAll", "Mark", "Decide", "Finish", "ChangeRow", "Reserve"}
    | {"probe", "Renew", "heartbeat", "heartbeat_response"}
)
"""Writers and timers send these. Raft's appends and their answers are left out, because a read index may cause them."""


def kinds_of(traffic: Iterable[bytes]) -> Counter[str]:
    """The calls, without their answers, and Raft's messages."""
    return Counter(_KEYS.get(name, name) for data in traffic for name in _names(data))


def _names(data: bytes) -> Iterator[str]:
    for kind, payload in frames.FrameReader().feed(data):
        if kind == frames.CALL:
            _, method, body = frames.read_call(payload)
            yield type(wire.decode(body, wire.CALLS)[4]).__name__ if method == b"shard" else method.decode()
        elif kind == frames.FRAME:
            frame = wire.decode_frame(payload)
            yield from (message.kind.name.lower() for _, message in frame.raft)
            yield from (type(envelope[4]).__name__ for envelope in frame.calls)
