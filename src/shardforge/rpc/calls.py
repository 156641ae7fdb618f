"""Calls to a node by its id, and to the controller.

Whoever calls need not care whether that is this node: then the handler runs here, without the network.

    SPLIT = Method("shard.split", tuple[int, bytes], ShardId, seconds=60.0)

    calls.answer(SPLIT, handler)             every node answers by itself; `handler` gets the tuple, and returns the id
    calls.serve(SPLIT, handler)              the controller answers; others pass the call on to it
    await calls.to(node, SPLIT, (3, b""))
    await calls.to_controller(SPLIT, (3, b""))
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, cast

import msgspec

from shardforge.errors import ConsensusError, NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, Network
from shardforge.versions import OLDEST, ClusterVersion

NOTHING = type(None)
PATIENT_SECONDS = 24 * 3600.0
"""The limit of a call whose work grows with a shard, and has a limit of its own. A lost connection ends it sooner."""


class Method[A, R](NamedTuple):
    """A call that a node answers. Bytes travel as they are, everything else as MessagePack."""

    name: str
    takes: type[A]
    gives: type[R]
    seconds: float = CALL_SECONDS
    """How long a caller waits for the answer."""
    since: ClusterVersion = OLDEST
    """Nobody may call it before the gate allows this version."""


class Caller(ABC):
    """The part that a node's calls and a process's calls share: the way to the controller."""

    def __init__(self, node: NodeId, network: Network, controller_node: Callable[[], NodeId | None]) -> None:
        """`controller_node` gives the controller, as far as this node knows."""
        self._node = node
        self._network = network
        self._controller_node = controller_node
        self._handlers: dict[str, Callable[..., Awaitable[Any]]] = {}

    @abstractmethod
    async def to[A, R](self, node: NodeId, method: Method[A, R], argument: A) -> R:
        """Call a node once, and return its answer. Raises DatabaseError."""

    async def to_controller[A, R](self, method: Method[A, R], argument: A) -> R:
        """Call the controller. Raises its refusal, and ConsensusError 57P03 when there is none."""

        async def attempt() -> R:
            controller = self._controller_node()
            if controller is None:
                raise ConsensusError("no node leads the cluster at present", hint="Try again in a moment.")
            return await self.to(controller, method, argument)

        return await self._attempts(attempt)

    @abstractmethod
    async def _attempts[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        """Try to reach the controller as often as this caller's methods allow."""


class Calls(Caller):
    """The calls that one node makes and answers. It need not be on the roster."""

    def answer[A, R](self, method: Method[A, R], handler: Callable[[A], Awaitable[R]]) -> None:
        """Let `handler` answer a method on every node."""
        self._take(method, handler, handler)

    def serve[A, R](self, method: Method[A, R], handler: Callable[[A], Awaitable[R]]) -> None:
        """Let `handler` answer a method on the controller."""
        self._take(method, handler, lambda argument: self.to_controller(method, argument))

    def _take[A, R](
        self, method: Method[A, R], here: Callable[[A], Awaitable[R]], asked: Callable[[A], Awaitable[R]]
    ) -> None:
        async def answer(_sender: NodeId, body: bytes) -> bytes:
            return packed(await asked(unpacked(body, method.takes)))

        self._handlers[method.name] = here
        self._network.serve(method.name, answer)

    async def to[A, R](self, node: NodeId, method: Method[A, R], argument: A) -> R:
        """Call a node once, and return its answer. Raises DatabaseError."""
        if node == self._node:
            if method.name not in self._handlers:
                raise ConsensusError("this node does not serve yet", hint="Try again in a moment.")
            return cast("R", await self._handlers[method.name](argument))
        answer = await self._network.call(node, method.name, packed(argument), method.seconds)
        return unpacked(answer, method.gives)

    async def _attempts[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        return await attempt()  # an operator's order, such as a split, must not be carried out twice


_encoder = msgspec.msgpack.Encoder()


def pack(value: object) -> bytes:
    """A message as a call's body or answer."""
    return _encoder.encode(value)


def unpack[A](data: bytes, kind: type[A]) -> A:
    """A body or answer as a message. Raises NetworkError 08P01."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a message between nodes cannot be read: {error}") from error


def packed(value: object) -> bytes:
    """An argument or a result as bytes."""
    if isinstance(value, bytes):
        return value
    return b"" if value is None else pack(value)


def unpacked[A](data: bytes, kind: type[A]) -> A:
    """An argument or a result from its bytes. Raises NetworkError 08P01."""
    if kind is NOTHING:
        return cast("A", None)
    return cast("A", data) if kind is bytes else unpack(data, kind)
