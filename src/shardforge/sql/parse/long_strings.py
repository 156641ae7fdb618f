"""Strings of many megabytes in a statement's text: marks stand in their place while it is parsed. PURE.

    INSERT INTO t VALUES (1, '50 MB')   ->   INSERT INTO t VALUES (1, 'mark')

The parser's tree is JSON, of which each level is read in one go: with such a string in it, that takes 20 ms a level.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import count
from typing import Any, Final, NamedTuple

from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import cut, encoded, find, text_of
from shardforge.scheduler.yielding import yield_point

_LONG: Final = 100_000
_TOKEN: Final = re.compile(r"['\"$]|--|/\*")
_DOLLARS: Final = re.compile(r"\$(?:[A-Za-z_\x80-\U0010ffff][\w]*)?\$")
_NOT_PLAIN: Final = re.compile(r"[\w$&\x80-\U0010ffff]")
"""Before a quote: the string has a prefix, as E'' has."""


class _Taken(NamedTuple):
    """A string without its quotes, and where it begins and ends in the text."""

    start: int
    end: int
    value: str


class Shortened(NamedTuple):
    """A text with marks, and how to undo them in its tree."""

    text: str
    name: str
    """What all marks begin with, and nothing else in the text has."""
    values: Mapping[str, str]
    """The strings by their marks."""
    places: list[tuple[int, int]]
    """Behind which byte of the text, and by how many bytes, the whole text is longer."""

    def restored(self, node: Any) -> Any:
        """A node of the tree as the whole text has it."""
        if isinstance(node, dict):
            yield_point()
            return {key: self._field(key, value) for key, value in node.items()}
        if isinstance(node, list):
            return [self.restored(item) for item in node]
        if isinstance(node, str) and self.name in node:
            for mark, value in self.values.items():
                if node == mark:
                    return value
                node = node.replace(mark, value)  # strings in several lines are one
                yield_point()
        return node

    def _field(self, key: str, value: Any) -> Any:
        if key == "location" and isinstance(value, int):
            return value + sum(longer for place, longer in self.places if value > place)
        return self.restored(value)


def shortened(text: str) -> Shortened | None:
    """The text without its long strings; None where there is none, or what it consists of is not plain."""
    taken = _taken(text)
    if not taken:
        return None
    rest, start = [], 0
    for one in taken:
        rest.append(cut(text, start, one.start))
        start = one.end
    rest.append(cut(text, start, len(text)))
    name = next(name for name in map("long string {}".format, count()) if not any(name in part for part in rest))
    short, values, places = rest[0], {}, []
    for number, (one, part) in enumerate(zip(taken, rest[1:], strict=True)):
        mark = f"{name}, {number}."
        places.append((len(short.encode()), _bytes(text, one.start, one.end) - len(mark)))
        values[mark] = one.value
        short += mark + part
    return Shortened(short, name, values, places)


def _bytes(text: str, start: int, end: int) -> int:
    return len(encoded(cut(text, start, end)))


def _taken(text: str) -> list[_Taken] | None:
    """The long strings; None where the text has what is hard to tell from them."""
    found: list[_Taken] = []
    at = 0
    while (token := _next(text, at)) is not None:
        yield_point()
        start, at = token.start(), token.end()
        match token[0]:
            case "--":
                end = find(text, "\n", at)
                at = len(text) if end < 0 else end
            case "/*":
                end = find(text, "*/", at)
                if end < 0 or text.find("/*", at, end) >= 0:  # one in another
                    return None
                at = end + 2
            case "$":
                dollars = None if _NOT_PLAIN.match(text, start - 1, start) else _DOLLARS.match(text, start)
                if dollars is not None:
                    end = find(text, dollars[0], dollars.end())
                    if end < 0:
                        return None
                    at = end + len(dollars[0])
            case quote:
                if quote == "'" and start and _NOT_PLAIN.match(text, start - 1, start):
                    return None
                end = _closing(text, at, quote)
                if end < 0:
                    return None
                if quote == "'" and end - at > _LONG:
                    found.append(_Taken(at, end, _unquoted(text, at, end)))
                at = end + 1
    return found


def _next(text: str, at: int) -> re.Match[str] | None:
    """The next token from a place on that begins something whose inside is no SQL."""
    while at < len(text):
        found = _TOKEN.search(text, at, at + sliced.SMALL)  # a hundred times as slow as looking for one character
        if found is not None:
            return found
        at += sliced.SMALL - 1  # one of two characters may lie across the end
        yield_point()
    return None


def _closing(text: str, at: int, quote: str) -> int:
    """Where the quote is that ends what began before `at`; -1: there is none."""
    while (end := find(text, quote, at)) >= 0 and text.startswith(quote, end + 1):
        at = end + 2
        yield_point()
    return end


def _unquoted(text: str, start: int, end: int) -> str:
    """What a string stands for: of two quotes one remains."""
    pieces: list[str] = []
    while start < end:
        stop = min(start + sliced.PIECE, end)
        if stop < end and text[stop - 1] == "'" and (stop - start - len(text[start:stop].rstrip("'"))) % 2:
            stop -= 1  # both are in the next one
        pieces.append(text[start:stop].replace("''", "'"))
        start = stop
        yield_point()
    return text_of(pieces)
