"""What all calls to a leader and their answers share. In the leader's own process they are passed as they are."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, Self, TypeVar

import msgspec

from shardforge.errors import ConsensusError
from shardforge.ids import NodeId, Timestamp, TxnId
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.versions import OLDEST, ClusterVersion

if TYPE_CHECKING:
    from shardforge.shard.calls.replies import Later

A_co = TypeVar("A_co", bound="Answer", covariant=True)
"""Declared, because `Call.answered_by` would make a type parameter invariant."""

type Handled[A: Answer] = A | Later[A] | Coroutine[Any, Any, A]
"""What a handler returns: the answer, one that a callback will give, or work that needs a task."""
type Handler[L] = Callable[[L, Any], Handled[Any]]
"""`L` is the leader that a handler gets. Its class lies in a higher layer."""


class MovedError(ConsensusError):
    """The tenure is over, and the call may or may not have been carried out. The caller looks its keys up again."""

    def __init__(self) -> None:
        super().__init__("the shard has another leader by now", hint="Try again in a moment.")


class Call(msgspec.Struct, Generic[A_co], frozen=True, array_like=True):  # noqa: UP046
    """A call with the type of its answer. A new leader answers it during its reclaim, unless it is a `TxnCall`."""

    since: ClassVar[ClusterVersion] = OLDEST
    """The version that brings this kind. Until the gate allows it, the caller's own process refuses the call."""

    @classmethod
    def answered_by[L](cls, handler: Callable[[L, Self], Handled[A_co]]) -> tuple[type, Handler[L]]:
        """Pair this kind with its handler, so that mypy checks what that takes and gives."""
        return cls, handler


class TxnCall(Call[A_co], frozen=True):
    """A call of a living process for one of its transactions."""

    txn: TxnId


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """An answer. A refusal is a DatabaseError."""


class Done(Answer, frozen=True, tag=100):
    """The call was carried out."""


class Moved(Answer, frozen=True, tag=101):
    """The tenure is over. The caller gets a `MovedError`."""


class Working(Answer, frozen=True, tag=102):
    """The call takes a while. The caller asks for its answer again, by its number alone."""


DONE: Final = Done()


class Location(msgspec.Struct, frozen=True, array_like=True):
    """Where a shard is led."""

    descriptor: ShardDescriptor
    node: NodeId
    tenure: Timestamp
