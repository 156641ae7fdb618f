"""Reads long IN and VALUES lists directly from the text, and replaces them by marks for the parser. PURE.

    WHERE id IN (1, 2, ... 100000)         ->   WHERE id IN (mark)
    VALUES (1, 'a'::text), (2, 'b'), ...   ->   VALUES (mark, an example of each form of cells)

The parser creates several objects per literal, and every later pass has to traverse them. So the tree gets a single
`Members` or `LongValues` under the node name `NAME` instead of the parser's list. Code that cannot handle these can
request the parser's ordinary nodes.

A mark is a generated column name. It is replaced by its list only if the parser finds that column at the start of an IN
or VALUES list. That proves that this module and the parser read the preceding text, and hence the list, the same way.

`statements.parse` calls `marked` to replace the lists, parses the shortened text, and calls `Marked.restored` to put
the lists into the tree. A form is a VALUES cell without its value: its column, kind of literal and cast
(`long_values`).
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Any, Final, NamedTuple

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.parse.constants import LITERALS_MAX
from shardforge.sql.parse.long_values import LongValues, read_values

type Node = dict[str, Any]

NAME: Final = "LiteralRows"
"""A node of this name holds a `Members` or a `LongValues`."""
ITEMS_MIN: Final = LITERALS_MAX
"""Minimum number of literals in a long list.

Shorter lists are left in the text, because their statements can share a plan by extracting their literals.
"""
CHANGED_ROWS_MIN: Final = 16
"""Minimum number of rows for a VALUES list in DML to count as long.

It is low because clients send batches of any size, and each size would otherwise need its own plan.
"""

_TEMPLATE_MAX: Final = 10_000
"""Maximum length in characters of a marked text whose plan is cached."""
_SEARCH_WINDOW: Final = 1 << 16
_SPACE: Final = r"[ \t\n\r\f\v]*"
_NUMBER: Final = r"-?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?"
_STRING: Final = r"(?:[^'\0\ud800-\udfff]|'')*"
_WORD: Final = r"(?i:null|true|false)"
_ITEM: Final = rf"(?>({_NUMBER})|'({_STRING})'|({_WORD})){_SPACE}"
_UNNAMED: Final = rf"(?>{_NUMBER}|'{_STRING}'|{_WORD}){_SPACE}"
_NEXT: Final = rf",{_SPACE}"

_SPACES: Final = " \t\n\r\f\v"
_OVERLAP: Final = 32
"""Overlap in characters between search windows, so that a list's start is found across a window boundary."""
_INT4_MAX: Final = 2**31 - 1

_list_start = re.compile(rf"(?<![\w$.\"'])(?:(in){_SPACE}\({_SPACE}|values{_SPACE}\()", re.IGNORECASE)
_change = re.compile(rf"{_SPACE}(?:/\*[^*]{{0,1000}}\*/{_SPACE})?(?:insert|update|delete)\b", re.IGNORECASE)
_integers = re.compile(rf"(?>(?:[0-9]{{1,9}}{_SPACE}{_NEXT}){{1,2000}})")
_literal_run = re.compile(rf"(?>(?:{_UNNAMED}{_NEXT}){{1,200}})")
_last = re.compile(rf"{_UNNAMED}(?=\))")
_items = re.compile(_ITEM)


class Number(str):
    """The text of a non-integer number."""

    __slots__ = ()


Value = int | str | bool | None
"""A `Number` is a numeric literal, and any other `str` is a string literal."""
_WORDS: Final[dict[str, Value]] = {"null": None, "true": True, "false": False}


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Members:
    """The literals of an IN list."""

    values: list[Value]
    text: str
    """The statement's text from the first literal to the last."""
    location: int = 0
    """The byte offset of the first literal in the statement."""

    def nodes(self) -> list[Node]:
        """The nodes that the parser would build."""
        found: list[Node] = []
        location, done, plain = self.location, 0, self.text.isascii()
        for match in _items.finditer(self.text):
            start = match.start()
            location += start - done if plain else len(self.text[done:start].encode())
            done = start
            found.append(_node(match, location))
            if not len(found) % 256:
                yield_point()
        return found


def _node(literal: re.Match[str], location: int) -> Node:
    number, string, word = literal.group(1, 2, 3)
    if word:
        value = _WORDS[word.lower()]
        if value is None:
            return {"A_Const": {"isnull": True, "location": location}}
        return {"A_Const": {"boolval": {"boolval": True} if value else {}, "location": location}}
    if number is None:
        return {"A_Const": {"sval": {"sval": string.replace("''", "'")}, "location": location}}
    if number.removeprefix("-").isdecimal() and abs(value := int(number)) <= _INT4_MAX:
        return {"A_Const": {"ival": {"ival": value} if value else {}, "location": location}}
    return {"A_Const": {"fval": {"fval": number}, "location": location}}


def _stand_in(mark: str, found: Members | LongValues) -> str:
    """The text that replaces a list."""
    return mark if isinstance(found, Members) else ", ".join([mark, *[form.example for form in each(found.forms)]])


