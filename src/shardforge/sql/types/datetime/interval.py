"""The codec of interval. Its text forms are in `interval_text`.

Intervals are compared by total length, with 30 days per month, so '1 mon' = '30 days'. Source: PostgreSQL 15, section
8.5.4.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Coercion, TypeSettings, plain, unpacker
from shardforge.sql.types.datetime.interval_styles import STYLES
from shardforge.sql.types.datetime.interval_text import (
    FULL_RANGE,
    apply_interval_typmod,
    format_interval,
    interval_total,
    interval_typmod_in,
    interval_typmod_out,
    parse_interval,
)
from shardforge.sql.types.values import Interval

_BINARY = struct.Struct(">qii")
_unpack = unpacker(">qii")


def _reader(settings: TypeSettings, typmod: int = -1) -> Callable[[str], Interval]:
    fields, one_sign = typmod >> 16 & FULL_RANGE, settings.intervalstyle == "sql_standard"
    return lambda text: parse_interval(text, fields, one_sign=one_sign)


def _output(settings: TypeSettings) -> Callable[[Interval], str]:
    styled = STYLES.get(settings.intervalstyle)
    if styled is None:
        return format_interval
    return lambda value: format_interval(value) if value.infinity else styled(value)


def _receive(data: bytes) -> Interval:
    micros, days, months = _unpack(data)
    return Interval(months, days, micros)


def send_interval(value: Interval) -> bytes:
    """Binary interval."""
    return _BINARY.pack(value.micros, value.days, value.months)


def _coercion(typmod: int, _explicit: bool) -> Coercion:
    return lambda value: apply_interval_typmod(typmod, value)


CODECS: tuple[Codec, ...] = (
    Codec(
        oids.INTERVAL,
        input=_reader,
        modified_input=_reader,
        output=_output,
        receive=plain(_receive),
        send=plain(send_interval),
        sort_key=interval_total,
        coercion=_coercion,
        typmod_in=interval_typmod_in,
        typmod_out=interval_typmod_out,
    ),
)
