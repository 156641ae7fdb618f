"""Defines the base types of the requests ("calls") to a shard's leader and of its responses ("answers").

Each call is addressed to one *tenure*, a period in which one replica leads the shard. Within the leader's own process,
calls and answers are passed directly, without serialization.
"""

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
"""Declared explicitly, because `Call.answered_by` would make an inferred type parameter invariant."""

type Handled[A: Answer] = A | Later[A] | Coroutine[Any, Any, A]
"""A handler's result: an immediate answer, a `Later` that a callback completes, or a coroutine that needs a task."""
type Handler[L] = Callable[[L, Any], Handled[Any]]
"""`L` is the type of the leader passed to a handler. It is a parameter because that class is in a higher layer."""


class MovedError(ConsensusError):
    """The tenure has ended, and the call may or may not have been executed. The caller must route its keys again."""

    def __init__(self) -> None:
        super().__init__("the shard's leader has changed", hint="Try again in a moment.")


class Call(msgspec.Struct, Generic[A_co], frozen=True, array_like=True):  # noqa: UP046
    """A request, parameterized by its answer type.

    A new leader defers `TxnCall`s until it has rebuilt its lock table (the lock reclaim). Other calls do not wait.
    """

    since: ClassVar[ClusterVersion] = OLDEST
    """The cluster version that introduced this call. Until it is active, the caller's own process rejects the call."""

    @classmethod
    def answered_by[L](cls, handler: Callable[[L, Self], Handled[A_co]]) -> tuple[type, Handler[L]]:
        """Pair this call type with its handler, so that mypy checks the handler's argument and result types."""
        return cls, handler


class TxnCall(Call[A_co], frozen=True):
    """A call on behalf of a transaction. The calling process must be on the roster of live processes."""

    txn: TxnId


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """A successful response. A failure is reported as a DatabaseError instead."""


class Done(Answer, frozen=True, tag=100):
    """The call succeeded."""


class Moved(Answer, frozen=True, tag=101):
    """The tenure has ended. The caller gets a `MovedError`."""


class Working(Answer, frozen=True, tag=102):
    """The call is still running. The caller polls for the answer by sending only the call's number."""


DONE: Final = Done()


class Location(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the node and the tenure that lead a shard."""

    descriptor: ShardDescriptor
    node: NodeId
    tenure: Timestamp
