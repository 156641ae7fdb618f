"""The commonest keys: those whose columns are all ascending integers. `keys` describes their bytes. PURE.

This module is written for mypyc, which makes a few machine instructions of each of librt's writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, final

from librt.strings import BytesWriter, write_i64_be
from mypy_extensions import i64, u8


@final
class IntegerKeys:
    """Encodes the keys behind one prefix."""

    def __init__(self, prefix: bytes, present: bytes, nulls: list[bytes]) -> None:
        """`present` is the marker of a value, and `nulls` has each column's marker of NULL."""
        self._prefix = prefix
        self._present = u8(present[0])
        self._nulls = nulls

    def encode(self, values: Sequence[Any]) -> bytes:
        """The key of these values."""
        out = BytesWriter()
        out.write(self._prefix)
        for place, null in enumerate(self._nulls):
            value = values[place]
            if value is None:
                out.write(null)
                continue
            number: i64 = value
            out.append(self._present)
            sign: i64 = len(out)
            write_i64_be(out, number)
            out[sign] = out[sign] ^ 0x80  # so negative numbers come first
        return out.getvalue()
