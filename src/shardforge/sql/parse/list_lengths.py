"""Normalizes the lengths of IN and ANY lists in a template, so that lists of different lengths share a plan. PURE.

    gathered:  id IN (4, 7, 9, 12, 20)  ->  id IN (4, 20), with all five values passed separately
    padded:    id IN (4, 7, 9, 12, 20)  ->  id IN (4, 7, 9, 12, 20, 20, 20, 20)

The plan for a gathered list takes the values as one array. If a plan needs the individual values, the list is padded to
a power of two by repeating its last value, which does not change the result.

A template is a statement's text with a placeholder for each literal (`constants`). A placeholder is a NUL and a letter.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from shardforge.sql.parse.constants import TEXT_SIZE_MAX, Value

_LIST: Final = re.compile(
    r"""
    (?: [\w")\]] \s++ in \s*+ \( | [=>] \s*+ (?P<array> any|all ) \s*+ \( \s*+ array \s*+ \[ ) \s*+
    (?P<item> \0. (?:::\w++)? ) (?: (?P<next> ,\s*+ (?P=item) ) (?P=next)* )?
    (?= \s*+ \) | \s*+ \] (?:::\w++\[\])? \s*+ \) )
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)
_IN_MIN: Final = 3
"""Shorter IN lists are left unchanged. The binder turns a single value into an equality."""
_PARAMETERS_MAX: Final = 1000
_CACHED_LENGTH_MAX: Final = 8192
"""Maximum length in characters of a template whose lists are cached."""
_PARAMETER: Final = re.compile(r"(?<![\w$\x80-\U0010ffff])\$([1-9][0-9]{0,3})(?![\w$.\x80-\U0010ffff])")
_PLAIN: Final = re.compile(r"""(?>(?:[^'"$/;-]++|'[^'\\\0]*+'|"[^"\0]*+"|-(?!-)|/(?!\*))*)""")
"""Matches a template that has no comments, dollar quotes or escapes, and no parameter inside quotes."""


class Lifted(NamedTuple):
    """A statement's template, and the values for its placeholders."""

    template: str
    values: tuple[Value, ...]
    lists: tuple[tuple[int, tuple[Value, ...]], ...] = ()
    """For each gathered list, the index of the first of its two placeholders, and all its values."""
    types: tuple[int, ...] | None = None
    """The declared parameter types, if the placeholders are `$n` and not literals.

    Each of `values` is then an index into the statement's parameters.
    """


def _lists(template: str) -> Iterator[tuple[re.Match[str], int]]:
    """Yield each list whose length can be normalized, with its length."""
    for found in _LIST.finditer(template):
        length = found[0].count("\0")
        line = template[template.rfind("\n", 0, found.start()) + 1 : found.start()]
        if (found["array"] or length >= _IN_MIN) and "--" not in line:  # the word IN might be in a comment
            yield found, length


def gathered(template: str, values: tuple[Value, ...]) -> Lifted:
    """Reduce each list of a statement to two placeholders."""
    short, spans = (_gathering if len(template) <= _CACHED_LENGTH_MAX else _gathering.__wrapped__)(template)
    if not spans:
        return Lifted(template, values)
    short_values: list[Value] = []
    lists, done = [], 0
    for start, end in spans:
        short_values += (*values[done : start + 1], values[end - 1])
        lists.append((len(short_values) - 2, values[start:end]))
        done = end
    return Lifted(short, (*short_values, *values[done:]), tuple(lists))


@lru_cache(maxsize=1024)
def _gathering(template: str) -> tuple[str, list[tuple[int, int]]]:
    """The shortened template, and each list's index range among the values."""
    pieces: list[str] = []
    spans: list[tuple[int, int]] = []
    done = literals = 0
    for found, length in _lists(template):
        literals += template.count("\0", done, found.end())
        spans.append((literals - length, literals))
        pieces += [template[done : found.end("item")], ",", found["item"]]
        done = found.end()
    return "".join([*pieces, template[done:]]), spans


def gathered_parameters(text: str, types: tuple[int, ...]) -> Lifted | None:
    """Gather a statement's lists of `$n`, and renumber its parameters. None if it has none, or has unusual syntax."""
    fits = len(text) <= TEXT_SIZE_MAX and text.count("$") <= _PARAMETERS_MAX and len(types) <= _PARAMETERS_MAX
    return _gathered_parameters(text, types) if fits and "\0" not in text else None


@lru_cache(maxsize=256)
def _gathered_parameters(text: str, types: tuple[int, ...]) -> Lifted | None:
    pieces = _PARAMETER.split(text)
    indexes: tuple[Value, ...] = tuple([int(number) - 1 for number in pieces[1::2]])
    template, uses = "\0p".join(pieces[::2]), Counter(indexes)
    short = gathered(template, indexes)
    if not short.lists or not _PLAIN.fullmatch(template) or uses.keys() != set(range(max(len(uses), len(types)))):
        return None
    types += (0,) * (len(uses) - len(types))
    for _, members in short.lists:
        if any(uses[index] > 1 or types[int(index)] != types[int(members[0])] for index in members):
            return None
    second_slots = {place + 1 for place, _ in short.lists}  # numbered separately, since a one-value list fills both
    numbers: dict[tuple[Value, bool], int] = {}
    new = [numbers.setdefault((index, place in second_slots), len(numbers)) for place, index in enumerate(short.values)]
    first, *others = short.template.split("\0p")
    return Lifted(
        first + "".join([f"${number + 1}{piece}" for number, piece in zip(new, others, strict=True)]),
        tuple([index for index, _ in numbers]),
        tuple([(new[place], members) for place, members in short.lists]),
        tuple([types[int(index)] for index, _ in numbers]),
    )


def padded(template: str, values: tuple[Value, ...]) -> tuple[str, tuple[Value, ...]]:
    """The template and values of an equivalent statement whose lists are padded to a power of two."""
    found = _padding(template) if len(values) > 2 else None
    return (template, values) if found is None else (found[0], tuple([values[index] for index in found[1]]))


@lru_cache(maxsize=1024)
def _padding(template: str) -> tuple[str, list[int]] | None:
    """The padded template, and the index of the value for each of its literals."""
    pieces: list[str] = []
    indexes: list[int] = []
    done = literals = 0
    for found, length in _lists(template):
        if missing := (1 << (length - 1).bit_length()) - length:
            before, literals = literals, literals + template.count("\0", done, found.end())
            indexes += [*range(before, literals), *[literals - 1] * missing]
            pieces += [template[done : found.end()], found["next"] * missing]
            done = found.end()
    if not pieces:
        return None
    return "".join([*pieces, template[done:]]), [*indexes, *range(literals, template.count("\0"))]
