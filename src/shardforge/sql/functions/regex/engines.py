"""Regular expressions matched in time that grows with the text, and no faster.

Python's `re` tries one way after the other, and a short pattern can have more ways than there is time. RE2 follows all
ways at once. It knows no backreferences and no look-around; those patterns go to `regex`, which tries too, but lets the
interpreter go and has a time limit.

Patterns are given in the syntax of `re`, as `regex_parser` writes them. A dot matches every character. All places count
characters.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cached_property, lru_cache
from typing import Any, AnyStr, Final, Protocol

import re2
import regex

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import due, each, on_thread, yield_point
from shardforge.sql.types.tokens import patiently

SECONDS_MAX: Final = 10.0
"""The time limit for `regex` to search one value."""
LARGE_TEXT: Final = 500_000
"""Bytes that are searched on a thread: a few milliseconds."""
LONG_SOURCE: Final = 2_000
"""Characters of an expression that Python reads in some two milliseconds."""
MEMORY_MAX: Final = 4 << 20
"""The memory limit of one expression's automaton. Beyond it RE2 still works, only slower."""
_NOWHERE: Final = (-1, -1)
_CONTINUATIONS: Final = bytes(range(0x80, 0xC0))
"""The bytes of UTF-8 that begin no character."""

Span = tuple[int, int]


class Found(Protocol):
    """A match: what callers use of `re.Match`."""

    def span(self, group: int = 0, /) -> Span: ...
    def start(self) -> int: ...
    def end(self) -> int: ...
    def groups(self) -> tuple[str | Any, ...]: ...
    def __getitem__(self, group: int, /) -> str | Any: ...


class Match:
    """A match, with its submatches."""

    __slots__ = ("_spans", "_text")

    def __init__(self, text: str, spans: list[Span]) -> None:
        self._text = text
        self._spans = spans

    def span(self, group: int = 0, /) -> Span:
        """The start and end of the match, or of a submatch."""
        return self._spans[group]

    def start(self) -> int:
        """The start of the match."""
        return self._spans[0][0]

    def end(self) -> int:
        """The end of the match."""
        return self._spans[0][1]

    def groups(self) -> tuple[str | None, ...]:
        """The submatches, None for those that took no part."""
        return tuple([self[group] for group in range(1, len(self._spans))])

    def __getitem__(self, group: int, /) -> str | None:
        begin, end = self._spans[group]
        return None if begin < 0 else self._text[begin:end]


NEAR: Final = 1_000
PLACES_KEPT: Final = 4
"""The search for a group's bounds asks in turn for places at the begin, the middle and the end of a match."""


