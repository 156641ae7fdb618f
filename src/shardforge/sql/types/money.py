"""money, stored as integer cents and formatted for the C locale.

Source: PostgreSQL 15, src/backend/utils/adt/cash.c.
"""

from __future__ import annotations

import re

from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, invalid_input, plain, unpacker
from shardforge.sql.types.tokens import check_short

CENTS = range(-(1 << 63), 1 << 63)
"""The range of valid amounts."""
_AMOUNT = re.compile(r"\s*+\$?+\s*+([-(+]?+)\s*+\$?+\s*+([0-9,]*+)(?:\.([0-9,]*+))?([\s)$+-]*+)", re.ASCII)


def parse_money(text: str) -> int:
    """cash_in: accepts a sign or parentheses, a dollar sign and commas. Half a cent is rounded up."""
    check_short(text, "an amount of money")
    found = _AMOUNT.fullmatch(text)
    if found is None:
        raise invalid_input("money", text)
    sign, whole, fraction, rest = found.groups()
    digits = (fraction or "").replace(",", "").ljust(3, "0")
    dollars = whole.replace(",", "").lstrip("0")[:20]  # 20 digits are already out of range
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
