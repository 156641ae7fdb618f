"""Parses long JSON texts one window at a time, because Python's parser never yields. PURE.

A value that fits in a window is parsed by a single call. Larger arrays, objects, strings and numbers are parsed piece
by piece here. Their items, or the pairs passed to `object_pairs_hook`, are collected in a `LongList`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from json import JSONDecoder
from typing import Any, Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.json.long_trees import LongList
from shardforge.sql.types.long_numbers import shortened

AT_ONCE: Final = 1 << 15
"""A text up to this length needs no windows."""
WINDOW: Final = 1 << 12
"""The window size. Any text of this many characters is parsed within a millisecond."""
_MARGIN: Final = 3
"""A number that ends within this distance of a window's end may continue past it, as in `1e+`."""
_UNTRIED: Final = 64
"""After a value proves too large for a window, containers that start within this distance are parsed piecewise.

Trying to parse each of them in a single call would waste a whole window's work per failed attempt.
"""

SPACE: Final = re.compile(r"[ \t\n\r]*+")
_IN_STRING: Final = re.compile(
    r'(?>(?:[^"\\]++|\\u[dD][89abAB]..\\u[dD][c-fC-F]..|\\u....(?=.{6}|.{0,5}")|\\[^u])*)', re.DOTALL
)
"""Matches string content without ending inside an escape or between the halves of a surrogate pair."""
_IN_NUMBER: Final = re.compile(r"[-+0-9.eE]*+")
_NUMBER_BEGINS: Final = re.compile(r"-?(?:0(?![0-9])|[1-9])")

Reader = Callable[[int], tuple[Any, int]]
"""Parses the value at a position, and returns it with its end position. Raises: ValueError, RecursionError."""


def reader(decoder: JSONDecoder, text: str) -> Reader:
    """A function that reads values from a text as `decoder` does."""
    return partial(decoder.raw_decode, text) if len(text) <= AT_ONCE else _Windows(decoder, text).value


def decoded(decoder: JSONDecoder, text: str) -> Any:
    """`decoder.decode(text)`."""
    if len(text) <= AT_ONCE:
        return decoder.decode(text)
    value, end = _Windows(decoder, text).value(sliced.run_end(SPACE, text, 0))
    if sliced.run_end(SPACE, text, end) < len(text):
        raise ValueError("extra data after the JSON value")
    return value


class _Windows:
    def __init__(self, decoder: JSONDecoder, text: str) -> None:
        self._decoder = decoder
        hook: Any = decoder.object_pairs_hook
        self._pairs_hook = hook or dict
        self._text = text
        self._start = 0
        self._window = ""
        self._piecewise = range(0)

    def value(self, at: int) -> tuple[Any, int]:
        """Read the value that starts at `at`, and return it with its end position."""
        text = self._text
        first = text[at : at + 1]
        last = {"[": "]", "{": "}"}.get(first)
        if last is None or at not in self._piecewise:
            found = self._parse_whole(at)
            if found is not None:
                return found
            self._piecewise = range(at, at + _UNTRIED)
        if last is None:
            return self._string(at + 1) if first == '"' else self._number(at)
        members: list[Any] = LongList()
        singly_until = 0
        at = sliced.run_end(SPACE, text, at + 1)
        while members or not text.startswith(last, at):
            yield_point()
            name = None
            if last == "}":
                self._expect('"', at)
                name, at = self.value(at)
                at = self._expect(":", sliced.run_end(SPACE, text, at))
            member, at = self.value(at)
            members.append(member if name is None else (name, member))
            ending = text[at - 1] + "," if text[at - 1] in '"]}' else ","
            at = sliced.run_end(SPACE, text, at)
            if text.startswith(last, at):
                break
            at = self._expect(",", at)
            while at >= singly_until:
                some, comma = self._members(at, first, last, ending)
                members += some
                at, singly_until = (self._expect(",", comma), 0) if some else (at, at + WINDOW)
        return members if last == "]" else self._pairs_hook(members), at + 1

    def _members(self, at: int, opener: str, closer: str, ending: str) -> tuple[list[Any], int]:
        """Parse the next batch of members in one call, and return them with the position of the following comma.

        That position is guessed from `ending`, the end of the previous member including its comma. If the guess is
        wrong, no members are returned.
        """
        yield_point()
        window = self._text[at : at + WINDOW]
        comma = window.rfind(ending) + len(ending) - 1
        if comma < len(ending):
            return [], at
        pairs: list[list[Any]] = []
        decoder = self._decoder if opener == "[" else self._recording_decoder(pairs)
        try:
            batch = decoder.decode(opener + window[:comma] + closer)
        except ValueError:
            return [], at
        return batch if opener == "[" else pairs[-1], at + comma

    def _recording_decoder(self, pairs: list[list[Any]]) -> JSONDecoder:
        """Return a copy of the decoder that also appends each object's pairs to `pairs`, the outermost one last."""
        decoder = self._decoder

        def note(found: list[Any]) -> Any:
            pairs.append(found)
            return self._pairs_hook(found)

        return JSONDecoder(
            object_pairs_hook=note,
            parse_float=decoder.parse_float,
            parse_int=decoder.parse_int,
            parse_constant=decoder.parse_constant,
        )

    def _expect(self, mark: str, at: int) -> int:
        """Require `mark` at `at`, and return the position after it and any following white space."""
        if not self._text.startswith(mark, at):
            raise ValueError(f"{mark} is missing")
        return sliced.run_end(SPACE, self._text, at + 1)

    def _parse_whole(self, at: int) -> tuple[Any, int] | None:
        """Parse the value at `at` in one call. Returns None if it is invalid or does not fit in a window."""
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
        may_continue = end > len(window) - _MARGIN and start + len(window) < len(self._text)
        return None if may_continue else (value, start + end)

    def _string(self, at: int) -> tuple[str, int]:
        pieces: list[str] = []
        while not self._text.startswith('"', at):
            run = _IN_STRING.match(self._text, at, at + WINDOW)
            if run is None or not run[0]:
                raise ValueError("unterminated string")
            pieces.append(self._decoder.decode(f'"{run[0]}"'))
            at = run.end()
            yield_point()
        return "".join(pieces), at + 1

    def _number(self, at: int) -> tuple[Any, int]:
        end = sliced.run_end(_IN_NUMBER, self._text, at)
        number = self._text[at:end]
        point = number.find(".")
        if _NUMBER_BEGINS.match(number) is None or (point > 0 and not number[point + 1 : point + 2].isdigit()):
            raise ValueError("not a valid JSON number")
        return self._decoder.decode(shortened(number)), end