class Subject:
    """A text to be searched, with its UTF-8 form and the way between their places."""

    __slots__ = ("_places", "data", "slow", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.data = sliced.encoded(text, "surrogatepass")
        self._places = [[0, 0]]
        """Places that were asked for, each in characters and in bytes."""
        self.slow = len(self.data) > LARGE_TEXT
        """Whether the next search may take long; the last one tells."""

    def byte(self, character: int) -> int:
        """The place of a character among the bytes."""
        if len(self.data) == len(self.text):
            return character
        place = self._near(character, 0)
        pieces = _between(self.text, *sorted((place[0], character)))
        distance = sum(len(piece.encode("utf-8", "surrogatepass")) for piece in pieces)
        place[:] = character, place[1] + (distance if character > place[0] else -distance)
        return place[1]

    def character(self, byte: int) -> int:
        """The place of a byte among the characters."""
        if len(self.data) == len(self.text) or byte < 0:
            return byte
        place = self._near(byte, 1)
        pieces = _between(self.data, *sorted((place[1], byte)))
        distance = sum(len(piece.translate(None, _CONTINUATIONS)) for piece in pieces)
        place[:] = place[0] + (distance if byte > place[1] else -distance), byte
        return place[0]

    def _near(self, wanted: int, unit: int) -> list[int]:
        """The known place to move from. One that is far away is copied, because it may be asked for again."""
        places = self._places
        place = places[0] if len(places) == 1 else min(places, key=lambda known: abs(known[unit] - wanted))
        if abs(place[unit] - wanted) > NEAR:
            place = place.copy()
            self._places = [place, *places[: PLACES_KEPT - 1]]
        return place


def _between[AnyStr: (bytes, str)](value: AnyStr, start: int, end: int) -> Iterable[AnyStr]:
    """`value[start:end]` in pieces."""
    if end - start <= sliced.SMALL:
        return (value[start:end],)
    return (value[at : min(at + sliced.SMALL, end)] for at in each(range(start, end, sliced.SMALL)))


def compiled(source: str, flags: int) -> re.Pattern[str]:
    """`re.compile`. Raises: re.error, OverflowError."""
    return _read(re.compile, source, flags)


def _read[T](compiler: Callable[[str, int], T], source: str, flags: int = 0) -> T:
    """The compilers of `re` and `regex` are written in Python, so a thread that runs one lets the interpreter go."""
    return compiler(source, flags) if len(source) <= LONG_SOURCE else on_thread(compiler, source, flags)


def escaped(text: str) -> str:
    """`re.escape`."""
    return sliced.changed(text, re.escape)


@lru_cache(maxsize=512)
def matcher(source: str) -> Linear | Backtracking:
    """The expression, for RE2 if it knows all that is in it. Raises regex.error."""
    return linear(source) or Backtracking(source)


def linear(source: str) -> Linear | None:
    """The expression for RE2; None if it has what RE2 does not know, or is too large for it."""
    try:
        return Linear(source)
    except re2.error:
        return None


class Linear:
    """An expression for RE2."""

    def __init__(self, source: str) -> None:
        """Raises re2.error for what RE2 does not know."""
        self.source = "(?s)" + source.replace(r"\Z", r"\z")  # a backslash of the text is written \x5c
        self._longest = self._compiled(longest=True)

    def _compiled(self, *, longest: bool) -> Callable[..., list[Span]]:
        options = re2.Options()
        options.log_errors = False
        options.max_mem = MEMORY_MAX
        options.longest_match = options.never_capture = longest
        match: Callable[..., list[Span]] = re2.compile(self.source, options)._regexp.Match
        return match

    @cached_property
    def _with_submatches(self) -> Callable[..., list[Span]]:
        return self._compiled(longest=False)

    def holds(self, text: str) -> bool:
        """Whether there is a match."""
        subject = Subject(text)
        return _asked(self._longest, re2._Anchor.UNANCHORED, subject, 0, len(subject.data))[0] != _NOWHERE

    def search(self, subject: Subject, start: int, *, longest: bool) -> Span | None:
        """The first match from a place on; of those that begin there the longest, or the shortest."""
        found = _asked(self._longest, re2._Anchor.UNANCHORED, subject, subject.byte(start), len(subject.data))[0]
        if found == _NOWHERE:
            return None
        end = found[1] if longest else self._first_end(subject, *found)
        return subject.character(found[0]), subject.character(end)

    def submatches(self, subject: Subject, begin: int, end: int) -> list[Span]:
        """A match and its groups, as a matcher that tries one way after the other would find them."""
        spans = _asked(self._with_submatches, re2._Anchor.ANCHOR_BOTH, subject, subject.byte(begin), subject.byte(end))
        return [(subject.character(low), subject.character(high)) for low, high in spans]

    def fits(self, subject: Subject, begin: int, end: int) -> bool:
        """Whether the expression matches the whole text between two positions."""
        found = _asked(self._longest, re2._Anchor.ANCHOR_BOTH, subject, subject.byte(begin), subject.byte(end))
        return found[0] != _NOWHERE

    def longest(self, subject: Subject, begin: int, limit: int) -> int:
        """The end of the longest match from a place on that ends at `limit` or before; -1 for none."""
        found = _asked(self._longest, re2._Anchor.ANCHOR_START, subject, subject.byte(begin), subject.byte(limit))
        return subject.character(found[0][1])

    def _first_end(self, subject: Subject, begin: int, end: int) -> int:
        """The first end of a match, in bytes: whether there is one up to a place is asked for ever closer places."""
        low, high, step = begin - 1, begin, 16
        while high < end and not self._ends(subject, begin, high):
            low, high, step = high, min(high + step, end), 2 * step
        while high - low > 1:
            middle = (low + high) // 2
            if self._ends(subject, begin, middle):
                high = middle
            else:
                low = middle
        return high

    def _ends(self, subject: Subject, begin: int, limit: int) -> bool:
        return _asked(self._longest, re2._Anchor.ANCHOR_START, subject, begin, limit)[0] != _NOWHERE


def _asked(match: Callable[..., list[Span]], anchor: Any, subject: Subject, start: int, end: int) -> list[Span]:
    yield_point()
    if subject.slow:
        found = on_thread(match, anchor, subject.data, start, end)
        subject.slow = found[0][1] - start > LARGE_TEXT
    else:
        found = match(anchor, subject.data, start, end)
        subject.slow = due()
    return found


class Backtracking:
    """An expression for `regex`."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._first = _read(regex.compile, source, regex.DOTALL)

    @cached_property
    def _longest(self) -> Any:
        return _read(regex.compile, self._source, regex.DOTALL | regex.POSIX)

    def holds(self, text: str) -> bool:
        """Whether there is a match."""
        return _limited(self._first.search, text) is not None

    def search(self, text: str, start: int, *, longest: bool) -> list[Span] | None:
        """The first match from a place on, and its groups; of those that begin there the longest, or any."""
        found = _limited((self._longest if longest else self._first).search, text, start)
        return None if found is None else list(found.regs)

    def end_from(self, text: str, place: int) -> int:
        """The end of a match that begins at a place; -1 for none."""
        found = _limited(self._first.match, text, place)
        return -1 if found is None else int(found.end())


def too_complex() -> QueryError:
    """54001, for a match that is given up."""
    return QueryError(
        "regular expression is too complex",
        "54001",
        hint="Expressions with backreferences, look-around or word boundaries may take ever longer on long texts.",
    )


def _limited(method: Callable[..., Any], *args: Any) -> Any:
    """Call a method of `regex` with a time limit. Raises: 54001."""
    try:
        return patiently(method, *args, seconds_max=SECONDS_MAX)
    except TimeoutError:
        raise too_complex() from None
