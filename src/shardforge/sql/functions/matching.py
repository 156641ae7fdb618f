"""Regular expressions matched in time that grows with the text, and no faster.

Python's `re` tries one way after the other, and a short pattern can have more ways than there is time. RE2 follows all
ways at once. It knows no backreferences and no look-around; those patterns go to `regex`, which tries too, but lets the
interpreter go and has a time limit.

Patterns are given in the syntax of `re`, as `regex.py` and `jsonpath_regex.py` write them, with \\w and \\W between
brackets only.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cache, cached_property, lru_cache
from typing import Any, AnyStr, Final, Protocol, TypeVar

import re2
import regex

from shardforge import copies
from shardforge.errors import QueryError
from shardforge.sql.types.tokens import patiently
from shardforge.turns import breathe, due, each, on_thread

SECONDS_MAX: Final = 10.0
"""And then so long there."""
LARGE_TEXT: Final = 500_000
"""Bytes that are searched on a thread: a few milliseconds."""
LONG_SOURCE: Final = 2_000
"""Characters of an expression that Python reads in some two milliseconds."""
MEMORY_MAX: Final = 4 << 20
"""Of one expression's automaton. RE2 works on without one, only slower."""
_ESCAPES: Final = re.compile(r"\\(?:u([0-9a-f]{4})|(.))", re.DOTALL)
_FLAGS: Final = {re.IGNORECASE: "i", re.MULTILINE: "m", re.DOTALL: "s"}
_NOWHERE: Final = (-1, -1)
_CONTINUATIONS: Final = bytes(range(0x80, 0xC0))
"""The bytes of UTF-8 that begin no character."""

T = TypeVar("T")
Span = tuple[int, int]


class Found(Protocol):
    """A match: what callers use of `re.Match`."""

    def span(self, group: int = 0, /) -> Span: ...
    def start(self) -> int: ...
    def end(self) -> int: ...
    def groups(self) -> tuple[str | Any, ...]: ...
    def __getitem__(self, group: int, /) -> str | Any: ...


class Match:
    """A match that RE2 has found, with its submatches."""

    __slots__ = ("_spans", "_text")

    def __init__(self, text: str, spans: list[Span]) -> None:
        self._text = text
        self._spans = spans

    def span(self, group: int = 0, /) -> Span:
        """Where it, or a submatch, begins and ends."""
        return self._spans[group]

    def start(self) -> int:
        """Where it begins."""
        return self._spans[0][0]

    def end(self) -> int:
        """Where it ends."""
        return self._spans[0][1]

    def groups(self) -> tuple[str | None, ...]:
        """The submatches, None for those that took no part."""
        return tuple([self[group] for group in range(1, len(self._spans))])

    def __getitem__(self, group: int, /) -> str | None:
        begin, end = self._spans[group]
        return None if begin < 0 else copies.cut(self._text, begin, end)


