"""to_number, which parses a number according to a format string (a *picture*), as leniently as PostgreSQL does.

Like `number_format`, this is a step-by-step port, because the input that PostgreSQL accepts follows from its
implementation rather than from a rule.

Source: PostgreSQL 15, src/backend/utils/adt/formatting.c (NUM_numpart_from_char, numeric_to_number).
"""

from __future__ import annotations

import re
from decimal import Decimal
from functools import cache
from itertools import takewhile

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.numbers.number_format import Picture, parse_picture, roman
from shardforge.sql.functions.numbers.numeric import numeric_mul
from shardforge.sql.functions.numbers.numeric_math import numeric_power
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.base import invalid_input, reported_version
from shardforge.sql.types.numeric import numeric_coercion, parse_numeric

_DATA = "0123456789.,+-"
_DIGITS = "0123456789"
_BLANKS = re.compile(r"\s*+", re.ASCII)
_NUMERAL = re.compile("[IVXLCDMivxlcdm]{1,15}")
_ROMAN_SINCE = 18
"""The first PostgreSQL version that parses RN."""


class _Reader:
    """Parses a number according to a picture, tracking its position in the text and the digits read so far."""

    def __init__(self, picture: Picture, text: str) -> None:
        self.picture = picture
        # Work on bytes, because a digit pattern consumes one byte whereas a literal consumes one character.
        self.text = sliced.changed(text, lambda piece: piece.encode().decode("latin-1"))
        self.at = 0
        self.sign = " "
        self.digits: list[str] = Pile()
        self.before = 0
        self.after = 0
        self.point = False

    def read(self) -> str:
        """The number's text, in numeric's syntax."""
        for node, is_keyword in each(self.picture.nodes):
            if self.at >= len(self.text):
                break
            if not is_keyword:
                self.at += self._width()
            elif self._keyword(node):
                self.at += 1
        number = sliced.enclosed("", self.digits, "", "")
        return self.sign + number.removesuffix(".")

    def _keyword(self, keyword: str) -> bool:
        """Process a keyword, and return whether the current character was consumed."""
        char = self.text[self.at]
        match keyword:
            case "9" | "0" | "." | "D":
                self._digit(keyword)
                return True
            case "," | "G":
                # Consume a comma, unless the picture has FM. With FM, a separator pattern consumes nothing.
                return not self.picture.fill and char == ","
            case "L":
                self._skip(1)
            case "TH" | "th":
                self._skip(2)
            case "MI" | "PL" | "SG":
                if char in {"MI": "-", "PL": "+", "SG": "+-"}[keyword]:
                    self.sign = char
                    return True
                self._skip(1)
        return False

    def _skip(self, count: int) -> None:
        while count > 0 and self.at < len(self.text) and self.text[self.at] not in _DATA:
            self.at += self._width()
            count -= 1

    def _width(self) -> int:
        """The length in bytes of the UTF-8 character at the current position."""
        lead = ord(self.text[self.at])
        return 1 if lead < 0xC0 else 2 if lead < 0xE0 else 3 if lead < 0xF0 else 4

    def _peek(self) -> str:
        return self.text[self.at : self.at + 1]

    def _digit(self, keyword: str) -> None:
        if self._peek() == " ":
            self.at += 1
        if not self._peek():
            return
        if self.sign == " " and keyword in "09" and self.before + self.after == 0:
            self._sign_before()
        if not self._peek():
            return
        taken = False
        if self._peek() in _DIGITS:
            if self.point and self.after == self.picture.post:
                return
            self.digits.append(self._peek())
            if self.point:
                self.after += 1
            else:
                self.before += 1
            taken = True
        elif self.picture.decimal and not self.point and self._peek() == ".":
            self.digits.append(".")
            self.point = taken = True
        if self.sign == " " and self.before + self.after > 0:
            self._sign_after(taken=taken)

    def _sign_before(self) -> None:
        char = self._peek()
        if char == "-" or (self.picture.bracket and char == "<"):
            self.sign = "-"
            self.at += 1
        elif char == "+":
            self.sign = "+"
            self.at += 1

    def _sign_after(self, *, taken: bool) -> None:
        following = self.text[self.at + 1 : self.at + 2]
        if self.picture.sign:
            if taken and following and following in "+-":
                self.at += 1
                self.sign = following
        elif not taken and (self.picture.plus or self.picture.minus) and self._peek() in "+-":
            self.sign = self._peek()


def _from_roman(text: str) -> Decimal:
    """Parse the Roman numeral at the start of a text. Only the standard spelling is valid."""
    if not text:
        raise invalid_input("numeric", " ")
    found = _NUMERAL.match(text, sliced.run_end(_BLANKS, text, 0))
    value = None if found is None else _roman_values().get(found[0].upper())
    if value is None:
        raise QueryError("invalid Roman numeral", "22P02")
    return Decimal(value)


@cache
def _roman_values() -> dict[str, int]:
    return {roman(value): value for value in range(1, 4000)}


@implements("numeric_to_number", context=True)
def to_number(ctx: EvalContext, text: str, form: str) -> Decimal | None:
    """to_number(text, text)."""
    if not form:
        return None
    picture = parse_picture(form)
    if picture.roman and reported_version(ctx.settings) >= _ROMAN_SINCE:
        keywords = [node.upper() for node, is_keyword in picture.nodes if is_keyword]
        if keywords.count("RN") > 1:
            raise QueryError('cannot use "RN" twice', "42601")
        if not {"RN", "FM", "9"} >= set(keywords):
            raise QueryError('"RN" is incompatible with other formats', "42601")
        literals = takewhile(lambda node: node[0].upper() != "RN", picture.nodes)
        return _from_roman(text[sum(not is_keyword for _, is_keyword in literals) :])
    if picture.exponent or picture.roman:
        keyword = "EEEE" if picture.exponent else "RN"
        raise QueryError(f'"{keyword}" not supported for input', "0A000")
    reader = _Reader(picture, text)
    number = parse_numeric(reader.read())
    precision = picture.pre + picture.multi + reader.after
    value: Decimal = numeric_coercion(((precision << 16) | reader.after) + 4, True)(number)
    if picture.shifted:
        return numeric_mul(value, numeric_power(Decimal(10), Decimal(-picture.multi)))
    return value
