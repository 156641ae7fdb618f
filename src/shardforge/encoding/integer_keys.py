"""Fast encoding of the most common keys, whose columns are all ascending integers. See `keys` for the format. PURE.

This module is written for mypyc, which compiles each librt write to a few machine instructions.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, final

from librt.strings import BytesWriter, write_i64_be
from mypy_extensions import i64, u8


@final
class IntegerKeys:
    """Encodes keys that share one prefix."""

    def __init__(self, prefix: bytes, present: bytes, nulls: list[bytes]) -> None:
        """`present` is the not-NULL marker, and `nulls` holds each column's NULL marker."""
        self._prefix = prefix
        self._present = u8(present[0])
        self._nulls = nulls

    def encode(self, values: Sequence[Any]) -> bytes:
        """The key of these values."""
        out = BytesWriter()
        out.write(self._prefix)
        for position, null in enumerate(self._nulls):
            value = values[position]
            if value is None:
                out.write(null)
                continue
            number: i64 = value
            out.append(self._present)
            sign: i64 = len(out)
            write_i64_be(out, number)
            out[sign] = out[sign] ^ 0x80  # flip the sign bit, so that negative numbers sort first
        return out.getvalue()
