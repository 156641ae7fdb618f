"""Values to wire bytes and back, in the text (0) and binary (1) formats, by type. PURE."""

from __future__ import annotations

from binascii import hexlify
from collections.abc import Callable, Sequence
from typing import Any

from shardforge.errors import NetworkError, QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.registry import (
    input_function,
    output_function,
    receive_function,
    send_function,
)

Encoder = Callable[[Any], bytes]
Decoder = Callable[[bytes], Any]

_INTEGERS = {20, 21, 23, 26}
_TEXTS = {25, 1043, 19, 705, 1042, 114}
_DIGITS = {21: 4, 23: 9, 20: 18}
"""The number of decimal digits that surely make a value of the type."""
_BOOL = 16
_BYTEA = 17
LARGE_BYTES = 1 << 20
"""Copying so much takes a part of a millisecond. The code yields after each larger value."""
REMEMBERED_MAX = 200
"""The most shapes of parameters, and of rows, that are remembered for a session."""


def _bool_text(value: bool) -> bytes:  # a value of the type
    return b"t" if value else b"f"


def _int_text(value: int) -> bytes:
    return b"%d" % value


def bytea_text(value: bytes) -> bytes:
    """The hex form of bytea."""
    return b"\\x" + hexlify(value)


IN_PIECES: dict[Encoder, tuple[bytes, Encoder]] = {str.encode: (b"", str.encode), bytea_text: (b"\\x", hexlify)}
"""Encoders whose bytes for a large value are those of its pieces, one after the other, behind some that come first."""


def encoder(type_oid: int, form: int, settings: TypeSettings) -> Encoder:
    """The function from a value of the type to its bytes."""
    if form == 1:
        return send_function(type_oid, settings)
    if type_oid in _INTEGERS:
        return _int_text
    to_bytes = text_sender(settings)
    if type_oid in _TEXTS:
        return str.encode if to_bytes is sliced.encoded else to_bytes
    if type_oid == _BOOL:
        return _bool_text
    if type_oid == _BYTEA and settings.bytea_output == "hex":
        return bytea_text
    output = output_function(type_oid, settings)
    return lambda value: to_bytes(output(value))


def decoder(type_oid: int, form: int, settings: Settings) -> Decoder:
    """The function from a parameter's bytes to its value; raises QueryError for bytes that are no such value."""
    if form == 1:
        return receive_function(type_oid, settings)
    read, text_of = input_function(type_oid, settings), text_receiver(settings)

    def decode(raw: bytes) -> Any:
        return read(text_of(raw))

    digits = _DIGITS.get(type_oid, 0)

    def decode_digits(raw: bytes) -> Any:
        if len(raw) <= digits and raw.isdigit():
            return int(raw)
        return decode(raw)

    return decode_digits if digits else decode


class ParameterDecoder:
    """How one session's parameters are read, remembered until a setting that it depends on changes."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._version = -1
        self._decoders: dict[tuple[tuple[int, ...], tuple[int, ...]], list[Decoder]] = {}
        """The decoders, by the types of parameters and the formats given for them."""

    def decoders(self, types: tuple[int, ...], formats: tuple[int, ...]) -> list[Decoder]:
        """The decoders of parameters of these types in these formats, one for each."""
        if self._settings.version != self._version:
            self._version = self._settings.version
            self._decoders.clear()
        key = (types, formats)
        found = self._decoders.get(key)
        if found is None:
            forms = expand(formats, len(types), "parameter")
            if len(self._decoders) >= REMEMBERED_MAX:
                self._decoders.clear()
            found = [decoder(type_oid, form, self._settings) for type_oid, form in zip(types, forms, strict=True)]
            self._decoders[key] = found
        return found


def decoded(values: Sequence[bytes | None], decoders: Sequence[Decoder]) -> list[Any]:
    """Parameter values from their bytes, of which there are as many as decoders. Raises: 22P03, and what those do."""
    found: list[Any] = []
    try:
        for place, raw in enumerate(values):
            found.append(None if raw is None else decoders[place](raw))
            if (raw is not None and len(raw) > LARGE_BYTES) or place & 255 == 255:
                yield_point()
    except (ValueError, IndexError, ArithmeticError) as error:
        raise QueryError(f"incorrect binary data format in bind parameter {len(found) + 1}", "22P03") from error
    return found


def expand(formats: Sequence[int], count: int, what: str) -> Sequence[int]:
    """The format of each of `count` values: none given is all text, one given is for all."""
    if len(formats) == count:
        given = formats
    elif not formats:
        return (0,) * count
    elif len(formats) == 1:
        given = formats * count if isinstance(formats, tuple) else tuple(formats) * count
    else:
        raise NetworkError(f"invalid message format: {len(formats)} {what} formats for {count} values", "08P01")
    for form in given:
        if form not in (0, 1):
            raise unsupported(f"format code {form}")
    return given
