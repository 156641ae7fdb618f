"""Renumbers Unicode characters so that regular expression character classes become compact.

`\\w` consists of 761 code point ranges. Written out, each use takes milliseconds to compile, and RE2 rejects
`\\w{1,255}`. An expression with classes is therefore compiled in a different alphabet, into which the text is also
translated. In it, non-ASCII characters that belong to the same classes are adjacent, so every class is only a few
ranges. The renumbering is one-to-one, so it preserves positions, equality and backreferences, and ASCII text needs no
translation.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from functools import cache, cached_property
from itertools import pairwise, takewhile
from typing import Final

from shardforge.encoding import letters
from shardforge.encoding.letters import CODE_MAX, Ranges
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point

_BEYOND_ASCII: Final = 0x80
_SURROGATES: Final = range(0xD800, 0xE000)


class Alphabet:
    """The identity alphabet, in Unicode order."""

    def text(self, text: str) -> str:
        """Translate a text into this alphabet."""
        return text

    def run(self, low: int, high: int) -> Ranges:
        """Translate the character range from `low` to `high` into this alphabet."""
        return ((low, high),)

    def members_of(self, name: str) -> Ranges:
        """The characters of a class, in this alphabet."""
        return letters.members_of(name)

    def lower(self, text: str) -> str:
        """Convert an untranslated text to lower case."""
        return letters.lower(text)

    def upper(self, text: str) -> str:
        """Convert an untranslated text to upper case."""
        return letters.upper(text)

    def case_pairs(self) -> Ranges:
        """Pairs of each cased character and its other case."""
        return letters.case_pairs()


class _Ascii(Alphabet):
    """The alphabet for COLLATE "C", where non-ASCII characters have no case and no class except `cntrl`."""

    def members_of(self, name: str) -> Ranges:
        """The characters of a class."""
        members = letters.members_of(name)
        return members if name == "cntrl" else _within_ascii(members)

    def lower(self, text: str) -> str:
        """A text in lower case."""
        return letters.ascii_lower(text)

    def upper(self, text: str) -> str:
        """A text in upper case."""
        return letters.ascii_upper(text)

    def case_pairs(self) -> Ranges:
        """Each letter with its other case."""
        return tuple(pair for pair in letters.case_pairs() if pair[0] < _BEYOND_ASCII)


class _ByClass(Alphabet):
    """The renumbered alphabet. Characters in the same classes (one *kind*) are adjacent, in Unicode order."""

    def __init__(self) -> None:
        classes = {name: _edges(letters.members_of(name)) for name in sorted(letters.CLASSES)}
        edges = {_BEYOND_ASCII, _SURROGATES.start, _SURROGATES.stop, CODE_MAX + 1}.union(*classes.values())
        kinds: defaultdict[tuple[str, ...], list[range]] = defaultdict(list)
        for start, stop in pairwise(sorted(edge for edge in edges if edge >= _BEYOND_ASCII)):
            if start not in _SURROGATES:
                kind = tuple(name for name, class_edges in classes.items() if bisect_right(class_edges, start) % 2)
                kinds[kind].append(range(start, stop))
                yield_point()
        self._kinds: dict[tuple[str, ...], list[tuple[range, int]]] = defaultdict(list)
        """The code point ranges of each kind, each with the new number of its first character."""
        number = _BEYOND_ASCII
        for kind, runs in kinds.items():
            for run in runs:
                # The new numbers also skip the surrogates.
                room = _SURROGATES.start - number if number <= _SURROGATES.start else len(run)
                for piece in filter(None, (run[:room], run[room:])):
                    number = _SURROGATES.stop if number == _SURROGATES.start else number
                    self._kinds[kind].append((piece, number))
                    number += len(piece)

    @cached_property
    def _table(self) -> array[int]:
        table = array("I", range(_BEYOND_ASCII)) + array("I", [_SURROGATES.start]) * (CODE_MAX + 1 - _BEYOND_ASCII)
        for runs in self._kinds.values():
            for run, number in runs:
                for at in range(0, len(run), sliced.STRETCH):
                    size = min(sliced.STRETCH, len(run) - at)
                    table[run[at] : run[at] + size] = array("I", range(number + at, number + at + size))
                    yield_point()
        return table

    def text(self, text: str) -> str:
        """Translate a text into this alphabet."""
        return text if text.isascii() else sliced.changed(text, lambda piece: piece.translate(self._table))

    def run(self, low: int, high: int) -> Ranges:
        """Translate the characters from `low` to `high` into this alphabet."""
        found = [(low, min(high, _BEYOND_ASCII - 1))] if low < _BEYOND_ASCII else []
        for runs in self._kinds.values() if high >= _BEYOND_ASCII else ():
            first = bisect_right(runs, low, key=lambda item: item[0][-1] + 1)
            last = bisect_left(runs, high + 1, key=lambda item: item[0].start) - 1
            if first <= last:
                (head, begin), (tail, end) = runs[first], runs[last]
                found.append((begin + max(low - head.start, 0), end + min(high, tail[-1]) - tail.start))
        return tuple(found)

    def members_of(self, name: str) -> Ranges:
        """Return the characters of a named class, in this alphabet."""
        plain = list(_within_ascii(letters.members_of(name)))
        kinds = [runs for kind, runs in self._kinds.items() if name in kind]
        return letters.union(plain + [(runs[0][1], runs[-1][1] + len(runs[-1][0]) - 1) for runs in kinds])


def _within_ascii(members: Ranges) -> Ranges:
    ascii_runs = takewhile(lambda run: run[0] < _BEYOND_ASCII, members)
    return tuple((low, min(high, _BEYOND_ASCII - 1)) for low, high in ascii_runs)


def _edges(members: Ranges) -> list[int]:
    """The code points at which a set's ranges begin and stop, alternating."""
    return [edge for low, high in members for edge in (low, high + 1)]


NATURAL: Final = Alphabet()
ASCII: Final = _Ascii()


@cache
def by_class() -> Alphabet:
    """Return the renumbered alphabet, for expressions that use letter classes."""
    return _ByClass()
