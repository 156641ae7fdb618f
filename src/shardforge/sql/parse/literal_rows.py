"""Long lists of plain literals, read from the text itself; marks stand in their place while it is parsed. PURE.

    WHERE id IN (1, 2, ... 100000)         ->   WHERE id IN (mark)
    VALUES (1, 'a'), (2, 'b'), ...         ->   VALUES (mark)

Of each literal the parser makes several objects, and all that is done with a statement goes over them. So a list comes
as one `LiteralRows`, under the name `NAME` in the place of the parser's list. Code that cannot use it asks for `nodes`,
which are the parser's own.

A mark is a column's name. It is taken for the list only where the parser finds such a column alone in an IN or in a
VALUES: then the text before it was read as the parser reads it, and so is what the mark stands for.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Any, Final, NamedTuple, TypeAlias

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.parse.constants import LITERALS_MAX

Node: TypeAlias = dict[str, Any]

NAME: Final = "LiteralRows"
"""A node of this name holds a `LiteralRows`."""
ROWS_MIN: Final = LITERALS_MAX
"""Shorter lists stay as they are: their statements may have a plan without their literals."""

_LOOKED_AT_ONCE: Final = 1 << 16
_SPACE: Final = r"[ \t\n\r\f\v]*"
_NUMBER: Final = r"-?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?"
_STRING: Final = r"(?:[^'\0\ud800-\udfff]|'')*"
_WORD: Final = r"(?i:null|true|false|default)"
_ITEM: Final = rf"(?>({_NUMBER})|'({_STRING})'|({_WORD})){_SPACE}"
_UNNAMED: Final = rf"(?>{_NUMBER}|'{_STRING}'|{_WORD}){_SPACE}"
_NEXT: Final = rf",{_SPACE}"
_NEXT_ROW: Final = rf"\){_SPACE},{_SPACE}\({_SPACE}"

_SPACES: Final = " \t\n\r\f\v"
_OVERLAP: Final = 32
"""Characters of a beginning that may lie across the end of what is looked at."""
_INT4_MAX: Final = 2**31 - 1

_begins = re.compile(rf"(?<![\w$.\"'])(?:(in)|values){_SPACE}\({_SPACE}", re.IGNORECASE)
_integers = re.compile(rf"(?>(?:[0-9]{{1,9}}{_SPACE}{_NEXT}){{1,2000}})")
_some_of_list = re.compile(rf"(?>(?:{_UNNAMED}{_NEXT}){{1,200}})")
_some_of_rows = re.compile(rf"(?>(?:{_UNNAMED}(?:{_NEXT}|{_NEXT_ROW})){{1,200}})")
_last = re.compile(rf"{_UNNAMED}(?=\))")
_items = re.compile(rf"{_ITEM}(\)?)")


class Number(str):
    """The text of a number that is no integer."""

    __slots__ = ()


class Default:
    """The word DEFAULT."""


DEFAULT: Final = Default()
Value = int | str | bool | Default | None
"""`Number` is a number, any other text a string."""
_WORDS: Final[dict[str, Value]] = {"null": None, "true": True, "false": False, "default": DEFAULT}


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class LiteralRows:
    """Rows of literals, column by column; the members of an IN are one column."""

    columns: tuple[list[Value], ...]
    is_in: bool
    text: str
    """The statement's text from the first literal to the last."""
    location: int = 0
    """The byte offset of the first literal in the statement."""

    def nodes(self) -> list[Node]:
        """The nodes that the parser would build: the members of an IN, or the lists of VALUES."""
        found: list[Node] = []
        location, done, plain = self.location, 0, self.text.isascii()
        for match in _items.finditer(self.text):
            start = match.start()
            location += start - done if plain else len(self.text[done:start].encode())
            done = start
            found.append(_node(match, location))
            if not len(found) % 256:
                yield_point()
        if self.is_in:
            return found
        width = len(self.columns)
        return [{"List": {"items": found[at : at + width]}} for at in range(0, len(found), width)]


def _node(literal: re.Match[str], location: int) -> Node:
    number, string, word = literal.group(1, 2, 3)
    if word:
        value = _WORDS[word.lower()]
        if value is DEFAULT:
            return {"SetToDefault": {"location": location}}
        if value is None:
            return {"A_Const": {"isnull": True, "location": location}}
        return {"A_Const": {"boolval": {"boolval": True} if value else {}, "location": location}}
    if number is None:
        return {"A_Const": {"sval": {"sval": string.replace("''", "'")}, "location": location}}
    if number.removeprefix("-").isdecimal() and abs(value := int(number)) <= _INT4_MAX:
        return {"A_Const": {"ival": {"ival": value} if value else {}, "location": location}}
    return {"A_Const": {"fval": {"fval": number}, "location": location}}


