"""The kinds of messages in the bytes between nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from shardforge.raft.messages import Message
from shardforge.server.peer import frames
from shardforge.shard.transport import wire

_KEYS: Final = {"Allocate": "Draw", "Prewrite": "Mark", "OnePhaseCommit": "CommitAll"}
"""These calls keep their former names in the output, so that it can be compared between releases."""

_NOT_FOR_READING: Final = frozenset(
    {"LockRow", "LockEach", "LockNext", "Unlock", "ChangeRow", "Reserve", "AskSequences"}
    | {"CommitAll", "Mark", "Check", "Decide", "Finish", "append", "append_response"}
    | {"probe", "Renew", "heartbeat", "heartbeat_response"}
)
"""Only writers and timers cause these. All other kinds count for readers, so that a new one cannot hide."""


def kinds_of(traffic: Iterable[bytes]) -> Counter[str]:
    """The calls, without their answers, and Raft's messages."""
    return Counter(_KEYS.get(name, name) for data in traffic for name in _names(data))


def for_reading(to_leaders: Iterable[bytes], traffic: Iterable[bytes]) -> int:
    """How many of the leaders' messages readers may have caused. The reads of writing transactions count too.

    A read index makes the leader tell a follower what is committed, and the follower answers that.
    """
    calls = sum(total for kind, total in kinds_of(to_leaders).items() if kind not in _NOT_FOR_READING)
    return calls + kinds_of(traffic)["empty_append"]


def _raft_name(message: Message) -> str:
    name = message.kind.name.lower()
    return "empty_append" if name == "append" and not message.entries else name


def _names(data: bytes) -> Iterator[str]:
    for kind, payload in frames.FrameReader().feed(data):
        if kind == frames.CALL:
            _, method, body = frames.read_call(payload)
            yield type(wire.decode(body, wire.CALLS)[4]).__name__ if method == b"shard" else method.decode()
        elif kind == frames.FRAME:
            frame = wire.decode_frame(payload)
            yield from (_raft_name(message) for _, message in frame.raft)
            yield from (type(envelope[4]).__name__ for envelope in frame.calls)
