"""Encodes and decodes values by type in the wire protocol's text (0) and binary (1) formats. PURE."""

from __future__ import annotations

from binascii import hexlify
from collections.abc import Callable, Sequence
from typing import Any, Final, final

from librt.strings import read_i16_be, read_i32_be, read_i64_be
from mypy_extensions import i64

from shardforge.errors import NetworkError, QueryError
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

_INTEGERS = {20, 21, 23, 26}
_TEXTS = {25, 1043, 19, 705, 1042, 114}
_DIGITS = {21: 4, 23: 9, 20: 18}
"""Maps the OID of an integer type to the number of decimal digits that always fit into it."""
_SIZES = {21: 2, 23: 4, 20: 8}
_MINUS: Final = 45
_ZERO: Final = 48
_BOOL = 16
_BYTEA = 17
LARGE_BYTES: Final = 1 << 20
"""Copying this many bytes takes a fraction of a millisecond. The code yields after each larger value."""
REMEMBERED_MAX = 200
"""The maximum number of entries in each of a session's caches of parameter decoders and row encoders."""


def _bool_text(value: bool) -> bytes:  # the argument is a SQL boolean, not a flag
    return b"t" if value else b"f"


def _int_text(value: int) -> bytes:
    return b"%d" % value


def bytea_text(value: bytes) -> bytes:
    """The hex form of bytea."""
    return b"\\x" + hexlify(value)


IN_PIECES: dict[Encoder, tuple[bytes, Encoder]] = {str.encode: (b"", str.encode), bytea_text: (b"\\x", hexlify)}
"""The encoders that can encode a large value piece by piece. Each maps to a prefix and the encoder for a piece."""


def encoder(type_oid: int, form: int, settings: TypeSettings) -> Encoder:
    """Return the function that encodes values of a type in a format."""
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


@final
class Decoder:
    """Decodes the parameters of one type and format. Integers are the most common, and are decoded inline."""

    def __init__(self, type_oid: int, form: int, settings: Settings) -> None:
        self._digits: i64 = 0 if form else _DIGITS.get(type_oid, 0)
        self._size: i64 = _SIZES.get(type_oid, -1) if form else -1
        self._receive: Callable[[bytes], Any] = (
            receive_function(type_oid, settings) if form else text_receiver(settings)
        )
        self._input: Callable[[str], Any] | None = None if form else input_function(type_oid, settings)

    def value(self, raw: bytes) -> object:
        """Decode one value. Raises QueryError if the bytes are not a valid value of the type."""
        size: i64 = len(raw)
        if size == self._size:
            if size == 8:
                return read_i64_be(raw, 0)
            return i64(read_i32_be(raw, 0)) if size == 4 else i64(read_i16_be(raw, 0))
        if 0 < size <= self._digits:
            negative = size > 1 and raw[0] == _MINUS
            number = _number(raw, 1 if negative else 0)
            if number >= 0:
                return -number if negative else number
        received = self._receive(raw)
        return received if self._input is None else self._input(received)


def _number(raw: bytes, at: i64) -> i64:
    """Parse the decimal digits from offset `at` on. Returns -1 if any byte is not a digit."""
    number: i64 = 0
    while at < len(raw):
        digit: i64 = raw[at] - _ZERO
        if not 0 <= digit <= 9:
            return -1
        number = number * 10 + digit
        at += 1
    return number


class ParameterDecoder:
    """Caches one session's parameter decoders until a setting that they depend on changes."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._version = -1
        self._decoders: dict[tuple[tuple[int, ...], tuple[int, ...]], list[Decoder]] = {}
        """The decoders, keyed by the parameter types and formats."""

    def decoders(self, types: tuple[int, ...], formats: tuple[int, ...]) -> list[Decoder]:
        """Return one decoder for each parameter with these types and formats."""
        if self._settings.meaning_version != self._version:
            self._version = self._settings.meaning_version
            self._decoders.clear()
        key = (types, formats)
        found = self._decoders.get(key)
        if found is None:
            forms = expand(formats, len(types), "parameter")
            if len(self._decoders) >= REMEMBERED_MAX:
                self._decoders.clear()
            found = [Decoder(type_oid, form, self._settings) for type_oid, form in zip(types, forms, strict=True)]
            self._decoders[key] = found
        return found


def decoded(values: list[bytes | None], decoders: list[Decoder]) -> list[Any]:
    """Decode parameter values, one per decoder. Raises 22P03, or a decoder's own error."""
    found: list[Any] = []
    try:
        for index, raw in enumerate(values):
            found.append(None if raw is None else decoders[index].value(raw))
            if (raw is not None and len(raw) > LARGE_BYTES) or index & 255 == 255:
                yield_point()
    except (ValueError, IndexError, ArithmeticError) as error:
        raise QueryError(f"incorrect binary data format in bind parameter {len(found) + 1}", "22P03") from error
    return found


def expand(formats: Sequence[int], count: int, what: str) -> Sequence[int]:
    """Return the format of each of `count` values. No format means all text, and a single one applies to all."""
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
            raise QueryError(f"unsupported format code: {form}", "22023")
    return given
