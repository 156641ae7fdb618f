"""The columns that every table has, and their values.

A value is kept as its rank, a small number. Ranks mean nearly the same in all types of a family, so that a smallint
meets a numeric, and a date meets a timestamp, both at equal values and between them.
"""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from ipaddress import ip_interface
from typing import NamedTuple

RANKS = 30
"""The different values of a column that is no key."""
TYPES = {
    "id": "int4",
    "k": "int8",
    "r": "int4",
    "g": "int4",
    "a": "int4",
    "b": "int8",
    "s": "int2",
    "n": "numeric",
    "t": "text",
    "v": "varchar",
    "d": "date",
    "ts": "timestamp",
    "tz": "timestamptz",
    "f": "bool",
    "u": "uuid",
    "j": "jsonb",
    "l": "int4[]",
    "p": "point",
    "h": "inet",
    "w": "numrange",
    "m": "nummultirange",
}
"""`id` is unique in every table, `k` in most. `r` refers to ids. `g` is the shard key, and is never NULL."""
NUMBERS = ("int2", "int4", "int8", "numeric")
TEXTS = ("text", "varchar")
TIMES = ("date", "timestamp", "timestamptz")
EXTENTS = ("inet", "numrange", "nummultirange")
"""The types whose values contain and overlap each other."""
ORDERED = tuple(name for name, type_ in TYPES.items() if type_ not in ("jsonb", "int4[]", "point", *EXTENTS))
"""The columns that are compared, sorted and grouped."""
WORDS = sorted(["", "a%", "a_c", "a\\", "é", "Ab", "AB", *(a + b for a in ("a", "ab", "b") for b in ("", *"abcyzé"))])
_FIRST_DAY = datetime.fromisoformat("2024-03-26")  # Europe changes its clocks five days later


class Operand(NamedTuple):
    """A column, or an expression of one that an index may have. In `template`, `@` stands for the table's alias."""

    template: str
    column: str
    type: str

    def of(self, alias: str) -> str:
        return self.template.replace("@", f"{alias}." if alias else "")


PLAIN = {name: Operand(f"@{name}", name, type_) for name, type_ in TYPES.items()}
COMPUTED = (
    Operand("lower(@t)", "t", "text"),
    Operand("lower(@v)", "v", "text"),
    Operand("(@a % 5)", "a", "int4"),
    Operand("(@b + 1)", "b", "int8"),
    Operand("coalesce(@a, 0)", "a", "int4"),
    Operand("(@ts::date)", "ts", "date"),
    Operand("(@j ->> 'w')", "j", "text"),
)


def family(type_: str) -> tuple[str, ...]:
    """The types that can be compared with this one."""
    return next((types for types in (NUMBERS, TEXTS, TIMES) if type_ in types), (type_,))


def _address(rank: int) -> str:
    """Hosts and networks of both families. Most networks have bits beyond their masks."""
    host_bits = (0, 0, 2, 0, 4, 5, 8, 0, 1, 24, 32)[rank % 11]
    if rank % 7 == 6:
        return f"2001:db8::{rank * 3 % 256:x}/{128 - host_bits}"
    return f"10.0.{rank // 16 % 256}.{rank * 3 % 256}/{32 - host_bits}"


def _range(rank: int) -> str:
    """Mostly short ranges with any bounds. Some are long, unbounded or empty."""
    if rank % 13 == 5:
        return "empty"
    low, high = rank, rank + (1, 2, 0.5, 3, 1, 40, 0)[rank % 7]
    opening, closing = "[]" if low == high else ("[)", "[]", "(]", "()")[rank % 4]
    return f"{opening}{'' if rank % 11 == 8 else low},{'' if rank % 5 == 3 else high}{closing}"


def text_of(type_: str, rank: int) -> str:
    """The value of a rank, as a client sends it."""
    word = WORDS[rank % len(WORDS)]
    moment = _FIRST_DAY + timedelta(days=rank, hours=12 * (rank % 3 == 1))
    match type_:
        case "numeric":
            return f"{rank}{('', '.0', '.5', '.00')[rank % 4]}"
        case "text" | "varchar":
            return word
        case "date":
            return str(moment.date())
        case "timestamp" | "timestamptz":
            return str(moment)
        case "bool":
            return "true" if rank % 3 else "false"
        case "uuid":
            return f"{rank * 0x9E3779B97F4A7C15F39CC0605CEDC835 % (1 << 128):032x}"
        case "jsonb":
            return json.dumps({"w": word, "n": rank % 4, **({word: [rank % 3]} if rank % 2 else {})})
        case "int4[]":
            return f"{{{','.join(str(number) for number in (rank, rank % 4, 7)[: rank % 4])}}}"
        case "point":
            return f"({rank % 6},{rank // 3})"
        case "inet":
            return _address(rank)
        case "cidr":
            return str(ip_interface(_address(rank)).network)
        case "numrange":
            return _range(rank)
        case "nummultirange":
            return f"{{{','.join(_range(rank + 6 * step) for step in range((rank + 1) % 4))}}}"
    return str(rank)


def quoted(text: str | None) -> str:
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"


def constant(type_: str, rank: int | None) -> str:
    """The value of a rank, in SQL."""
    if rank is not None and type_ in NUMBERS:
        return text_of(type_, rank)
    return quoted(None if rank is None else text_of(type_, rank))
