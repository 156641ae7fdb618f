"""ts_headline, which returns the excerpt of a text that best shows a match, with query words highlighted.

1. The text is split into tokens (`_Piece`), each marked with the query words that it matches.
2. `_covers` finds the *covers*: the shortest runs of tokens that satisfy the query.
3. Each cover is resized to between MinWords and MaxWords, and the best one is shown. With MaxFragments, covers are
   instead split into fragments, and the best few are shown.

Source: PostgreSQL 15, src/backend/tsearch/wparser_def.c (prsd_headline, mark_hl_words, mark_hl_fragments).
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.functions.textsearch.dictionaries import cached_lookup
from shardforge.sql.functions.textsearch.functions import Number, Pairs, operands_of, read_json, with_configuration
from shardforge.sql.functions.textsearch.match import holds
from shardforge.sql.functions.textsearch.words import Configuration
from shardforge.sql.types.json.codecs import quote
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList, like, object_of
from shardforge.sql.types.textsearch import Query, Word, parse_query
from shardforge.sql.types.textsearch_names import TOKENS
from shardforge.sql.types.tokens import check_short

_DEFAULT_OPTIONS: Final = {
    "startsel": "<b>",
    "stopsel": "</b>",
    "maxwords": "35",
    "minwords": "15",
    "shortword": "3",
    "highlightall": "false",
    "maxfragments": "0",
    "fragmentdelimiter": " ... ",
}
_OPTION: Final = re.compile(r"""(?<!\w)(\w++)\s*+=\s*(?:"((?:[^"]|"")*)"|'((?:[^']|'')*)'|([^,]*?))\s*(?:,|\Z)""")


@dataclass(slots=True)
class _Piece:
    """A token. `position` is its lexeme's position, and `found` holds the query words that it matches."""

    text: str
    position: int
    kind: int
    is_word: bool
    found: frozenset[Word] = frozenset()
    again: bool = False
    """Whether this piece duplicates the previous one. A token counts once per query word that it matches."""


class _Part(NamedTuple):
    """The pieces from `first` to `last`, with their word count and the number of query matches among them."""

    first: int
    last: int
    words: int
    found: int


def _kinds(aliases: str) -> frozenset[int]:
    return frozenset(kind for kind, alias, _ in TOKENS if alias in aliases.split())


_COMPOUND_KINDS: Final = _kinds("url numhword asciihword hword")
"""The kinds of compound tokens. The parser also emits their parts, so the headline shows only the parts."""
_TAG: Final = _kinds("tag")
_SEPARATOR_KINDS: Final = _kinds("blank tag")
_BAD_END_KINDS: Final = _kinds("blank tag protocol entity sfloat version float int uint")
"""Token kinds with which a headline should not end."""


def _pieces(config: Configuration, text: str, query_words: list[Word], *, whole: bool) -> list[_Piece]:
    """Tokenize a text. Unless the whole text is shown, each tag is replaced by a space."""
    pieces: list[_Piece] = [] if len(text) <= sliced.STRETCH else LongList()
    position = 0
    yield_point()
    for count, (kind, written, _, _) in enumerate(config.tokens(text), 1):
        if count % ROWS == 0:
            yield_point()
        dictionaries = config.get(kind)
        entry = None if dictionaries is None else cached_lookup(dictionaries, written[: sliced.STRETCH])
        position += entry is not None
        if kind in _COMPOUND_KINDS:
            continue
        piece = _Piece(" " if kind in _TAG and not whole else written, position, kind, kind not in _SEPARATOR_KINDS)
        pieces.append(piece)
        if entry is not None and (lexemes := entry.lexemes()):
            found = [
                w for one in lexemes for w in query_words if (one.startswith(w.lexeme) if w.prefix else one == w.lexeme)
            ]
            if found:
                piece.found = frozenset(found)
            if len(found) > 1:
                pieces += [replace(piece, again=True)] * (len(found) - 1)
    return pieces


def _between(pieces: list[_Piece], first: int, last: int) -> Iterable[_Piece]:
    return map(pieces.__getitem__, each(range(first, last + 1)))


def _non_overlapping(parts: list[_Part], first: int, last: int) -> list[_Part]:
    return like(parts, (part for part in parts if part.last < first or part.first > last))


