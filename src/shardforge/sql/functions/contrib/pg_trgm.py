"""Extension pg_trgm: text similarity based on trigrams, which the code calls pieces.

A text is case-folded and split into words. Each word is padded with two blanks in front and one behind, and every three
consecutive characters form a trigram. The similarity of two texts is the fraction of trigrams that they share. Trigram
indexes (`inverted`) also use this module to analyze LIKE patterns and regular expressions.

Source: PostgreSQL 15, contrib/pg_trgm/trgm_op.c.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache
from itertools import chain
from typing import Final, NamedTuple

from shardforge.encoding.letters import (
    bracketed,
    complement,
    lower,
    lower_keeping_dotted_i,
    mask_unassigned,
    members_of,
    replace_non_ascii,
)
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.regex.outline import without_groups
from shardforge.sql.functions.regex.translate import is_valid
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.floats import single
from shardforge.sql.types.values import Array

_REGEX_PART: Final = re.compile(
    r"""(?P<sign>[|^$])
    |(?:(?P<char>[^\\.\[\](){}|^$*+?])|\\(?P<escaped>[ -/:-@\[-`{-~])|\.|\\[dDsSwW]|\[\^?+[^\[\]\\]++\])
     (?P<times>(?:[*+?]|\{[0-9]+(?:,[0-9]*)?\})\??)?""",
    re.VERBOSE,
)
"""Matches an anchor, an alternation bar, or one character with its quantifier."""
_DEFAULT_THRESHOLDS: Final = {
    "pg_trgm.similarity_threshold": 0.3,
    "pg_trgm.word_similarity_threshold": 0.6,
    "pg_trgm.strict_word_similarity_threshold": 0.5,
}


class _Words(NamedTuple):
    """The rules for splitting text into words: case folding, and patterns for words and the gaps between them."""

    fold: Callable[[str], str]
    word: re.Pattern[str]
    inside: re.Pattern[str]
    between: re.Pattern[str]


@cache
def _rules(*, former: bool) -> _Words:
    """Return the word-splitting rules.

    `former` selects the rules of indexes created up to release 0.6.0, which preserve U+0130 and end a word at a vowel
    sign.
    """
    if former:
        letter, other = r"[^\W_]", r"[\W_]"
    else:
        letter, other = bracketed(members_of("alnum")), bracketed(complement(members_of("alnum")))
    fold = (lambda text: mask_unassigned(lower_keeping_dotted_i(text))) if former else lower
    return _Words(fold, re.compile(f"{letter}+"), re.compile(f"{letter}*+"), re.compile(f"{other}*+"))


def words_of(text: str, *, former: bool = False) -> Iterator[str]:
    """Yield the case-folded words of a text."""
    rules = _rules(former=former)
    text, end = rules.fold(text), 0
    if len(text) <= sliced.SMALL:
        yield from each(rules.word.findall(text))
        return
    while (start := sliced.run_end(rules.between, text, end)) < len(text):
        end = sliced.run_end(rules.inside, text, start)
        yield text[start:end]
        yield_point()


def pieces_of(word: str) -> Iterable[str]:
    """Return a word's trigrams in order. Only the first has a blank in the middle; only the last ends in one."""
    if len(word) <= ROWS:
        padded = f"  {word} "
        return [padded[at : at + 3] for at in range(len(word) + 1)]
    long = sliced.enclosed("  ", [word], "", " ")
    return (long[at : at + 3] for at in each(range(len(word) + 1)))


def _all_trigrams(text: str) -> Iterator[str]:
    return chain.from_iterable(map(pieces_of, words_of(text)))


@lru_cache(maxsize=1024)
def trigrams(text: str) -> frozenset[str]:
    """Return the distinct trigrams of a text."""
    return frozenset(_all_trigrams(text))


def fixed_words(pattern: str, *, former: bool) -> Iterator[tuple[str, bool, bool]]:
    """Yield each literal word of a LIKE pattern, and whether its start and end are definite word boundaries."""
    rules = _rules(former=former)
    escaped = list(_characters(rules.fold(pattern)))
    text = "".join("\0" if wild else char for char, wild in escaped)
    for found in rules.word.finditer(text):
        start, end = found.span()
        yield found[0], text[start - 1 : start] != "\0", text[end : end + 1] != "\0"


def like_patterns(regex: str, *, any_case: bool) -> list[str] | None:
    """Convert a regular expression to LIKE patterns such that every match satisfies at least one of them.

    Returns None if the expression is invalid, or uses options, lookaround or other rare syntax. With `any_case` the
    patterns are meant for ILIKE, which folds non-ASCII letters differently, so those letters become wildcards.
    """
    if len(regex) > sliced.SMALL or not is_valid(regex):
        return None
    regex, patterns = without_groups(regex), []
    parts, at = ["%"], 0
    while at < len(regex):
        found = _REGEX_PART.match(regex, at)
        if found is None:
            return None
        char, at = found["char"] or found["escaped"], found.end()
        if found["sign"] == "|":
            patterns.append("".join(parts) + "%")
            parts = ["%"]
        elif found["sign"] == "^" and regex[found.start() - 1 : found.start()] in ("", "|"):
            parts = []
        elif char is None or (found["times"] or "+")[0] != "+" or (any_case and not char.isascii()):
            parts.append("%")
        else:
            parts.append(f"\\{char}%" if found["times"] else f"\\{char}")
    return [*patterns, "".join(parts) + "%"]


def _characters(pattern: str) -> Iterator[tuple[str, bool]]:
    """The characters of a LIKE pattern, each with whether it is a wildcard."""
    characters = iter(pattern)
    for char in characters:
        if char == "\\":
            yield next(characters, char), False
        else:
            yield char, char in "%_"


@implements("show_trgm")
def show_trgm(text: str) -> Array:
    """Return the sorted trigrams of a text. Non-ASCII trigrams are shown as hashes."""
    found = sorted({_three_bytes(piece) for piece in each(trigrams(text))}, key=lambda one: [b ^ 0x80 for b in one])
    return Array(one.decode() if re.fullmatch(rb"[0-9A-Za-z\s]*", one) else f"0x{one.hex()}" for one in found)


def _three_bytes(piece: str) -> bytes:
    """Return a trigram as PostgreSQL stores it. The hash uses the CRC-32 table but shifts left, not right."""
    data, crc = piece.encode(), 0xFFFFFFFF
    if len(data) == 3:
        return data
    for byte in data:
        entry = zlib.crc32(bytes([crc >> 24 ^ byte]), 0xFFFFFFFF) ^ 0xFFFFFFFF
        crc = (entry ^ crc << 8) & 0xFFFFFFFF
    return (crc ^ 0xFFFFFFFF).to_bytes(4, "little")[:3]


@implements("similarity")
def similarity(left: str, right: str) -> float:
    """Return the fraction of trigrams that two texts have in common."""
    one, other = trigrams(left), trigrams(right)
    if not one or not other:
        return 0.0
    shared = len(one & other)
    return single(shared / (len(one) + len(other) - shared))


# ---------------------------------------------------------------- words


def _similarity_ratio(shared: int, one: int, other: int) -> float:
    return single(shared / (one + other - shared))


def _best_extent_similarity(needle: str, text: str, *, strict: bool) -> float:
    """Return the similarity between `needle` and the most similar extent of `text`.

    With `strict`, the extent must consist of whole words. The extent grows to the right, and its left end advances
    whenever that increases the similarity. The last position of each trigram is tracked to count the distinct trigrams
    in the extent.
    """
    needle_trigrams = trigrams(needle)
    pieces = frozen(_all_trigrams(text))
    if not needle_trigrams or not pieces:
        return 0.0
    count = len(needle_trigrams)
    last_seen: dict[str, int] = {}
    best = 0.0
    lower, distinct, shared = 0 if strict else -1, 0, 0
    for upper, piece in enumerate(each(pieces)):
        found = piece in needle_trigrams
        if lower >= 0 or found:
            if piece not in last_seen:
                distinct += 1
                shared += found
            last_seen[piece] = upper
        if not (piece[2] == " " if strict else found):
            continue
        if lower < 0:
            lower, distinct = upper, 1
        current = _similarity_ratio(shared, count, distinct)
        old_lower, trial_distinct, trial_shared = lower, distinct, shared
        for start in each(range(lower, upper + 1)):
            if not strict or pieces[start][1] == " ":
                other = _similarity_ratio(trial_shared, count, trial_distinct)
                if other > current:
                    current, lower, distinct, shared = other, start, trial_distinct, trial_shared
            if last_seen.get(pieces[start]) == start:
                trial_distinct -= 1
                trial_shared -= pieces[start] in needle_trigrams
        best = max(best, current)
        for start in each(range(old_lower, lower)):
            if last_seen.get(pieces[start]) == start:
                del last_seen[pieces[start]]
    return best


@implements("word_similarity")
def word_similarity(needle: str, text: str) -> float:
    """The greatest similarity between the first text and any extent of the second."""
    return _best_extent_similarity(needle, text, strict=False)


@implements("strict_word_similarity")
def strict_word_similarity(needle: str, text: str) -> float:
    """The greatest similarity between the first text and any whole-word extent of the second."""
    return _best_extent_similarity(needle, text, strict=True)


# ---------------------------------------------------------------- operators


def limit(context: EvalContext, name: str) -> float:
    """Return the session's value of a threshold setting."""
    given = context.settings.get(name)
    return single(float(given)) if given else single(_DEFAULT_THRESHOLDS[name])


def _register_operators(name: str, measure: Callable[[str, str], float], ctype: str) -> None:
    """Register `%` and `<->` for one similarity measure, plus commutators for the word measures.

    `ctype` is appended to the registered names: "_ascii" for the variants used under LC_CTYPE C, and otherwise "".
    """
    setting = f"pg_trgm.{name}_threshold"

    def alike(context: EvalContext, left: str, right: str) -> bool:
        return measure(left, right) >= limit(context, setting)

    def distance(left: str, right: str) -> float:
        return single(1.0 - measure(left, right))

    implements(f"{name}_op{ctype}", context=True)(alike)
    if name == "similarity":
        implements(f"{name}_dist{ctype}")(distance)
    else:
        implements(f"{name}_dist_op{ctype}")(distance)
        implements(f"{name}_commutator_op{ctype}", context=True)(lambda context, a, b: alike(context, b, a))
        implements(f"{name}_dist_commutator_op{ctype}")(lambda a, b: distance(b, a))


def _under_c[T](function: Callable[..., T]) -> Callable[..., T]:
    """Adapt a text function for LC_CTYPE C, where non-ASCII characters separate words."""
    return lambda *texts: function(*(replace_non_ascii(text, " ") for text in texts))


implements("show_trgm_ascii")(_under_c(show_trgm))
for _name, _measure in (
    ("similarity", similarity),
    ("word_similarity", word_similarity),
    ("strict_word_similarity", strict_word_similarity),
):
    _register_operators(_name, _measure, "")
    _register_operators(_name, implements(f"{_name}_ascii")(_under_c(_measure)), "_ascii")


@implements("show_limit", context=True)
def show_limit(context: EvalContext) -> float:
    """The similarity threshold of the operator `%`."""
    return limit(context, "pg_trgm.similarity_threshold")


@implements("set_limit", context=True)
def set_limit(context: EvalContext, value: float) -> float:
    """Set the session's similarity threshold for the operator `%`."""
    if not 0 <= value <= 1:
        raise QueryError(
            f'{value:g} is outside the valid range for parameter "pg_trgm.similarity_threshold" (0 .. 1)', "22023"
        )
    context.settings.set("pg_trgm.similarity_threshold", f"{value:g}")
    return value
