"""The number input syntax added in PostgreSQL 16: `1_000`, `0x1F`, `0o17` and `0b11`. PURE.

A program written for 15 may rely on these being errors, so only a database that reports version 16 or later accepts
them.

Source: PostgreSQL 16, chapter 4.1.2.6 (numeric constants).
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, abridged
from shardforge.sql.types.base import Input, TypeSettings, reported_version

_SINCE: Final = 16
_LENGTH_MAX: Final = 10_000
"""Longer texts are rejected, because base conversion takes quadratic time."""
_DIGITS: Final = "[0-9](?:_?[0-9])*"
_DECIMAL: Final = re.compile(rf"[+-]?(?:{_DIGITS}(?:\.(?:{_DIGITS})?)?|\.{_DIGITS})(?:[eE][+-]?{_DIGITS})?")
_IN_BASE: Final = re.compile("[+-]?0(?:[xX](?:_?[0-9a-fA-F])+|[oO](?:_?[0-7])+|[bB](?:_?[01])+)")


def by_version(parse: Input) -> Callable[[TypeSettings], Input]:
    """Build a `Codec.input` from `parse`, which accepts only decimal text, adding the newer syntax from version 16."""

    def parse_newer(text: str) -> Any:
        try:
            return parse(text)
        except QueryError:
            plain = _to_decimal_text(text)
            if plain is None:
                raise
        try:
            return parse(plain)
        except QueryError as error:
            raise QueryError(error.message.replace(abridged(plain), abridged(text)), error.sqlstate) from None

    return lambda settings: parse_newer if reported_version(settings) >= _SINCE else parse


def _to_decimal_text(text: str) -> str | None:
    """Rewrite a number in decimal digits without underscores. Returns None if the text is not a number."""
    if len(text) > _LENGTH_MAX:
        return None
    number = text.strip(BLANKS)
    if _IN_BASE.fullmatch(number):
        return f"{Decimal(int(number, 0)):f}"
    return number.replace("_", "") if _DECIMAL.fullmatch(number) else None
