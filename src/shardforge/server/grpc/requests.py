"""Helpers that parse gRPC requests, serialize responses, and check for a superuser."""

from __future__ import annotations

from google.protobuf.message import DecodeError, Message

from shardforge import unpatched
from shardforge.errors import NetworkError, QueryError
from shardforge.scheduler.sliced import PIECE
from shardforge.server.grpc.execution import Caller


def check_superuser(caller: Caller, what: str) -> None:
    """Raise QueryError 42501 unless the caller is a superuser."""
    if not caller.role.superuser:
        raise QueryError(f"must be superuser to {what}", "42501")


def read[M: Message](kind: type[M], data: bytes) -> M:
    """Parse a request. Raises NetworkError 08P01."""
    message: M = kind()
    try:
        message.ParseFromString(data)
    except DecodeError:
        raise NetworkError(f"the request is not a valid {kind.__name__}", "08P01") from None
    return message


async def read_large[M: Message](kind: type[M], data: bytes) -> M:
    """Like `read`, but yields to the event loop after parsing a large request."""
    message = read(kind, data)
    if len(data) > PIECE:
        await unpatched.sleep(0)
    return message


def answer(message: Message) -> bytes:
    """Serialize a response."""
    return bytes(message.SerializeToString())
