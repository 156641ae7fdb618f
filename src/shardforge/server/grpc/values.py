"""Converts the parameters of a gRPC request into their PostgreSQL wire format.

They then take the same path as those of a Bind message, so invalid values are rejected with the same errors.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types import oids
from shardforge.v1 import database_pb2 as pb

TypeNamed = Callable[[str], int]
"""Returns the oid of a type by name. Raises QueryError 42704."""

_TEXT, _BINARY = 0, 1
_INT4 = range(-(1 << 31), 1 << 31)


class Parameters(NamedTuple):
    """The parameters in the form in which Parse and Bind would receive them."""

    types: tuple[int, ...]
    """0 means that the type is inferred from the statement."""
    values: list[bytes | None]
    formats: tuple[int, ...]


def parameters_of(values: Sequence[pb.Value], type_named: TypeNamed) -> Parameters:
    """Convert the parameters of a request. Raises QueryError."""
    found = [_parameter(value, type_named) for value in values]
    types = tuple(oid for oid, _, _ in found)
    return Parameters(
        types if any(types) else (),
        [raw for _, raw, _ in found],
        tuple(form for _, _, form in found),
    )


def _parameter(value: pb.Value, type_named: TypeNamed) -> tuple[int, bytes | None, int]:
    yield_point()
    match value.WhichOneof("kind"):
        case "bool_value":
            return oids.BOOL, b"t" if value.bool_value else b"f", _TEXT
        case "int64_value":
            number = value.int64_value
            return oids.INT4 if number in _INT4 else oids.INT8, b"%d" % number, _TEXT
        case "double_value":
            return oids.FLOAT8, struct.pack(">d", value.double_value), _BINARY
        case "string_value":
            return 0, sliced.encoded(value.string_value), _TEXT
        case "bytes_value":
            return oids.BYTEA, value.bytes_value, _BINARY
        case "typed_value":
            typed = value.typed_value
            if not typed.type:
                raise QueryError("a typed value needs the name of its type", "22023")
            return type_named(typed.type), sliced.encoded(typed.text), _TEXT
    return 0, None, _TEXT
