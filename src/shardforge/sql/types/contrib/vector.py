"""vector: numbers of single precision, of extension vector. A value is their bytes, which numpy reads as they are.

Source: pgvector 0.5.1, src/vector.c.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Any, Final

import numpy as np

from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Coercion, Output, TypeSettings, bad_binary, cut_short, plain
from shardforge.sql.types.registry import codec

DIMENSIONS_MAX: Final = 16_000
_FORM: Final = np.dtype("<f4")
_HEAD: Final = struct.Struct("!HH")


def data_error(message: str) -> QueryError:
    """A vector that there cannot be."""
    return QueryError(message, "22000")


def numbers_of(value: bytes) -> Any:
    """The numbers as an array of numpy."""
    return np.frombuffer(value, _FORM)


def matrix_of(values: Iterable[bytes], dimensions: int) -> Any:
    """Vectors of so many dimensions as the rows of an array."""
    return np.frombuffer(b"".join(values), _FORM).reshape(-1, dimensions)


def different_dimensions(left: bytes, right: bytes) -> QueryError:
    """The error for two vectors that cannot be compared."""
    return data_error(f"different vector dimensions {len(left) // 4} and {len(right) // 4}")


def vector_of(numbers: Iterable[float] | Any) -> bytes:
    """The vector with these numbers. Raises: 22000, 54000."""
    with np.errstate(over="ignore"):
        found = np.asarray(numbers, _FORM)
    if not found.size:
        raise data_error("vector must have at least 1 dimension")
    if found.size > DIMENSIONS_MAX:
        raise QueryError(f"vector cannot have more than {DIMENSIONS_MAX} dimensions", "54000")
    if not np.isfinite(found).all():
        what = "NaN" if np.isnan(found).any() else "infinite value"
        raise data_error(f"{what} not allowed in vector")
    return found.tobytes()


def _parse(text: str) -> bytes:
    def malformed(detail: str = "") -> QueryError:
        return QueryError(f'malformed vector literal: "{text}"', "22P02", detail=detail)

    inside = text.strip()
    if not inside.startswith("["):
        raise malformed('Vector contents must start with "[".')
    end = inside.find("]")
    if end < 0:
        raise malformed("Unexpected end of input.")
    if inside[end + 1 :]:
        raise malformed("Junk after closing right brace.")
    if not inside[1:end].strip():
        raise data_error("vector must have at least 1 dimension")
    words = inside[1:end].split(",")
    try:
        return vector_of([float(word) for word in words])
    except ValueError:
        if not all(word.strip() for word in words):
            raise malformed() from None
        raise QueryError(f'invalid input syntax for type vector: "{text}"', "22P02") from None


def _writer(settings: TypeSettings) -> Output:
    number = codec(oids.FLOAT4).output(settings)
    return lambda value: f"[{','.join(map(number, numbers_of(value).tolist()))}]"


def _receive(data: bytes) -> bytes:
    if len(data) < _HEAD.size:
        raise cut_short()
    count, unused = _HEAD.unpack_from(data)
    if len(data) < _HEAD.size + 4 * count:
        raise cut_short()
    if unused or len(data) > _HEAD.size + 4 * count:
        raise bad_binary()
    return vector_of(np.frombuffer(data, ">f4", count, _HEAD.size))


def _send(value: bytes) -> bytes:
    numbers: bytes = numbers_of(value).astype(">f4").tobytes()
    return _HEAD.pack(len(value) // 4, 0) + numbers


def _coercion(typmod: int, explicit: bool) -> Coercion:
    del explicit

    def check(value: bytes) -> bytes:
        if len(value) != 4 * typmod:
            raise data_error(f"expected {typmod} dimensions, not {len(value) // 4}")
        return value

    return check


def _typmod(numbers: list[int]) -> int:
    if len(numbers) != 1:
        raise QueryError("invalid type modifier", "22023")
    if numbers[0] < 1:
        raise QueryError("dimensions for type vector must be at least 1", "22023")
    if numbers[0] > DIMENSIONS_MAX:
        raise QueryError(f"dimensions for type vector cannot exceed {DIMENSIONS_MAX}", "22023")
    return numbers[0]


def order_of(value: bytes) -> tuple[float, ...]:
    """The sort key of a vector: its numbers in order."""
    return tuple(numbers_of(value).tolist())


CODECS: Final = (
    Codec(
        oids.VECTOR,
        plain(_parse),
        _writer,
        plain(_receive),
        plain(_send),
        sort_key=order_of,
        coercion=_coercion,
        typmod_in=_typmod,
        typmod_out=lambda typmod: f"({typmod})",
    ),
)
