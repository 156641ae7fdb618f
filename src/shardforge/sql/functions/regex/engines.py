"""Regular expression engines with bounded matching time, among which `translate` chooses.

Python's `re` backtracks, so even a short pattern can take exponential time. `Linear` wraps RE2, which runs in time
linear in the text, but supports neither backreferences nor lookaround. Patterns that need them use `Backtracking`,
which wraps the `regex` library. That library also backtracks, but releases the GIL and has a timeout.

Patterns are given in the syntax of `re`, as `regex_parser` writes them. A dot matches every character. Callers give and
receive positions in characters. RE2 works on UTF-8 bytes, so `Subject` converts the offsets.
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
"""The timeout for `regex` to search one value."""
LARGE_TEXT: Final = 500_000
"""Texts of more bytes than this, which take a few milliseconds to search, are searched on a thread."""
LONG_SOURCE: Final = 2_000
"""Longer patterns are compiled on a thread. Python compiles this many characters in about 2 ms."""
MEMORY_MAX: Final = 4 << 20
"""The memory limit of one expression's automaton. Beyond it RE2 still works, only slower."""
_NO_MATCH: Final = (-1, -1)
_CONTINUATIONS: Final = bytes(range(0x80, 0xC0))
"""The UTF-8 continuation bytes."""

Span = tuple[int, int]


class Found(Protocol):
    """The subset of `re.Match` that callers use."""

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
        """The submatches, with None for groups that did not participate in the match."""
        return tuple([self[group] for group in range(1, len(self._spans))])

    def __getitem__(self, group: int, /) -> str | None:
        begin, end = self._spans[group]
        return None if begin < 0 else self._text[begin:end]


NEAR: Final = 1_000
POSITIONS_CACHED: Final = 4
"""The number of positions that a `Subject` caches.

Several are needed, because locating a group alternates between a match's start, middle and end.
"""


