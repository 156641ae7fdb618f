"""Messages of many megabytes as msgpack, and back, with breaths in between (`turns`). PURE.

msgspec copies a value of 50 MB in one call, which takes 20 to 100 ms. Here msgspec sees only the small parts of a
message. The bytes are the same either way. A message is made of arrays: structs are `array_like`.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point

_BIN_32: Final = 0xC6
_FIXARRAY: Final = 0x90
_ARRAY_16: Final = 0xDC
_ARRAY_32: Final = 0xDD
_ARRAYS: Final = frozenset((*range(_FIXARRAY, _FIXARRAY + 16), _ARRAY_16, _ARRAY_32))
_BIN_32_HEAD_BYTES: Final = 5
_BIN_32_BYTES_MIN: Final = 1 << 16

_encode = msgspec.msgpack.Encoder().encode
_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def packed(message: object, before: bytes = b"") -> bytes:
    """What msgspec's encoder makes of a message, behind the bytes `before`."""
    parts = [before]
    _add(msgspec.to_builtins(message, builtin_types=(bytes,)), parts)
    return sliced.joined(parts)


def _add(plain: Any, parts: list[bytes]) -> None:
    if isinstance(plain, list | tuple):
        parts.append(_array_head(len(plain)))
        for item in plain:
            _add(item, parts)
        yield_point()
    elif isinstance(plain, bytes) and len(plain) >= _BIN_32_BYTES_MIN:
        parts += (bytes((_BIN_32,)) + len(plain).to_bytes(4, "big"), plain)
    else:
        parts.append(_encode(plain))


def _array_head(count: int) -> bytes:
    if count < 16:
        return bytes((_FIXARRAY + count,))
    if count < 1 << 16:
        return bytes((_ARRAY_16,)) + count.to_bytes(2, "big")
    return bytes((_ARRAY_32,)) + count.to_bytes(4, "big")


def unpacked(data: bytes | memoryview, decoder: msgspec.msgpack.Decoder[Any]) -> Any:
    """`decoder.decode(data)`. Raises: MsgspecError."""
    if len(data) <= sliced.PIECE:
        return decoder.decode(data)
    return msgspec.convert(_plain(memoryview(data)), decoder.type, builtin_types=(bytes,))


def _plain(data: memoryview) -> Any:
    yield_point()
    if len(data) > sliced.PIECE:
        if data[0] in _ARRAYS:
            return [_plain(memoryview(item)) for item in _items(data)]
        if data[0] == _BIN_32:
            return sliced.joined([bytes(piece) for piece in sliced.slices(data[_BIN_32_HEAD_BYTES:], sliced.PIECE)])
    return msgspec.msgpack.decode(data)
