"""Frames, calls to leaders and their answers as bytes. Only the kinds in these unions can be read."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Generic, TypeAlias, TypeVar

import msgspec

from shardforge.errors import NetworkError
from shardforge.ids import ShardId
from shardforge.raft.messages import Message
from shardforge.shard.calls import messages as m
from shardforge.shard.calls.backup_messages import ReadChangedPortion
from shardforge.shard.calls.claim_messages import ClaimsLocked, LockClaims
from shardforge.shard.calls.copy_messages import AskReadIndex, AskSnapshot, ReadIndex, SnapshotTime
from shardforge.shard.calls.lock_messages import GrantedEach, LockEach, LockRun, RunLocked, Withdraw
from shardforge.shard.calls.size_messages import AskTally, Tallied
from shardforge.shard.calls.watch_messages import Pull, Pulled

T = TypeVar("T")
C = TypeVar("C")
R = TypeVar("R")

METHOD: Final = "shard"
"""The name of the network's method for a single call that does not go in a frame."""

AnyCall: TypeAlias = (
    m.ReadKeys | m.ScanSpans | m.ScanPastDamage | m.IntentsIn | m.IntentsOn | m.VersionsIn | m.ReadChanges
    | m.LandmarksIn | m.PairsIn | m.ReadPortion | ReadChangedPortion | m.Measure | m.Close | m.Describe
    | m.LockRow | LockEach | LockRun | LockClaims | m.LockNext | m.LockSpans | m.Unlock | Withdraw
    | m.OnePhaseCommit | m.Prewrite | m.Check | m.Decide | m.Finish | m.Inquire | m.Settle
    | m.ListPending | m.ForgetRecords | m.ChangeRow | m.FindReceipt | m.RunQuery
    | m.Stream | m.UndoPrewrite | m.Order | Pull | AskReadIndex | AskSnapshot | AskTally
    | m.Allocate | m.Reserve | m.Join | m.Renew | m.Leave
)  # fmt: skip
AnyAnswer: TypeAlias = (
    m.Done | m.Moved | m.Working
    | m.Found | m.Scanned | m.Salvaged | m.Intents | m.Versions | m.Changed | m.Landmarks | m.Pairs
    | m.Portion | m.Measured | m.ClosedAt | m.Description
    | m.Granted | GrantedEach | RunLocked | ClaimsLocked | m.NextLocked | m.Prewritten | m.Decided | m.PendingTxns
    | m.ChangeMade | m.ChangeDeclined | m.QueryRows
    | Pulled | m.News | ReadIndex | SnapshotTime | Tallied
)  # fmt: skip

Envelope: TypeAlias = tuple[ShardId, int, int, bool, m.Call[m.Answer] | None]
"""The shard, the tenure, the call's number, whether it was sent before, and the call; None follows `Working`."""
_Envelope: TypeAlias = tuple[ShardId, int, int, bool, AnyCall | None]
Returned: TypeAlias = tuple[int, AnyAnswer | bytes | None]
"""A call's number, and its answer or its encoded refusal. None asks for the call again."""
Addressed: TypeAlias = tuple[ShardId, Message]


class Frame(msgspec.Struct, Generic[C, R], frozen=True):
    """All that one process has for another at the moment. Raft's messages without anything else are a bare list."""

    number: int
    raft: Sequence[Addressed] = ()
    calls: Sequence[C] = ()
    answers: Sequence[R] = ()


_FRAMES: Final = msgspec.msgpack.Decoder(Frame[_Envelope, Returned] | list[Addressed])
CALLS: Final[msgspec.msgpack.Decoder[Envelope]] = msgspec.msgpack.Decoder(_Envelope)
ANSWERS: Final[msgspec.msgpack.Decoder[m.Answer]] = msgspec.msgpack.Decoder(AnyAnswer)
encode: Final = msgspec.msgpack.Encoder().encode

MOVED: Final = encode(m.Moved())
WORKING: Final = encode(m.Working())


def decoder_of(kind: type[T]) -> msgspec.msgpack.Decoder[T]:
    """A decoder for the messages of a call that is too frequent for `rpc.calls.unpack`."""
    return msgspec.msgpack.Decoder(kind)


def decode(data: bytes, decoder: msgspec.msgpack.Decoder[T]) -> T:
    """The message in some bytes. Raises NetworkError 08P01."""
    try:
        return decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a message for a shard cannot be read: {error}") from error


def decode_frame(data: bytes) -> Frame[Envelope, Returned]:
    """The frame in some bytes. Raises NetworkError 08P01."""
    frame: Frame[Envelope, Returned] | list[Addressed] = decode(data, _FRAMES)
    return Frame(0, frame) if isinstance(frame, list) else frame