class Subject:
    """A text to search, with its UTF-8 encoding and conversions between character and byte offsets."""

    __slots__ = ("_places", "data", "slow", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.data = sliced.encoded(text, "surrogatepass")
        self._places = [[0, 0]]
        """Recently used positions, each as [character offset, byte offset]."""
        self.slow = len(self.data) > LARGE_TEXT
        """Whether the next search should run on a thread.

        It is predicted from the size of the text, and then from the previous search.
        """

    def byte(self, character: int) -> int:
        """Convert a character offset to a byte offset."""
        if len(self.data) == len(self.text):
            return character
        position = self._nearest_position(character, 0)
        pieces = _between(self.text, *sorted((position[0], character)))
        distance = sum(len(piece.encode("utf-8", "surrogatepass")) for piece in pieces)
        position[:] = character, position[1] + (distance if character > position[0] else -distance)
        return position[1]

    def character(self, byte: int) -> int:
        """Convert a byte offset to a character offset."""
        if len(self.data) == len(self.text) or byte < 0:
            return byte
        position = self._nearest_position(byte, 1)
        pieces = _between(self.data, *sorted((position[1], byte)))
        distance = sum(len(piece.translate(None, _CONTINUATIONS)) for piece in pieces)
        position[:] = position[0] + (distance if byte > position[1] else -distance), byte
        return position[0]

    def _nearest_position(self, wanted: int, unit: int) -> list[int]:
        """Return the cached position nearest to `wanted`, which the caller then moves to `wanted`.

        `unit` is 0 for a character offset and 1 for a byte offset. If the nearest position is more than `NEAR` away, a
        copy is added to the cache and returned, so that the original stays cached.
        """
        positions = self._places
        position = positions[0] if len(positions) == 1 else min(positions, key=lambda known: abs(known[unit] - wanted))
        if abs(position[unit] - wanted) > NEAR:
            position = position.copy()
            self._places = [position, *positions[: POSITIONS_CACHED - 1]]
        return position


def _between[AnyStr: (bytes, str)](value: AnyStr, start: int, end: int) -> Iterable[AnyStr]:
    """Return `value[start:end]` in chunks."""
    if end - start <= sliced.SMALL:
        return (value[start:end],)
    return (value[at : min(at + sliced.SMALL, end)] for at in each(range(start, end, sliced.SMALL)))


def compiled(source: str, flags: int) -> re.Pattern[str]:
    """`re.compile`. Raises: re.error, OverflowError."""
    return _read(re.compile, source, flags)


def _read[T](compiler: Callable[[str, int], T], source: str, flags: int = 0) -> T:
    """Compile a pattern, on a thread if it is long. Both compilers are Python code, so they share the GIL."""
    return compiler(source, flags) if len(source) <= LONG_SOURCE else on_thread(compiler, source, flags)


def escaped(text: str) -> str:
    """`re.escape`."""
    return sliced.changed(text, re.escape)


@lru_cache(maxsize=512)
def matcher(source: str) -> Linear | Backtracking:
    """Compile a pattern for RE2 if RE2 supports it, and otherwise for `regex`. Raises regex.error."""
    return linear(source) or Backtracking(source)


def linear(source: str) -> Linear | None:
    """Compile a pattern for RE2. Returns None if it uses unsupported features or is too large."""
    try:
        return Linear(source)
    except re2.error:
        return None


class Linear:
    """A pattern compiled for RE2."""

    def __init__(self, source: str) -> None:
        """Raises re2.error if RE2 does not support the pattern."""
        self.source = "(?s)" + source.replace(r"\Z", r"\z")  # safe: a literal backslash is written \x5c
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
        return _asked(self._longest, re2._Anchor.UNANCHORED, subject, 0, len(subject.data))[0] != _NO_MATCH

    def search(self, subject: Subject, start: int, *, longest: bool) -> Span | None:
        """Return the span of the leftmost match at or after `start`, or None.

        Of the matches that begin there, it is the longest if `longest` is set, and otherwise the shortest.
        """
        found = _asked(self._longest, re2._Anchor.UNANCHORED, subject, subject.byte(start), len(subject.data))[0]
        if found == _NO_MATCH:
            return None
        end = found[1] if longest else self._first_end(subject, *found)
        return subject.character(found[0]), subject.character(end)

    def submatches(self, subject: Subject, begin: int, end: int) -> list[Span]:
        """Return the spans of a match and its groups, as a backtracking matcher would assign them."""
        spans = _asked(self._with_submatches, re2._Anchor.ANCHOR_BOTH, subject, subject.byte(begin), subject.byte(end))
        return [(subject.character(low), subject.character(high)) for low, high in spans]

    def fits(self, subject: Subject, begin: int, end: int) -> bool:
        """Whether the expression matches the whole text between two positions."""
        found = _asked(self._longest, re2._Anchor.ANCHOR_BOTH, subject, subject.byte(begin), subject.byte(end))
        return found[0] != _NO_MATCH

    def longest(self, subject: Subject, begin: int, limit: int) -> int:
        """Return the end of the longest match that starts at `begin` and ends by `limit`, or -1."""
        found = _asked(self._longest, re2._Anchor.ANCHOR_START, subject, subject.byte(begin), subject.byte(limit))
        return subject.character(found[0][1])

    def _first_end(self, subject: Subject, begin: int, end: int) -> int:
        """Return the byte offset at which the shortest match ends, found by exponential and binary search."""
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
        return _asked(self._longest, re2._Anchor.ANCHOR_START, subject, begin, limit)[0] != _NO_MATCH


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
    """A pattern compiled for the `regex` library."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._first = _read(regex.compile, source, regex.DOTALL)

    @cached_property
    def _longest(self) -> Any:
        return _read(regex.compile, self._source, regex.DOTALL | regex.POSIX)

    def holds(self, text: str) -> bool:
        """Whether there is a match."""
        return _with_timeout(self._first.search, text) is not None

    def search(self, text: str, start: int, *, longest: bool) -> list[Span] | None:
        """Return the spans of the leftmost match at or after `start` and of its groups, or None.

        Of the matches that begin there, it is the longest if `longest` is set, and otherwise the first one found.
        """
        found = _with_timeout((self._longest if longest else self._first).search, text, start)
        return None if found is None else list(found.regs)

    def end_from(self, text: str, place: int) -> int:
        """Return the end of a match that starts at `place`, or -1."""
        found = _with_timeout(self._first.match, text, place)
        return -1 if found is None else int(found.end())


def too_complex() -> QueryError:
    """Build the error (54001) for a match that was abandoned as too expensive."""
    return QueryError(
        "regular expression is too complex",
        "54001",
        hint="Expressions with backreferences, look-around or word boundaries can be very slow on long texts.",
    )


def _with_timeout(method: Callable[..., Any], *args: Any) -> Any:
    """Call a method of `regex` with a timeout. Raises: 54001."""
    try:
        return patiently(method, *args, seconds_max=SECONDS_MAX)
    except TimeoutError:
        raise too_complex() from None
