"""Regular expressions that tokenize a value's text without blocking the event loop, even on huge tokens.

Python's `re` holds the GIL until a match finishes. Long texts are therefore matched with the `regex` library, and a
match that takes longer than `MOMENT_SECONDS` is retried on a thread.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from typing import Any, Final

import regex

from shardforge.encoding.letters import BLANKS, WIDE_BLANKS
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread, yield_point

MOMENT_SECONDS: Final = 0.002
_BLANKS: Final = re.compile(r"\s*+", re.ASCII)
_WORD: Final = re.compile(r"\S*+", re.ASCII)
_WORDS: Final = re.compile(r"\S++", re.ASCII)


def check_short(text: str, what: str) -> None:
    """Reject a long text where only short input is plausible and parsing is not incremental. Raises: 54000."""
    if len(text) > sliced.SMALL:
        raise QueryError(f"{what} is too long: the maximum is {sliced.SMALL} characters", "54000")


def skip_blanks(text: str, at: int) -> int:
    """Return the first position at or after `at` that is not white space, or the end of the text."""
    return sliced.run_end(_BLANKS, text, at) if text[at : at + 1] in BLANKS else at


def words(text: str) -> Iterable[str]:
    """Split a text at white space."""
    return _WORDS.findall(text) if len(text) <= sliced.STRETCH else _words(text)


def _words(text: str) -> Iterator[str]:
    end = 0
    while (start := skip_blanks(text, end)) < len(text):
        end = sliced.run_end(_WORD, text, start)
        yield text[start:end]
        yield_point()


def quoted_name(text: str, at: int) -> tuple[str | None, int]:
    """Parse the double-quoted name at `at`. Returns it (None if unterminated) and the position after it."""
    end = text.find('"', at + 1)
    while end >= 0 and text.startswith('"', end + 1):
        yield_point()
        end = text.find('"', end + 2)
    return (None, at) if end < 0 else (sliced.replaced(text[at + 1 : end], '""', '"'), end + 1)


def with_wide_blanks(source: str) -> str:
    r"""Rewrite a pattern so that `\s` and `\S` use the class `space`, and `\d` matches only ASCII digits.

    A bracket expression in the pattern must not contain `\S` or `]`.
    """

    def replaced(part: re.Match[str]) -> str:
        if part[0][0] == "[":
            return part[0].replace(r"\s", WIDE_BLANKS).replace(r"\d", "0-9")
        return {r"\s": f"[{WIDE_BLANKS}]", r"\S": f"[^{WIDE_BLANKS}]", r"\d": "[0-9]"}.get(part[0], part[0])

    return re.sub(r"\\.|\[[^]]*]", replaced, source)


class TokenPattern:
    """A compiled pattern that does not block the event loop on long texts."""

    def __init__(self, source: str, flags: int = 0) -> None:
        self._pattern = re.compile(source, flags)

    @cached_property
    def _regex_pattern(self) -> Any:
        ascii_only = (
            regex.ASCII if self._pattern.flags & re.ASCII else 0
        )  # the two modules number this flag differently
        return regex.compile(
            self._pattern.pattern, self._pattern.flags & (re.DOTALL | re.VERBOSE | re.IGNORECASE) | ascii_only
        )

    def match(self, text: str, at: int = 0) -> re.Match[str] | None:
        """Match the token that starts at position `at`."""
        if len(text) <= sliced.SMALL:
            return self._pattern.match(text, at)
        found: re.Match[str] | None = _match_token(self._regex_pattern.match, text, at)
        return found

    def sub(self, replacement: Callable[[re.Match[str]], str], text: str) -> str:
        """Replace each token in the text. The pattern must not match the empty string."""
        if len(text) <= sliced.SMALL:
            return self._pattern.sub(replacement, text)
        result, at = "", 0
        while (found := _match_token(self._regex_pattern.search, text, at)) is not None:
            result += text[at : found.start()]
            result += replacement(found)
            at = found.end()
        rest = text[at:]
        return result + rest


def group_of(found: re.Match[str], number: int) -> str:
    """Return the text of a group, or "" if it did not participate in the match."""
    return found[number] or ""


def _match_token(method: Callable[..., Any], text: str, at: int) -> Any:
    """Match a token, on a thread if a trial match in a bounded window shows that it is long.

    The window is needed because `regex` does not check its timeout while it repeats a single character.
    """
    end = at + sliced.SMALL
    trial = None if end >= len(text) else method(text, at, end, partial=True)
    if trial is not None and trial.end() == end:
        return on_thread(partial(method, concurrent=True), text, at)
    return patiently(method, text, at)


def patiently(method: Callable[..., Any], *args: Any, seconds_max: float | None = None) -> Any:
    """Call a method of a `regex` pattern, retrying on a thread if it is slow. Raises: TimeoutError."""
    yield_point()
    try:
        return method(*args, timeout=MOMENT_SECONDS)
    except TimeoutError:
        return on_thread(partial(method, concurrent=True, timeout=seconds_max), *args)
