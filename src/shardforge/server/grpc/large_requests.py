"""Requests with statements, of which large ones are read in pieces: protobuf reads all of a request without a yield.

    ExecuteQueryRequest, ExecuteTransactionRequest   ->   the same without statements, and the statements

Source: protobuf's encoding (protobuf.dev/programming-guides/encoding).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from google.protobuf.message import DecodeError, Message

from shardforge.scheduler import sliced, yielding
from shardforge.server.grpc.requests import no_request, read
from shardforge.server.grpc.values import LargeParameter, Parameter
from shardforge.v1 import database_pb2 as pb

M = TypeVar("M", bound=Message)
T = TypeVar("T")

_VARINT, _EIGHT_BYTES, _DELIMITED, _FOUR_BYTES = 0, 1, 2, 5
_WIDTHS: Final = {_EIGHT_BYTES: 8, _FOUR_BYTES: 4}
_QUERY: Final = (pb.ExecuteQueryRequest.SQL_FIELD_NUMBER, pb.ExecuteQueryRequest.PARAMETERS_FIELD_NUMBER)
_STATEMENT: Final = (pb.Statement.SQL_FIELD_NUMBER, pb.Statement.PARAMETERS_FIELD_NUMBER)
_STATEMENTS: Final = pb.ExecuteTransactionRequest.STATEMENTS_FIELD_NUMBER


class Asked(Protocol):
    """A statement of a request."""

    @property
    def sql(self) -> str: ...
    @property
    def parameters(self) -> Sequence[Parameter]: ...


class _Asked(NamedTuple):
    sql: str
    parameters: list[Parameter]


class _Field(NamedTuple):
    """A field in a request's bytes: its value stands from `begin` to `end`."""

    number: int
    wire_type: int
    start: int
    begin: int
    end: int


async def read_head(kind: type[M], data: bytes) -> M:
    """A request; of a large one all but its statements. Raises: NetworkError 08P01."""
    if len(data) <= sliced.PIECE:
        return read(kind, data)
    return (await _divided(kind, data))[0]


async def read_query(data: bytes) -> tuple[Any, Asked]:
    """An ExecuteQueryRequest and its statement. Raises: NetworkError 08P01."""
    if len(data) <= sliced.PIECE:
        request = read(pb.ExecuteQueryRequest, data)
        return request, request
    head, fields = await _divided(pb.ExecuteQueryRequest, data)
    return head, await _paced(pb.ExecuteQueryRequest, lambda: _asked(data, fields, _QUERY))


async def read_transaction(data: bytes) -> tuple[Any, Sequence[Asked]]:
    """An ExecuteTransactionRequest and its statements. Raises: NetworkError 08P01."""
    if len(data) <= sliced.PIECE:
        request = read(pb.ExecuteTransactionRequest, data)
        return request, request.statements
    head, fields = await _divided(pb.ExecuteTransactionRequest, data)

    def statements() -> list[Asked]:
        return [_asked(data, _fields(data, field.begin, field.end), _STATEMENT) for field in fields]

    return head, await _paced(pb.ExecuteTransactionRequest, statements)


async def _divided(kind: type[M], data: bytes) -> tuple[M, list[_Field]]:
    """The request without its statements, and their fields."""
    own = (_STATEMENTS,) if kind is pb.ExecuteTransactionRequest else _QUERY

    def work() -> tuple[M, list[_Field]]:
        found, rest = [], []
        for field in _fields(data, 0, len(data)):
            if field.number in own and field.wire_type == _DELIMITED:
                found.append(field)
            else:
                rest.append(data[field.start : field.end])
        return read(kind, b"".join(rest)), found

    return await _paced(kind, work)


async def _paced(kind: type[Message], work: Callable[[], T]) -> T:
    async def worked() -> T:
        return work()

    try:
        return await yielding.preemptible(worked())
    except (DecodeError, UnicodeDecodeError):
        raise no_request(kind) from None


def _asked(data: bytes, fields: Iterator[_Field] | list[_Field], numbers: tuple[int, int]) -> _Asked:
    sql, parameters = "", []
    for field in fields:
        if field.number == numbers[0]:
            sql = sliced.decoded(sliced.part(data, field.begin, field.end))
        elif field.number == numbers[1]:
            parameters.append(_parameter(data, field))
    return _Asked(sql, parameters)


def _parameter(data: bytes, field: _Field) -> Parameter:
    """A Value; of a large one its bytes."""
    if field.end - field.begin > sliced.PIECE:
        for inner in _fields(data, field.begin, field.end):
            match inner.number:
                case pb.Value.STRING_VALUE_FIELD_NUMBER:
                    return LargeParameter("", sliced.part(data, inner.begin, inner.end))
                case pb.Value.BYTES_VALUE_FIELD_NUMBER:
                    return LargeParameter("bytea", sliced.part(data, inner.begin, inner.end), is_binary=True)
                case pb.Value.TYPED_VALUE_FIELD_NUMBER:
                    parts = {one.number: one for one in _fields(data, inner.begin, inner.end)}
                    name, text = (
                        b"" if (one := parts.get(number)) is None else sliced.part(data, one.begin, one.end)
                        for number in (pb.TypedValue.TYPE_FIELD_NUMBER, pb.TypedValue.TEXT_FIELD_NUMBER)
                    )
                    if name:
                        return LargeParameter(name.decode(), text)
    value: Parameter = pb.Value.FromString(data[field.begin : field.end])
    return value


def _fields(data: bytes, start: int, end: int) -> Iterator[_Field]:
    """The fields of a message that stands there. Raises: DecodeError."""
    while start < end:
        yielding.yield_point()
        tag, at = _varint(data, start, end)
        wire_type = tag & 7
        stop = at
        if wire_type == _DELIMITED:
            size, at = _varint(data, at, end)
            stop = at + size
        elif wire_type == _VARINT:
            _, stop = _varint(data, at, end)
        elif wire_type in _WIDTHS:
            stop = at + _WIDTHS[wire_type]
        else:
            raise DecodeError(f"a field of wire type {wire_type}")
        if stop > end:
            raise DecodeError("a field is cut short")
        yield _Field(tag >> 3, wire_type, start, at, stop)
        start = stop


def _varint(data: bytes, at: int, end: int) -> tuple[int, int]:
    """The number that stands there, and where it ends."""
    found = shift = 0
    while at < end and shift < 70:
        byte = data[at]
        at += 1
        found |= (byte & 0x7F) << shift
        if byte < 0x80:
            return found, at
        shift += 7
    raise DecodeError("a number is cut short")
