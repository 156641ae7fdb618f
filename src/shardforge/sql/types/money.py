"""money: cents as an integer, written as the C locale has it. Source: PostgreSQL 15, src/backend/utils/adt/cash.c."""

from __future__ import annotations

import re

from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, invalid_input, plain, unpacker
from shardforge.sql.types.tokens import check_short

CENTS = range(-(1 << 63), 1 << 63)
"""Amounts that there are."""
_AMOUNT = re.compile(r"\s*+\$?+\s*+([-(+]?+)\s*+\$?+\s*+([0-9,]*+)(?:\.([0-9,]*+))?([\s)$+-]*+)", re.ASCII)


def parse_money(text: str) -> int:
    """cash_in: a sign or brackets, a dollar sign and commas may stand about the digits; half a cent is rounded up."""
    check_short(text, "an amount of money")
    found = _AMOUNT.fullmatch(text)
    if found is None:
        raise invalid_input("money", text)
    sign, whole, fraction, rest = found.groups()
    digits = (fraction or "").replace(",", "").ljust(3, "0")
    dollars = whole.replace(",", "").lstrip("0")[:20]  # so many digits are out of range already
    cents = int(dollars + digits[:2]) + (digits[2] >= "5")
    if sign in ("-", "(") or "-" in rest:
        cents = -cents
    if cents not in CENTS:
        raise QueryError(f'value "{text}" is out of range for type money', "22003")
    return cents


def format_money(cents: int) -> str:
    """cash_out."""
    dollars, rest = divmod(abs(cents), 100)
    return f"{'-' if cents < 0 else ''}${dollars:,}.{rest:02d}"


_unpack = unpacker("!q")


CODECS = (
    Codec(
        oids.MONEY,
        plain(parse_money),
        plain(format_money),
        plain(lambda data: _unpack(data)[0]),
        plain(lambda cents: cents.to_bytes(8, "big", signed=True)),
    ),
)
