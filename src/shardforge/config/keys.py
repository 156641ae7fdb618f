"""Declares configuration keys, and the checks that validate their values.

Each key has a change mode, `RESTART`, `RELOAD` or `SYSTEM`, which determines how a new value takes effect.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta, convert

from shardforge.config import values

RESTART: Final = "restart"
RELOAD: Final = "reload"
"""SIGHUP reloads the key."""
SYSTEM: Final = "system"
"""SIGHUP reloads the key, and ALTER SYSTEM sets it for all nodes."""


class Check(NamedTuple):
    """Validates the values of a key."""

    parse: Callable[[Any], Any]
    """Returns the value to store, or raises ValueError."""
    expected: str
    """Describes the valid values in an error message."""

    def or_word(self, word: str, meaning: int | str) -> Check:
        """Also accept `word`, which is stored as `meaning`, and `meaning` itself."""
        spellings = (word, str(meaning))
        return Check(lambda v: meaning if str(v) in spellings else self.parse(v), f'{self.expected}, or "{word}"')

    def or_empty(self) -> Check:
        """Also accept the empty string."""
        return self.or_word("", "")


FLAG: Final = Check(values.flag, "true or false")
SECRET: Final = Check(values.text, "a secret text")


def key(default: Any, check: Check, doc: str, changes: str = RESTART) -> Any:
    """Declare a configuration key as a dataclass field."""
    return field(default=default, metadata={"check": check, "doc": doc, "changes": changes}, repr=check is not SECRET)


def _bounded(kind: type[float], low: float, high: float) -> Callable[[Any], Any]:
    """Return a parser for numbers in a range.

    Strings are parsed by Python, because msgspec accepts only JSON syntax and ALTER SYSTEM may have stored `.5`.
    """
    bounded = Annotated[kind, Meta(ge=low, le=high)]  # type: ignore[valid-type]
    return lambda value: convert(kind(value) if isinstance(value, str) else value, bounded)


def integer(low: int, high: int, condition: str = "") -> Check:
    """An integer in a range. `condition` describes a further rule, which `validate_constraints` enforces."""
    return Check(_bounded(int, low, high), f"an integer from {low} to {high}{condition}")


def number(low: float, high: float) -> Check:
    """A number in a range."""
    return Check(_bounded(float, low, high), f"a number from {low} to {high}")


def choice(*options: str) -> Check:
    """One of several words."""
    *others, last = (f'"{option}"' for option in options)
    return Check(lambda value: options[options.index(value)], f"{', '.join(others)} or {last}")


def size(megabytes_min: int = 0, *, or_zero: bool = False) -> Check:
    """A size, which is stored in bytes."""

    def parse(value: Any) -> int:
        count = values.size_in_bytes(value)
        return 0 if or_zero and count == 0 else convert(count, Annotated[int, Meta(ge=megabytes_min * values.MIB)])

    minimum = f", {megabytes_min}MB or more" if megabytes_min else ""
    return Check(parse, f'a size like "512MB"{minimum}{", or 0" if or_zero else ""}')


def duration(longest: str) -> Check:
    """A duration, which is stored as it was written."""

    def parse(value: Any) -> str:
        if values.seconds_in(value) > values.seconds_in(longest):
            raise ValueError
        return values.text(value).strip()

    return Check(parse, f'a duration from "1s" to "{longest}", like "10m" or "12h"')
