"""Matches PostgreSQL's regular expressions using `re`, RE2 or the `regex` library.

`compile_regex` parses a pattern into a `Regex`, which picks an engine for each text. All engines agree on whether a
text matches, but not on where a match ends. PostgreSQL takes the longest match of the whole expression (the shortest if
the first quantifier is non-greedy), whereas Python takes the first one that backtracking finds.

`re` is therefore used only where both rules must give the same match and where it cannot be slow: on short texts, for
patterns with at most one quantifier that can backtrack. All other cases use RE2 or `regex`, through `engines`.

An engine's capture groups (submatches) can also differ from PostgreSQL's, for example if several alternatives match at
the same position. For such patterns, `submatches` recomputes the groups by PostgreSQL's rules, which is called
*dissection*.

Source: PostgreSQL 15, chapter 9.7.3.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import cached_property, lru_cache, partial

from shardforge.errors import QueryError, unsupported
from shardforge.sql.functions.regex.engines import (
    Backtracking,
    Found,
    Linear,
    Match,
    Span,
    Subject,
    compiled,
    linear,
    matcher,
)
from shardforge.sql.functions.regex.submatches import (
    MIXED,
    Dissection,
    exhaustive,
    has_uncertain_reference,
    tree_of,
    with_narrow_references,
)
from shardforge.sql.types.regex_alphabet import NATURAL
from shardforge.sql.types.regex_parser import SHORTER, UNDER_C, invalid, parse_regex

SHORT = 500
"""The longest text that `re` is used for. With one quantifier that can backtrack, the worst case is a millisecond."""
CHOICES_MAX = 1


class Regex:
    """A compiled expression."""

    def __init__(self, source: str, options: str) -> None:
        """Raises: 2201B, 22023, 0A000."""
        root, self.groups, lazy, self._alphabet, self._lowers = parse_regex(source, options)
        self._source = source.removeprefix(UNDER_C)
        self._text, self._branches = root.text, root.branches
        self._dissects = self.groups > 0 and has_uncertain_reference(root.branches)
        """Whether backtracking may find different matches than PostgreSQL, so that dissection must decide."""
        self._tree = tree_of(with_narrow_references(root.branches) if self._dissects else root.branches)
        self._greedy = not self._tree.flags & SHORTER
        self.quick = root.choices <= CHOICES_MAX and not self._dissects
        """Whether `re` can quickly test a short text for a match."""
        # With a single greedy quantifier, the first match found is also the longest.
        longest_first = self.quick and not (lazy or root.competing)
        self._direct = root.fixed or longest_first or root.ends_text
        """Whether the first match that backtracking finds has the same span as PostgreSQL's match."""
        self._ambiguous = root.mixed or root.competing or bool(self._tree.flags & MIXED)
        """Whether the engine's capture groups could differ from PostgreSQL's."""

    @cached_property
    def _for_short_texts(self) -> re.Pattern[str]:
        try:
            return compiled(self._text, re.DOTALL)
        except (re.error, OverflowError) as error:
            raise unsupported(f'the regular expression "{self._source}" ({error})') from None

    @cached_property
    def _candidates(self) -> Backtracking:
        return Backtracking(exhaustive(self._branches))

    def _translated(self, text: str) -> str:
        """Convert a text to the form that the matchers search."""
        return self._alphabet.text(self._alphabet.lower(text) if self._lowers else text)

    def test(self, text: str) -> bool:
        """Whether the text contains a match."""
        if self._lowers or not text.isascii():
            text = self._translated(text)
        if self.quick and len(text) <= SHORT:
            return self._for_short_texts.search(text) is not None
        if self._dissects:
            return self._dissected(Subject(text), 0) is not None
        return matcher(self._text).holds(text)

    def search(self, text: str, *, captures: bool = False) -> Found | None:
        """Return the first result of `matches`, or None."""
        return next(self.matches(text, captures=captures), None)

    def matches(self, text: str, start: int = 0, *, captures: bool = False) -> Iterator[Found]:
        """Yield every match at or after `start`. Constraints can still see the text before `start`.

        After an empty match, the search continues one character later. Raises: 54001.
        """
        search = self._searcher(text, captures=captures and self.groups > 0)
        at = start
        while at <= len(text):
            found = search(at)
            if found is None:
                return
            begin, end = found.span()
            yield found
            at = end if end > begin else end + 1

    def _searcher(self, text: str, *, captures: bool) -> Callable[[int], Found | None]:
        translated = self._translated(text)
        spans_from: Callable[[int], list[Span] | None]
        if self._direct and self.quick and len(text) <= SHORT and not (captures and self._ambiguous):
            if translated is text:
                return partial(self._for_short_texts.search, text)
            spans_from = partial(self._spans_in_short_text, translated)
        else:
            spans_from = partial(self._spans, Subject(translated), captures=captures)
        return lambda start: None if (spans := spans_from(start)) is None else Match(text, spans)

    def _spans_in_short_text(self, text: str, start: int) -> list[Span] | None:
        found = self._for_short_texts.search(text, start)
        return None if found is None else list(found.regs)

    def _spans(self, subject: Subject, start: int, *, captures: bool) -> list[Span] | None:
        if self._dissects:
            return self._dissected(subject, start)
        engine = matcher(self._text)
        if isinstance(engine, Linear):
            span = engine.search(subject, start, longest=self._greedy)
            if span is None or not captures:
                return None if span is None else [span]
            if self._ambiguous:
                return Dissection(subject, self.groups).spans(self._tree, *span)
            return engine.submatches(subject, *span)
        spans = engine.search(subject.text, start, longest=self._greedy and not self._direct)
        has_extent = self._direct or self._greedy
        if spans is None or (has_extent and not captures) or (self._direct and not self._ambiguous):
            return spans
        (begin, end), dissection = spans[0], Dissection(subject, self.groups)
        ends = (end,) if has_extent else dissection.ends(self._tree, begin, end)
        # PostgreSQL's rules do not try every assignment that satisfies backreferences. Fall back to the match found.
        return next(filter(None, (dissection.spans(self._tree, begin, match_end) for match_end in ends)), spans)

    def _dissected(self, subject: Subject, start: int) -> list[Span] | None:
        """Return the first match at or after `start` whose backreferences hold under PostgreSQL's rules."""
        dissection, text = Dissection(subject, self.groups), subject.text
        while start <= len(text) and (found := self._candidates.search(text, start, longest=False)):
            begin = found[0][0]
            for end in dissection.ends(self._tree, begin, len(text)):
                if (spans := dissection.spans(self._tree, begin, end)) is not None:
                    return spans
            start = begin + 1
        return None


@lru_cache(maxsize=512)
def compile_regex(source: str, options: str = "") -> Regex:
    """Compile an expression with options (i, n, s ..., but not g). The result is cached."""
    try:
        return Regex(source, options)
    except RecursionError:
        raise invalid("regular expression is too complex") from None


def is_valid(regex: str) -> bool:
    """Whether a regex compiles.

    An invalid regex must not narrow a scan. If the scan found no row, the regex's error would never be raised.
    """
    try:
        compile_regex(regex)
    except QueryError:
        return False
    return True


def for_re2(source: str, options: str) -> str | None:
    """Translate an expression to RE2 syntax, or return None if RE2 does not support it.

    The result is for testing texts as they are, without the conversion that `Regex._translated` applies.
    """
    found = linear(parse_regex(source, options, NATURAL).root.text)
    return None if found is None else found.source
