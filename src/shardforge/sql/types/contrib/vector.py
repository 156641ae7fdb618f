"""The types vector (single precision) and halfvec (half precision).

A value is the raw bytes of its elements, which numpy reads directly.

Source: pgvector 0.8.1, src/vector.c and src/halfvec.c.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Any, Final

import numpy as np

from shardforge.encoding.letters import BLANKS
from shardforge.encoding.storedtypes import StoredForm
from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Coercion, Output, TypeSettings, bad_binary, cut_short, plain
from shardforge.sql.types.registry import codec
from shardforge.sql.types.strings import length_typmod_in

DIMENSIONS_MAX: Final = 16_000
_SINGLE: Final = np.dtype("<f4")
_HEAD: Final = struct.Struct("!HH")


def data_error(message: str) -> QueryError:
    """Build the error (22000) for an invalid vector."""
    return QueryError(message, "22000")


class VectorType:
    """The type vector or halfvec. Both compute in single precision."""

    def __init__(self, oid: int, name: str, width: int) -> None:
        """`width` is the size of one element in bytes."""
        self.oid, self.name, self.width = oid, name, width
        self.form = np.dtype(f"<f{width}")

    def numbers_of(self, value: bytes) -> Any:
        """Return a vector's elements as a numpy array."""
        return np.frombuffer(value, self.form).astype(_SINGLE, copy=False)

    def matrix_of(self, values: Sequence[bytes], dimensions: int) -> Any:
        """Vectors with the given `dimensions` as the rows of an array."""
        return self.numbers_of(b"".join(values)).reshape(-1, dimensions)

    def different_dimensions(self, left: bytes, right: bytes) -> QueryError:
        """Build the error for two vectors with different dimensions."""
        return data_error(f"different {self.name} dimensions {len(left) // self.width} and {len(right) // self.width}")

    def vector_of(self, numbers: Iterable[float] | Any, words: Sequence[str] = ()) -> bytes:
        """Build a vector from numbers. `words` is their source text, for errors. Raises: 22000, 22003, 54000."""
        with np.errstate(over="ignore"):
            singles = np.asarray(numbers, _SINGLE)
            found = singles.astype(self.form, copy=False)
        if not found.size:
            raise data_error(f"{self.name} must have at least 1 dimension")
        if found.size > DIMENSIONS_MAX:
            raise QueryError(f"{self.name} cannot have more than {DIMENSIONS_MAX} dimensions", "54000")
        if not np.isfinite(found).all():
            at = int(np.argmin(np.isfinite(found)))
            word = words[at].strip(BLANKS) if words else f"{singles[at]:g}"
            if not word[-1].isalpha():
                raise QueryError(f'"{word}" is out of range for type {self.name}', "22003")
            raise data_error(f"{'NaN' if np.isnan(found[at]) else 'infinite value'} not allowed in {self.name}")
        return found.tobytes()

    def order_of(self, value: bytes) -> tuple[float, ...]:
        """The sort key of a vector: its numbers in order."""
        return tuple(self.numbers_of(value).tolist())

    def as_codec(self) -> Codec:
        """Build the type's codec."""
        return Codec(
            self.oid,
            plain(self._parse),
            self._writer,
            plain(self._receive),
            plain(self.send),
            sort_key=self.order_of,
            stored=StoredForm("bytea", is_ordered=False),
            coercion=self._coercion,
            typmod_in=length_typmod_in(self.name, DIMENSIONS_MAX, what="dimensions"),
            typmod_out=lambda typmod: f"({typmod})",
        )

    def _parse(self, text: str) -> bytes:
        def malformed(detail: str = "") -> QueryError:
            return QueryError(f'invalid input syntax for type {self.name}: "{text}"', "22P02", detail=detail)

        inside = text.strip(BLANKS)
        if not inside.startswith("["):
            raise malformed('Vector contents must start with "[".')
        end = inside.find("]")
        if end < 0 or "_" in inside[:end] or not inside[:end].isascii():  # float() would accept these
            raise malformed()
        if inside[end + 1 :]:
            raise malformed("Junk after closing right brace.")
        words = inside[1:end].split(",") if inside[1:end].strip(BLANKS) else []
        try:
            return self.vector_of([float(word) for word in words], words)
        except ValueError:
            raise malformed() from None

    def _writer(self, settings: TypeSettings) -> Output:
        number = codec(oids.FLOAT4).output(settings)
        return lambda value: f"[{','.join(map(number, self.numbers_of(value).tolist()))}]"

    def _receive(self, data: bytes) -> bytes:
        if len(data) < _HEAD.size:
            raise cut_short()
        count, unused = _HEAD.unpack_from(data)
        if len(data) < _HEAD.size + self.width * count:
            raise cut_short()
        if unused or len(data) > _HEAD.size + self.width * count:
            raise bad_binary()
        return self.vector_of(np.frombuffer(data, self.form.newbyteorder(), count, _HEAD.size))

    def send(self, value: bytes) -> bytes:
        """The binary form."""
        return _HEAD.pack(len(value) // self.width, 0) + np.frombuffer(value, self.form).byteswap().tobytes()

    def _coercion(self, typmod: int, explicit: bool) -> Coercion:
        del explicit

        def check(value: bytes) -> bytes:
            if len(value) != self.width * typmod:
                raise data_error(f"expected {typmod} dimensions, not {len(value) // self.width}")
            return value

        return check


class BitVectors:
    """Values of type bit, as vectors of zeros and ones."""

    width = 1

    def matrix_of(self, values: Sequence[str], dimensions: int) -> Any:
        """Bit strings of the length `dimensions` as the rows of an array."""
        bits = np.frombuffer("".join(values).encode(), np.uint8) & 1
        return bits.astype(_SINGLE).reshape(len(values), dimensions)

    def different_dimensions(self, left: str, right: str) -> QueryError:
        """Build the error for two bit strings with different lengths."""
        return data_error(f"different bit lengths {len(left)} and {len(right)}")


VECTOR: Final = VectorType(oids.VECTOR, "vector", 4)
HALFVEC: Final = VectorType(oids.HALFVEC, "halfvec", 2)
BITS: Final = BitVectors()
CODECS: Final = (VECTOR.as_codec(), HALFVEC.as_codec())
