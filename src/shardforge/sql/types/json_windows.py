"""Long JSON texts, read by Python's parser a window at a time: that parser gives nobody else a turn. PURE.

A value that fits a window is read by one call. Larger arrays, objects, strings and numbers are taken apart here.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from json import JSONDecoder
from typing import Any, Final

from shardforge import copies
from shardforge.sql.types.long_numbers import shortened
from shardforge.turns import breathe

WINDOW: Final = 1 << 14
"""Characters that are read in a millisecond or two, whatever they are."""
_MARGIN: Final = 3
"""A number that ends so near the end of a window may go on behind it: `1e+`."""
_UNTRIED: Final = 256
"""Brackets so soon after those of a value that was too long are not tried: each try would read a whole window."""

SPACE: Final = re.compile(r"[ \t\n\r]*+")
_IN_STRING: Final = re.compile(
    r'(?:[^"\\]++|\\u[dD][89abAB]..\\u[dD][c-fC-F]..|\\u....(?=.{6}|.{0,5}")|\\[^u])*+', re.DOTALL
)
"""Ends neither amid an escape nor between the halves of a surrogate pair."""
_IN_NUMBER: Final = re.compile(r"[-+0-9.eE]*+")
_NUMBER_BEGINS: Final = re.compile(r"-?(?:0(?![0-9])|[1-9])")

Reader = Callable[[int], tuple[Any, int]]
"""The value that begins at a place, and the place behind it. Raises: ValueError, RecursionError."""


def reader(decoder: JSONDecoder, text: str) -> Reader:
    """What reads values of a text as `decoder` does."""
    return partial(decoder.raw_decode, text) if len(text) <= WINDOW else _Windows(decoder, text).value


def decoded(decoder: JSONDecoder, text: str) -> Any:
    """`decoder.decode(text)`."""
    if len(text) <= WINDOW:
        return decoder.decode(text)
    value, end = _Windows(decoder, text).value(copies.run_end(SPACE, text, 0))
    if copies.run_end(SPACE, text, end) < len(text):
        raise ValueError("the text goes on behind its value")
    return value


class _Windows:
    def __init__(self, decoder: JSONDecoder, text: str) -> None:
        self._decoder = decoder
        self._text = text
        self._start = 0
        self._window = ""
        self._untried = range(0)

    def value(self, at: int) -> tuple[Any, int]:
        """See `Reader`."""
        text = self._text
        first = text[at : at + 1]
        last = {"[": "]", "{": "}"}.get(first)
        if last is None or at not in self._untried:
            found = self._whole(at)
            if found is not None:
                return found
            self._untried = range(at, at + _UNTRIED)
        if last is None:
            return self._string(at + 1) if first == '"' else self._number(at)
        members: list[Any] = []
        at = copies.run_end(SPACE, text, at + 1)
        while members or not text.startswith(last, at):
            breathe()
            name = None
            if last == "}":
                self._behind('"', at)
                name, at = self.value(at)
                at = self._behind(":", copies.run_end(SPACE, text, at))
            member, at = self.value(at)
            members.append(member if name is None else (name, member))
            at = copies.run_end(SPACE, text, at)
            if text.startswith(last, at):
                break
            at = self._behind(",", at)
        of_pairs: Any = self._decoder.object_pairs_hook
        return members if last == "]" else (of_pairs or dict)(members), at + 1

    def _behind(self, mark: str, at: int) -> int:
        """The place behind a mark that must stand there, and its white space."""
        if not self._text.startswith(mark, at):
            raise ValueError(f"{mark} is missing")
        return copies.run_end(SPACE, self._text, at + 1)

    def _whole(self, at: int) -> tuple[Any, int] | None:
        """The value, if it is right and fits a window."""
        found = self._in_window(at) if 0 <= at - self._start < len(self._window) else None
        if found is None and not (self._window and at == self._start):
            self._start, self._window = at, self._text[at : at + WINDOW]
            found = self._in_window(at)
        return found

    def _in_window(self, at: int) -> tuple[Any, int] | None:
        start, window = self._start, self._window
        try:
            value, end = self._decoder.raw_decode(window, at - start)
        except ValueError:
            return None
        may_go_on = end > len(window) - _MARGIN and start + len(window) < len(self._text)
        return None if may_go_on else (value, start + end)

    def _string(self, at: int) -> tuple[str, int]:
        found = ""
        while not self._text.startswith('"', at):
            run = _IN_STRING.match(self._text, at, at + WINDOW)
            if run is None or not run[0]:
                raise ValueError("a string has no end")
            found += self._decoder.decode(f'"{run[0]}"')
            at = run.end()
            breathe()
        return found, at + 1

    def _number(self, at: int) -> tuple[Any, int]:
        end = copies.run_end(_IN_NUMBER, self._text, at)
        number = copies.cut(self._text, at, end)
        point = copies.find(number, ".")
        if _NUMBER_BEGINS.match(number) is None or (point > 0 and not number[point + 1 : point + 2].isdigit()):
            raise ValueError("SQL may take this for a number, JSON does not")
        return self._decoder.decode(shortened(number)), end