class Marked(NamedTuple):
    """A text with marks in the places of its long lists."""

    text: str
    lists: Mapping[str, LiteralRows]
    """The lists of literals, by their marks."""

    def restored(self, node: Node, text: str) -> tuple[Node, str] | None:
        """A statement's tree with its lists, and its whole text; None where a mark is not in the place of a list."""
        places = sorted((text.index(mark), mark) for mark in self.lists if mark in text)
        shifts = [
            (len(text[:place].encode()), len(self.lists[mark].text.encode()) - len(mark)) for place, mark in places
        ]
        restoring = _Restoring(self.lists, shifts)
        whole: Node = restoring.part(node)
        if restoring.count != len(places):
            return None
        pieces, done = [], 0
        for place, mark in places:
            pieces += [text[done:place], self.lists[mark].text]
            done = place + len(mark)
        return whole, "".join([*pieces, text[done:]])


_PLACES: Final = frozenset({"location", "rexpr_list_start", "rexpr_list_end"})


class _Restoring:
    """Puts lists into a tree. `shifts`: behind which byte of its text, and by how many, the whole text is longer."""

    def __init__(self, lists: Mapping[str, LiteralRows], shifts: Sequence[tuple[int, int]]) -> None:
        self._lists = lists
        self._shifts = shifts
        self.count = 0
        """The number of lists that have been placed."""

    def part(self, value: Any) -> Any:
        """A part of the tree."""
        if isinstance(value, list):
            return [self.part(item) for item in value]
        if not isinstance(value, dict):
            return value
        yield_point()
        made: Node = {}
        for key, inner in value.items():
            if key in _PLACES and isinstance(inner, int):
                made[key] = self._location(inner)
            elif key == "rexpr" and value.get("kind") == "AEXPR_IN":
                made[key] = self._list(inner.get("List", {}).get("items"), is_in=True) or self.part(inner)
            elif key == "valuesLists" and len(inner) == 1:
                found = self._list(inner[0].get("List", {}).get("items"), is_in=False)
                made[key] = self.part(inner) if found is None else [found]
            else:
                made[key] = self.part(inner)
        return made

    def _location(self, location: int) -> int:
        return location + sum(longer for place, longer in self._shifts if location > place)

    def _list(self, items: Any, *, is_in: bool) -> Node | None:
        """The list whose mark is the only item."""
        if not items or len(items) != 1 or "ColumnRef" not in items[0]:
            return None
        reference = items[0]["ColumnRef"]
        name = reference["fields"][0].get("String", {}).get("sval")
        found = self._lists.get(name) if len(reference["fields"]) == 1 else None
        if found is None or found.is_in is not is_in:
            return None
        self.count += 1
        return {NAME: replace(found, location=self._location(reference["location"]))}


def marked(text: str) -> Marked | None:
    """The text with marks for its long lists; None where it has none."""
    found: list[tuple[int, int, LiteralRows]] = []
    at = 0
    while at < len(text):
        begins = _begins.search(text, at, at + _LOOKED_AT_ONCE)
        yield_point()
        if begins is None:
            at += _LOOKED_AT_ONCE - _OVERLAP
            continue
        at, rows = _read(text, begins.end(), is_in=bool(begins[1]))
        if rows is not None:
            found.append((begins.end(), at, rows))
    if not found:
        return None
    base = next(name for name in map("literal_rows_{}_".format, count()) if name not in text)
    pieces, lists, done = [], {}, 0
    for number, (start, end, rows) in enumerate(found):
        mark = f"{base}{number}_"
        lists[mark] = rows
        pieces += [text[done:start], mark]
        done = end
    return Marked("".join([*pieces, text[done:]]), lists)


def _read(text: str, start: int, *, is_in: bool) -> tuple[int, LiteralRows | None]:
    """The end of the literals that begin at `start`, and the literals if they are a long list of plain ones."""
    values: list[Value] = []
    ends: list[str] = []
    """The bracket that ends a row, if any, after each value."""
    at = start
    some = _some_of_list if is_in else _some_of_rows
    while True:
        yield_point()
        if is_in and (integers := _integers.match(text, at)) and integers.end() > at:
            at = integers.end()
            values += map(int, text[integers.start() : at].rstrip(_SPACES)[:-1].split(","))
        elif (run := some.match(text, at)) and run.end() > at:
            at = run.end()
            for number, string, word, end in _items.findall(run[0]):
                values.append(_value(number, string, word))
                ends.append(end)
        else:
            break
    last = _last.match(text, at)
    if last is None or len(values) < ROWS_MIN:
        return at, None
    values += [_value(*items[:3]) for items in _items.findall(last[0])]
    at = last.end()
    if is_in:
        return at, None if DEFAULT in values else LiteralRows((values,), True, text[start:at])
    width = ends.index(")") + 1 if ")" in ends else 0
    if (
        not width
        or len(values) % width
        or ends.count(")") != len(values) // width - 1
        or not all(ends[width - 1 :: width])
    ):
        return at, None
    return at, LiteralRows(tuple([values[place::width] for place in range(width)]), False, text[start:at])


def _value(number: str, string: str, word: str) -> Value:
    if number:
        return int(number) if number.removeprefix("-").isdecimal() else Number(number)
    if word:
        return _WORDS[word.lower()]
    return string.replace("''", "'") if "'" in string else string
