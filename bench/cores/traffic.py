"""The kinds of messages in the bytes between nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from shardforge.raft.messages import Message
from shardforge.server.peer import codec, frames
from shardforge.shard.transport import wire

_KEYS: Final = {"Allocate": "Draw", "Prewrite": "Mark", "OnePhaseCommit": "CommitAll"}
"""These calls keep their former names in the output, so that it can be compared between releases."""

_NOT_FOR_READING: Final = frozenset(
    {"LockRow", "LockEach", "LockNext", "Unlock", "ChangeRow", "Reserve", "AskSequences"}
    | {"CommitAll", "Mark", "Check", "Decide", "Finish", "append", "append_response"}
    | {"probe", "Renew", "heartbeat", "heartbeat_response"}
)
"""Only writers and timers cause these. All other kinds count for readers, so that a new one cannot hide."""


def frames_in(traffic: Iterable[bytes]) -> Iterator[frames.Frame]:
    """The frames in writes, each of which ends with a whole frame. Writes that open a connection have none."""
    framed = (data for data in traffic if data != codec.CLEAR and not data.startswith(codec.MAGIC))
    return (frame for data in framed for frame in frames.FrameReader().feed(data))


def kinds_in(sent: Iterable[frames.Frame]) -> Counter[str]:
    """The calls, without their answers, and Raft's messages."""
    return Counter(_KEYS.get(name, name) for frame in sent for name in _names(*frame))


def kinds_of(traffic: Iterable[bytes]) -> Counter[str]:
    """The same for writes."""
    return kinds_in(frames_in(traffic))


def for_reading(to_leaders: Iterable[bytes], traffic: Iterable[bytes]) -> int:
    """How many of the leaders' messages readers may have caused. The reads of writing transactions count too.

    A read index makes the leader tell a follower what is committed, and the follower answers that.
    """
    calls = sum(total for kind, total in kinds_of(to_leaders).items() if kind not in _NOT_FOR_READING)
    return calls + kinds_of(traffic)["empty_append"]


def _raft_name(message: Message) -> str:
    name = message.kind.name.lower()
    return "empty_append" if name == "append" and not message.entries else name


def _names(kind: int, payload: bytes) -> Iterator[str]:
    if kind == frames.CALL:
        _, method, body = frames.read_call(payload)
        yield type(wire.decode(body, wire.CALLS)[4]).__name__ if method == b"shard" else method.decode()
    elif kind == frames.FRAME:
        frame = wire.decode_frame(payload)
        yield from (_raft_name(message) for _, message in frame.raft)
        yield from (type(envelope[4]).__name__ for envelope in frame.calls)
