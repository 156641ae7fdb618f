"""Serializes calls to leaders, their answers, and *frames*, which batch the messages from one process to another."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from functools import reduce
from typing import Any, Final

import msgspec

from shardforge.errors import NetworkError
from shardforge.ids import ShardId
from shardforge.raft.messages import Message
from shardforge.shard.calls import (
    commits,
    controller,
    copies,
    feeds,
    locks,
    lone_changes,
    messages,
    reads,
    sequences,
    stored,
)
from shardforge.shard.calls.messages import Answer, Call, Moved, Working

METHOD: Final = "shard"
"""The RPC method for a single call that is not sent in a frame."""


def _union_of(base: type[msgspec.Struct]) -> Any:
    """Return the union type of all calls or all answers. msgspec rejects it if two types have the same tag."""
    subjects = (messages, reads, stored, feeds, locks, commits, lone_changes, copies, controller, sequences)
    kinds = [one for subject in subjects for one in vars(subject).values() if isinstance(one, type)]
    return reduce(operator.or_, [one for one in kinds if issubclass(one, base) and one.__struct_config__.tag])


AnyCall: Any = _union_of(Call)
AnyAnswer: Any = _union_of(Answer)

type Envelope = tuple[ShardId, int, int, bool, Call[Answer] | None]
"""The shard, the tenure, the call's number, whether it is a retry, and the call (None to poll after `Working`)."""
type _Envelope = tuple[ShardId, int, int, bool, AnyCall | None]
type Returned = tuple[int, Answer | bytes | None]
"""A call's number, and its answer or encoded error. None asks the caller to resend the call."""
type _Returned = tuple[int, AnyAnswer | bytes | None]
type Addressed = tuple[ShardId, Message]


class Frame[C, R](msgspec.Struct, frozen=True):
    """A batch of messages from one process to another. A frame with only Raft messages is sent as a plain list."""

    number: int
    raft: Sequence[Addressed] = ()
    calls: Sequence[C] = ()
    answers: Sequence[R] = ()


_FRAMES: Final = msgspec.msgpack.Decoder(Frame[_Envelope, _Returned] | list[Addressed])
CALLS: Final[msgspec.msgpack.Decoder[Envelope]] = msgspec.msgpack.Decoder(_Envelope)
ANSWERS: Final[msgspec.msgpack.Decoder[Answer]] = msgspec.msgpack.Decoder(AnyAnswer)
encode: Final = msgspec.msgpack.Encoder().encode

MOVED: Final = encode(Moved())
WORKING: Final = encode(Working())


def decoder_of[T](kind: type[T]) -> msgspec.msgpack.Decoder[T]:
    """Return a decoder for the messages of an RPC that is too frequent for `rpc.calls.unpack`."""
    return msgspec.msgpack.Decoder(kind)


def decode[T](data: bytes, decoder: msgspec.msgpack.Decoder[T]) -> T:
    """Deserialize a message. Raises NetworkError 08P01."""
    try:
        return decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a message for a shard cannot be read: {error}") from error


def decode_frame(data: bytes) -> Frame[Envelope, Returned]:
    """Deserialize a frame. Raises NetworkError 08P01."""
    frame: Frame[Envelope, Returned] | list[Addressed] = decode(data, _FRAMES)
    return Frame(0, frame) if isinstance(frame, list) else frame