class Marked(NamedTuple):
    """A text whose long lists are replaced by marks."""

    text: str
    lists: Mapping[str, Members | LongValues]
    """The lists by their marks, in the order of the text."""

    @property
    def has_values(self) -> bool:
        """Whether any of the lists is a VALUES list.

        A statement with only IN lists can instead share a plan by extracting its literals (`constants`).
        """
        return any(isinstance(found, LongValues) for found in self.lists.values())

    def template(self) -> tuple[Any, ...] | None:
        """A key that statements share if only the rows of their VALUES differ; None where no plan can be shared."""
        if len(self.text) > _TEMPLATE_MAX or "$" in self.text or "\0" in self.text:
            return None
        text, shapes = self.text.strip(_SPACES).removesuffix(";"), []
        for mark, found in self.lists.items():
            if isinstance(found, Members) or found.has_parameters:
                return None
            text = text.replace(mark, "\0")
            shapes.append((found.forms, found.count.bit_length() // 2))  # a plan is valid for about this many rows
        return text, *shapes

    def restored(self, node: Node, text: str) -> tuple[Node, str, Marked] | None:
        """Put the lists back into one statement.

        Returns (tree, full text, its `Marked`), or None if a mark is misplaced.
        """
        occurrences = [
            (text.index(mark), _stand_in(mark, found), found) for mark, found in self.lists.items() if mark in text
        ]
        shifts = [
            (len(text[:offset].encode()), len(found.text.encode()) - len(stand_in.encode()))
            for offset, stand_in, found in occurrences
        ]
        restoring = _Restoring(self.lists, shifts)
        restored_tree: Node = restoring.part(node)
        if len(restoring.placed) != len(occurrences):
            return None
        pieces, done = [], 0
        for offset, stand_in, found in occurrences:
            pieces += [text[done:offset], found.text]
            done = offset + len(stand_in)
        placed_lists = {mark: restoring.placed[mark] for mark in self.lists if mark in restoring.placed}
        return restored_tree, "".join([*pieces, text[done:]]), Marked(text, placed_lists)


_LOCATION_FIELDS: Final = frozenset({"location", "rexpr_list_start", "rexpr_list_end"})


class _Restoring:
    """Inserts lists into a parse tree, and corrects its locations.

    Each of `shifts` is (byte offset in the marked text, bytes by which the full text is longer after that offset).
    """

    def __init__(self, lists: Mapping[str, Members | LongValues], shifts: Sequence[tuple[int, int]]) -> None:
        self._lists = lists
        self._shifts = shifts
        self.placed: dict[str, Members | LongValues] = {}
        """The lists inserted so far, with their locations."""

    def part(self, value: Any) -> Any:
        """Restore a subtree."""
        if isinstance(value, list):
            return [self.part(item) for item in value]
        if not isinstance(value, dict):
            return value
        yield_point()
        made: Node = {}
        for key, inner in value.items():
            if key in _LOCATION_FIELDS and isinstance(inner, int):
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
        return location + sum(growth for offset, growth in self._shifts if location > offset)

    def _list(self, items: Any, *, is_in: bool) -> Node | None:
        """The node for the list whose mark is the first item, provided that the other items are its examples."""
        if not items or "ColumnRef" not in items[0]:
            return None
        reference = items[0]["ColumnRef"]
        name = reference["fields"][0].get("String", {}).get("sval")
        found = self._lists.get(name) if len(reference["fields"]) == 1 else None
        location = self._location(reference["location"])
        if is_in and isinstance(found, Members) and len(items) == 1:
            self.placed[name] = replace(found, location=location)
        elif not is_in and isinstance(found, LongValues) and len(items) == 1 + len(found.forms):
            self.placed[name] = replace(found, location=location, examples=tuple(items[1:]))
        else:
            return None
        return {NAME: self.placed[name]}


def may_be_long_dml(text: str) -> bool:
    """Whether a text starts with DML that might have a long VALUES list. This is cheap for short statements."""
    return text.count("(", 0, _SEARCH_WINDOW) >= CHANGED_ROWS_MIN and _change.match(text) is not None


def marked(text: str) -> Marked | None:
    """Replace a text's long lists by marks. None if it has none."""
    found: list[tuple[int, int, Members | LongValues]] = []
    rows: Members | LongValues | None
    minimums = (CHANGED_ROWS_MIN, 0) if _change.match(text) else (2, ITEMS_MIN)
    at = 0
    while at < len(text):
        opening = _list_start.search(text, at, at + _SEARCH_WINDOW)
        yield_point()
        if opening is None:
            at += _SEARCH_WINDOW - _OVERLAP
            continue
        at, rows = _members(text, opening.end()) if opening[1] else read_values(text, opening.end(), *minimums)
        if rows is not None:
            found.append((opening.end(), at, rows))
    if not found:
        return None
    base = next(name for name in map("literal_rows_{}_".format, count()) if name not in text)
    pieces, lists, done = [], {}, 0
    for number, (start, end, rows) in enumerate(found):
        mark = f"{base}{number}_"
        lists[mark] = rows
        pieces += [text[done:start], _stand_in(mark, rows)]
        done = end
    return Marked("".join([*pieces, text[done:]]), lists)


def _members(text: str, start: int) -> tuple[int, Members | None]:
    """Scan literals from `start`. Returns their end, and the `Members` if they form a long list of plain literals."""
    values: list[Value] = []
    at = start
    while True:
        yield_point()
        if (integers := _integers.match(text, at)) and integers.end() > at:
            at = integers.end()
            values += map(int, text[integers.start() : at].rstrip(_SPACES)[:-1].split(","))
        elif (run := _literal_run.match(text, at)) and run.end() > at:
            at = run.end()
            values += [_value(*item) for item in _items.findall(run[0])]
        else:
            break
    last = _last.match(text, at)
    if last is None or len(values) < ITEMS_MIN:
        return at, None
    values += [_value(*item) for item in _items.findall(last[0])]
    return last.end(), Members(values, text[start : last.end()])


def _value(number: str, string: str, word: str) -> Value:
    if number:
        return int(number) if number.removeprefix("-").isdecimal() else Number(number)
    if word:
        return _WORDS[word.lower()]
    return string.replace("''", "'") if "'" in string else string