class Subject:
    """A text to be searched, with its UTF-8 form and the way between their places."""

    __slots__ = ("_characters", "_passed", "data", "slow", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.data = copies.encoded(text, "surrogatepass")
        self._characters = 0
        self._passed = 0
        """So many characters are so many bytes: the last place that was asked for."""
        self.slow = len(self.data) > LARGE_TEXT
        """Whether the next search may take long; the last one tells."""

    def byte(self, character: int) -> int:
        """The place of a character among the bytes."""
        if len(self.data) == len(self.text):
            return character
        if character < self._characters:
            self._characters = self._passed = 0
        for piece in _between(self.text, self._characters, character):
            self._passed += len(piece.encode("utf-8", "surrogatepass"))
        self._characters = character
        return self._passed

    def character(self, byte: int) -> int:
        """The place of a byte among the characters."""
        if len(self.data) == len(self.text) or byte < 0:
            return byte
        if byte < self._passed:
            self._characters = self._passed = 0
        for piece in _between(self.data, self._passed, byte):
            self._characters += len(piece.translate(None, _CONTINUATIONS))
        self._passed = byte
        return self._characters


def _between(value: AnyStr, start: int, end: int) -> Iterable[AnyStr]:
    """`value[start:end]` in pieces."""
    if end - start <= copies.SMALL:
        return (value[start:end],)
    return (value[at : min(at + copies.SMALL, end)] for at in each(range(start, end, copies.SMALL)))


def compiled(source: str, flags: int) -> re.Pattern[str]:
    """`re.compile`. Raises: re.error, OverflowError."""
    return _read(re.compile, source, flags)


def _read(compiler: Callable[[str, int], T], source: str, flags: int = 0) -> T:
    """The compilers of `re` and `regex` are written in Python, so a thread that runs one lets the interpreter go."""
    return compiler(source, flags) if len(source) <= LONG_SOURCE else on_thread(compiler, source, flags)


def escaped(text: str) -> str:
    """`re.escape`."""
    return copies.changed(text, re.escape)


class Matcher(Protocol):
    """An expression, ready to be matched."""

    def holds(self, text: str) -> bool:
        """Whether there is a match."""
        ...

    def search(self, subject: Subject, start: int, *, longest: bool, captures: bool) -> Found | None:
        """The first match from a place on; of those that begin there the longest, or the shortest."""
        ...


@lru_cache(maxsize=64)
def matcher(source: str, flags: int) -> Matcher:
    """The expression, for RE2 if it knows all that is in it. Raises regex.error."""
    try:
        return Linear(source, flags)
    except re2.error:
        return _Limited(_translation(source, flags))


@lru_cache(maxsize=128)
def linear(source: str, flags: int) -> Linear:
    """A part of an expression, for RE2. Raises re2.error for what RE2 does not know."""
    return Linear(source, flags)


def _translation(source: str, flags: int) -> str:
    letters = "".join([letter for flag, letter in _FLAGS.items() if flags & flag])
    return (f"(?{letters})" if letters else "") + _ESCAPES.sub(_translated, source)


def for_re2(source: str, flags: int) -> str | None:
    """The expression in RE2's syntax, if that has all that is in it. Raises regex.error."""
    found = matcher(source, flags)
    return found.source if isinstance(found, Linear) else None


def _translated(escape: re.Match[str]) -> str:
    """An escape as it is written for RE2 and `regex`: their \\w differs from `re`'s, and from each other's."""
    if escape[1]:
        return chr(int(escape[1], 16))
    return _word(negated=escape[2] == "W") if escape[2] in "wW" else escape[0]


@cache
def _word(*, negated: bool) -> str:
    """The characters of \\w, or all others, as they stand between brackets."""
    ranges = []
    for low in (*range(0, 0xD800, 0x4800), *range(0xE000, 0x110000, 0x2000)):  # no surrogates: UTF-8 has none
        text = "".join(map(chr, range(low, low + (0x4800 if low < 0xD800 else 0x2000))))
        runs = re.findall(r"\W+" if negated else r"\w+", text)
        ranges += [f"{_plain(run[0])}-{_plain(run[-1])}" for run in runs]
        breathe()
    return "".join(ranges)


def _plain(character: str) -> str:
    return character if character > "\x7f" else f"\\x{ord(character):02x}"


class Linear:
    """An expression for RE2."""

    def __init__(self, source: str, flags: int) -> None:
        """Raises re2.error for what RE2 does not know."""
        self.source = _translation(source, flags).replace(r"\Z", r"\z")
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
        """See `Matcher`."""
        subject = Subject(text)
        return _asked(self._longest, re2._Anchor.UNANCHORED, subject, 0, len(subject.data))[0] != _NOWHERE

    def search(self, subject: Subject, start: int, *, longest: bool, captures: bool) -> Match | None:
        """See `Matcher`."""
        begin, end = _asked(self._longest, re2._Anchor.UNANCHORED, subject, subject.byte(start), len(subject.data))[0]
        if begin < 0:
            return None
        if not longest:
            end = self._shortest(subject, begin, end)
        spans = [(begin, end)]
        if captures:
            spans = _asked(self._with_submatches, re2._Anchor.ANCHOR_BOTH, subject, begin, end)
        return Match(subject.text, [(subject.character(low), subject.character(high)) for low, high in spans])

    def fits(self, subject: Subject, begin: int, end: int) -> bool:
        """Whether it matches all that is between two bytes."""
        return _asked(self._longest, re2._Anchor.ANCHOR_BOTH, subject, begin, end)[0] != _NOWHERE

    def longest(self, subject: Subject, begin: int, limit: int) -> int | None:
        """The end of the longest match from a byte on that ends at `limit` or before."""
        found = _asked(self._longest, re2._Anchor.ANCHOR_START, subject, begin, limit)[0]
        return None if found == _NOWHERE else found[1]

    def _shortest(self, subject: Subject, begin: int, end: int) -> int:
        """The first end of a match from `begin`: whether there is one up to a place is asked for ever closer places."""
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
    breathe()
    if subject.slow:
        found = on_thread(match, anchor, subject.data, start, end)
        subject.slow = found[0][1] - start > LARGE_TEXT
    else:
        found = match(anchor, subject.data, start, end)
        subject.slow = due()
    return found


class _Limited:
    """An expression for `regex`."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._compiled = _read(regex.compile, source)

    def holds(self, text: str) -> bool:
        """See `Matcher`."""
        return _limited(self._compiled.search, text) is not None

    def search(self, subject: Subject, start: int, *, longest: bool, captures: bool) -> Found | None:
        """See `Matcher`."""
        text = subject.text
        found = _limited((self._longest if longest else self._compiled).search, text, start)
        if found is None or (longest and not captures):
            return found
        begin, end = found.span()
        for place in (end,) if longest else range(begin, end):
            exact = _limited(_ending(self._source, len(text) - place).match, text, begin)
            if exact is not None:
                return exact
        return found

    @cached_property
    def _longest(self) -> Any:
        return _read(regex.compile, self._source, regex.POSIX)


@lru_cache(maxsize=256)
def _ending(source: str, rest: int) -> Any:
    """The expression for matches after which so many characters follow; what stands there still constrains it."""
    return _read(regex.compile, f"(?:{source})(?=[\\s\\S]{{{rest}}}\\Z)")


def _limited(method: Callable[..., Any], *args: Any) -> Found | None:
    """Call a method of `regex` with a time limit. Raises: 54001."""
    try:
        return patiently(method, *args, seconds_max=SECONDS_MAX)  # type: ignore[no-any-return]
    except TimeoutError:
        raise QueryError(
            "regular expression is too complex",
            "54001",
            hint="Expressions with backreferences, look-around or word boundaries may take ever longer on long texts.",
        ) from None