def _covers(tree: Query, pieces: list[_Piece], length_max: int) -> Iterator[tuple[int, int]]:
    """For each matching token, yield (first, last) of the shortest run from it that satisfies the query."""
    match_indexes = like(pieces, (at for at, piece in enumerate(pieces) if piece.found))

    def satisfies(part: list[int]) -> bool:
        def find(word: Word) -> tuple[int, ...] | None:
            found = tuple(pieces[at].position << 2 for at in part if word in pieces[at].found)
            return found or None

        return holds(tree, find)

    for start, first in enumerate(match_indexes):
        for end in range(start, len(match_indexes)):
            if match_indexes[end] - first >= length_max and end > start:
                break
            yield_point()
            if satisfies(match_indexes[start : end + 1]):
                yield first, match_indexes[end]
                break


class _Headline:
    def __init__(self, options: dict[str, str]) -> None:
        try:
            self.most, self.least, self.short, self.fragments = (
                int(options[name]) for name in ("maxwords", "minwords", "shortword", "maxfragments")
            )
        except ValueError:
            raise QueryError("invalid input syntax for type integer in a headline's options", "22P02") from None
        self.whole = options["highlightall"].lower() in ("1", "on", "true", "t", "y", "yes")
        self.start, self.stop = options["startsel"], options["stopsel"]
        self.between = options["fragmentdelimiter"]
        if not self.whole:
            for wrong, text in (
                (self.least >= self.most, "MinWords should be less than MaxWords"),
                (self.least <= 0, "MinWords should be positive"),
                (self.short < 0, "ShortWord should be >= 0"),
                (self.fragments < 0, "MaxFragments should be >= 0"),
            ):
                if wrong:
                    raise QueryError(text, "22023")

    def of(self, pieces: list[_Piece], tree: Query) -> str:
        """Build the headline."""
        if self.whole:
            return self._highlight(pieces)
        covers = like(pieces, _covers(tree, pieces, max(self.most * 10, 100) * max(self.fragments, 1)))
        if self.fragments and covers:
            shown = [self._highlight(_between(pieces, a, b)) for a, b in self._choose_fragments(pieces, covers)]
            return sliced.enclosed("", shown, self.between, "")
        first, last = self._best(pieces, covers)
        return self._highlight(_between(pieces, first, last))

    def _highlight(self, pieces: Iterable[_Piece]) -> str:
        shown = frozen(f"{self.start}{p.text}{self.stop}" if p.found else p.text for p in pieces if not p.again)
        return sliced.enclosed("", shown, "", "")

    def _is_bad_end(self, piece: _Piece) -> bool:
        return (not piece.found or piece.again) and (
            piece.kind in _BAD_END_KINDS or len(sliced.encoded(piece.text)) <= self.short
        )

    def _best(self, pieces: list[_Piece], covers: list[tuple[int, int]]) -> tuple[int, int]:
        if len(covers) == 1:
            return self._around(pieces, *covers[0])
        best: tuple[tuple[bool, int, bool], int, int] | None = None
        for cover in covers:
            yield_point()
            first, last = self._around(pieces, *cover)
            score = (
                first <= cover[0] and last >= cover[1],
                sum(bool(piece.found) for piece in _between(pieces, first, last)),
                not self._is_bad_end(pieces[last]),
            )
            if best is None or score > best[0]:
                best = score, first, last
        if best is not None:
            return best[1], best[2]
        count = 0
        for at, piece in enumerate(pieces):
            count += piece.is_word
            if count >= self.least:
                return 0, at
        return 0, len(pieces) - 1

    def _around(self, pieces: list[_Piece], first: int, last: int) -> tuple[int, int]:
        """Extend or shrink a cover until it has enough words and a suitable last token."""
        count, end = 0, first
        for at in range(first, last + 1):
            if count >= self.most:
                break
            count += pieces[at].is_word
            end = at
        if count >= self.most:
            while count > self.least and self._is_bad_end(pieces[end]):
                count -= pieces[end].is_word
                end -= 1
            return first, end
        at = end
        while count < self.most and not (count >= self.least and not self._is_bad_end(pieces[at])):
            if at + 1 == len(pieces):
                break
            at += 1
            count += pieces[at].is_word
        end = at
        if count >= self.least:
            return first, end
        while first > 0 and count < self.most:
            first -= 1
            count += pieces[first].is_word
            if count >= self.least and not self._is_bad_end(pieces[first]):
                break
        return first, end

    def _choose_fragments(self, pieces: list[_Piece], covers: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Choose the fragments with the most query words, and extend each with context on both sides."""
        parts = like(covers, (part for cover in covers for part in self._parts(pieces, *cover)))
        chosen: list[tuple[int, int]] = []
        while parts and len(chosen) < self.fragments:
            best = max(parts, key=lambda part: (part.found, -part.words))
            first, last = self._extend_fragment(pieces, best, {at for a, b in chosen for at in range(a, b + 1)})
            chosen.append((first, last))
            parts = _non_overlapping(parts, first, last)
        joined: list[tuple[int, int]] = []
        for first, last in sorted(chosen):
            if joined and joined[-1][1] + 1 == first:
                first = joined.pop()[0]
            joined.append((first, last))
        return joined

    def _parts(self, pieces: list[_Piece], first: int, last: int) -> Iterator[_Part]:
        """Split a cover into parts of at most MaxWords words, each starting and ending with a query word."""
        while first <= last:
            first = next((at for at in range(first, last + 1) if pieces[at].found), last)
            words = found = 0
            at = first
            while at <= last and words < self.most:
                words += pieces[at].is_word
                found += bool(pieces[at].found)
                at += 1
            end = last
            if at < last:
                end = at
                while end > first and not pieces[end].found:
                    words -= pieces[end].is_word
                    end -= 1
            yield _Part(first, end, words, found)
            first = end + 1

    def _extend_fragment(self, pieces: list[_Piece], part: _Part, taken: set[int]) -> tuple[int, int]:
        """Extend a part with surrounding text up to MaxWords, without overlapping the `taken` pieces."""
        first, last, words, _ = part
        if words >= self.most:
            return first, last
        start, room = first, (self.most - words) // 2
        while start > 0 and room > 0 and start - 1 not in taken:
            start -= 1
            room -= pieces[start].is_word
            words += pieces[start].is_word
        while start < first and self._is_bad_end(pieces[start]):
            words -= pieces[start].is_word
            start += 1
        end = last
        while end + 1 < len(pieces) and words < self.most and end + 1 not in taken:
            end += 1
            words += pieces[end].is_word
        while end > last and self._is_bad_end(pieces[end]):
            end -= 1
        return start, end


def _options(text: str) -> dict[str, str]:
    check_short(text, "the text of a headline's options")
    found = dict(_DEFAULT_OPTIONS)
    for name, in_quotes, in_single, plain in _OPTION.findall(text) if text.strip() else ():
        if name.lower() not in found:
            raise QueryError(f'unrecognized headline parameter: "{name}"', "22023")
        found[name.lower()] = in_quotes.replace('""', '"') or in_single.replace("''", "'") or plain
    return found


@lru_cache(maxsize=64)
def _prepared(query: str, options: str) -> tuple[_Headline, Query, list[Word]]:
    """Parse the options and the query. Cached, because they are the same for every row."""
    builder, tree = _Headline(_options(options)), parse_query(query)
    return builder, Word("") if tree is None else tree, list(operands_of(query))


def headline(config: Configuration, text: str, query: str, options: str = "") -> str:
    """Return an excerpt of the text around the query's words."""
    builder, tree, query_words = _prepared(query, options)
    pieces = _pieces(config, text, query_words, whole=builder.whole)
    return builder.of(pieces, tree) if pieces else ""


def headline_of_jsonb(config: Configuration, document: Jsonb, query: str, options: str = "") -> Jsonb:
    """Replace each string in a jsonb document by its headline."""

    def changed(tree: Any) -> Any:
        if isinstance(tree, str):
            return headline(config, tree, query, options)
        yield_point()
        if isinstance(tree, dict):
            return object_of(like(tree, ((key, changed(item)) for key, item in tree.items())))
        return like(tree, map(changed, tree)) if isinstance(tree, list) else tree

    return Jsonb(changed(document.value))


def headline_of_json(config: Configuration, document: str, query: str, options: str = "") -> str:
    """ts_headline over the strings of a json document. Its other parts stay as written."""

    def text(tree: Any) -> str:
        if isinstance(tree, Number):
            return tree
        if isinstance(tree, str):
            return quote(headline(config, tree, query, options))
        yield_point()
        if isinstance(tree, Pairs):
            return sliced.enclosed("{", frozen(f"{quote(name)}:{text(item)}" for name, item in tree.members), ",", "}")
        return sliced.enclosed("[", frozen(map(text, tree)), ",", "]") if isinstance(tree, list) else json.dumps(tree)

    return text(read_json(document))


with_configuration("ts_headline", headline, "_opt")
with_configuration("ts_headline_json", headline_of_json, "_opt")
with_configuration("ts_headline_jsonb", headline_of_jsonb, "_opt")
