"""The extension `colours`: a type, its functions and two operator classes. `colours.tsv` has its catalog rows.

A colour is written as `#rrggbb`, and its value is a tuple of the three channels.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from shardforge.encoding.storedtypes import StoredForm
from shardforge.sql.functions.registry import implements
from shardforge.sql.opclasses.base import (
    Distance,
    IndexedType,
    Operator,
    OperatorClass,
    Radius,
    Strategy,
    operator_class,
)
from shardforge.sql.opclasses.queries import Region, Stretch, Term
from shardforge.sql.types.base import Codec, invalid_input, plain

type Colour = tuple[int, ...]

COLOUR: Final = 16300
NEAR: Final = 2
"""The largest difference in brightness at which `&&` is true."""
_TEXT: Final = "#[0-9a-f]{6}"


def _parse(text: str) -> Colour:
    if not re.fullmatch(_TEXT, text, re.IGNORECASE):
        raise invalid_input("colour", text)
    return tuple(bytes.fromhex(text[1:]))


def _parse_all(texts: pa.Array, _typmod: int) -> pa.Array | None:
    is_plain = pc.all(pc.match_substring_regex(texts, f"^{_TEXT}$")).as_py()
    return pc.utf8_slice_codeunits(texts, 1) if is_plain else None


CODECS: Final = (
    Codec(
        COLOUR,
        plain(_parse),
        plain(lambda colour: "#" + bytes(colour).hex()),
        plain(tuple),
        plain(bytes),
        stored=StoredForm(
            "colour",
            lambda colour: bytes(colour).hex().encode(),
            lambda data: tuple(bytes.fromhex(data.decode())),
            bytes,
        ),
        bulk=_parse_all,
    ),
)


@implements("colour_brightness")
def brightness(colour: Colour) -> int:
    return sum(colour)


@implements("colour_distance")
def distance(one: Colour, other: Colour) -> float:
    return float(abs(sum(one) - sum(other)))


@implements("colour_near")
def is_near(one: Colour, other: Colour) -> bool:
    return distance(one, other) <= NEAR


@implements("colour_has")
def has_channel(colour: Colour, level: int) -> bool:
    return level in colour


def _key(level: float) -> bytes:
    """Two adjacent levels share a key, so a key does not decide the result of an operator."""
    return (max(int(level), 0) // 2).to_bytes(2)


class _Levels(Radius):
    def around(self, operand: Any) -> list[tuple[Stretch, bool]]:
        return [(Stretch(_key(sum(operand)), b"\xff"), False), (Stretch(b"", _key(sum(operand))), True)]

    def within(self, operand: Any, radius: float) -> Region:
        return Region((Stretch(_key(sum(operand) - radius), _key(sum(operand) + radius + 2)),))


@operator_class("brightness_ops")
class ByBrightness(OperatorClass):
    """One key per colour, which many colours share."""

    exclusion_operators = ("&&",)

    def __init__(self, _column: IndexedType) -> None:
        self._levels = _Levels()

    def key(self, value: Any) -> bytes:
        return _key(sum(value))

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.function != "colour_near":
            return None
        return Strategy(lambda _context, operand: self._levels.within(operand, NEAR))

    def distance(self, operator: Operator) -> Distance | None:
        return self._levels if operator.function == "colour_distance" else None


@operator_class("channel_ops")
class ByChannels(OperatorClass):
    """One key for each channel of a colour."""

    many_keys = True

    def __init__(self, _column: IndexedType) -> None:
        pass

    def keys(self, value: Any) -> Iterable[bytes]:
        return map(_key, value)

    def strategy(self, operator: Operator) -> Strategy | None:
        is_served = (operator.function, operator.side) == ("colour_has", 0)
        return Strategy(lambda _context, level: Term(_key(level))) if is_served else None
