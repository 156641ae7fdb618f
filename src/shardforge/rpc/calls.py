"""Implements calls to a node by its id, and to the controller (the meta shard's leader).

If the destination is the calling node, the handler runs locally without using the network.

    SPLIT = Method("shard.split", tuple[int, bytes], ShardId, seconds=60.0)

    calls.answer(SPLIT, handler)             every node handles it; `handler` receives the tuple and returns the id
    calls.serve(SPLIT, handler)              the controller handles it; other nodes forward the call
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
LONG_CALL_SECONDS = 24 * 3600.0
"""The timeout of a call whose work grows with the shard's size and is bounded by the callee.

A lost connection fails the call sooner.
"""


class Method[A, R](NamedTuple):
    """Declares a remote call. Bytes are sent unchanged, and all other values as MessagePack."""

    name: str
    takes: type[A]
    gives: type[R]
    seconds: float = CALL_SECONDS
    """How long a caller waits for the response."""
    since: ClusterVersion = OLDEST
    """The cluster version that the version gate must allow before the method can be called."""


class Caller(ABC):
    """The base class of node-level and process-level calls. It implements calls to the controller."""

    def __init__(self, node: NodeId, network: Network, controller_node: Callable[[], NodeId | None]) -> None:
        """`controller_node` returns the node that this node believes to be the controller."""
        self._node = node
        self._network = network
        self._controller_node = controller_node
        self._handlers: dict[str, Callable[..., Awaitable[Any]]] = {}

    @abstractmethod
    async def to[A, R](self, node: NodeId, method: Method[A, R], argument: A) -> R:
        """Call a node once and return its response. Raises DatabaseError."""

    async def to_controller[A, R](self, method: Method[A, R], argument: A) -> R:
        """Call the controller. Raises its handler's error, or ConsensusError 57P03 if there is no controller."""

        async def attempt() -> R:
            controller = self._controller_node()
            if controller is None:
                raise ConsensusError("no node leads the cluster at present", hint="Try again in a moment.")
            return await self.to(controller, method, argument)

        return await self._attempts(attempt)

    @abstractmethod
    async def _attempts[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        """Run `attempt` under this caller's retry policy."""


class Calls(Caller):
    """The calls that one node makes and handles. The node need not be on the roster."""

    def answer[A, R](self, method: Method[A, R], handler: Callable[[A], Awaitable[R]]) -> None:
        """Register `handler` for a method that every node handles locally."""
        self._take(method, handler, handler)

    def serve[A, R](self, method: Method[A, R], handler: Callable[[A], Awaitable[R]]) -> None:
        """Register `handler` for a method that the controller handles. Other nodes forward the call."""
        self._take(method, handler, lambda argument: self.to_controller(method, argument))

    def _take[A, R](
        self, method: Method[A, R], here: Callable[[A], Awaitable[R]], asked: Callable[[A], Awaitable[R]]
    ) -> None:
        async def answer(_sender: NodeId, body: bytes) -> bytes:
            return packed(await asked(unpacked(body, method.takes)))

        self._handlers[method.name] = here
        self._network.serve(method.name, answer)

    async def to[A, R](self, node: NodeId, method: Method[A, R], argument: A) -> R:
        """Call a node once and return its response. Raises DatabaseError."""
        if node == self._node:
            if method.name not in self._handlers:
                raise ConsensusError("this node is not ready to serve requests yet", hint="Try again in a moment.")
            return cast("R", await self._handlers[method.name](argument))
        answer = await self._network.call(node, method.name, packed(argument), method.seconds)
        return unpacked(answer, method.gives)

    async def _attempts[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        return await attempt()  # no retry: an operator's command, such as a split, must not run twice


_encoder = msgspec.msgpack.Encoder()


def pack(value: object) -> bytes:
    """Serialize the body of a request or response."""
    return _encoder.encode(value)


def unpack[A](data: bytes, kind: type[A]) -> A:
    """Deserialize the body of a request or response. Raises NetworkError 08P01."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a message between nodes cannot be read: {error}") from error


def packed(value: object) -> bytes:
    """Serialize an argument or result. Bytes pass through unchanged, and None becomes empty."""
    if isinstance(value, bytes):
        return value
    return b"" if value is None else pack(value)


def unpacked[A](data: bytes, kind: type[A]) -> A:
    """The inverse of `packed`. Raises NetworkError 08P01."""
    if kind is NOTHING:
        return cast("A", None)
    return cast("A", data) if kind is bytes else unpack(data, kind)
