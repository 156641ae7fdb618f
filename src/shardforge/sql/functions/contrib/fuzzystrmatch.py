"""Extensions fuzzystrmatch and unaccent: approximate string matching and accent removal.

Source: PostgreSQL 15, contrib/{fuzzystrmatch,unaccent}.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.registry import implements
from shardforge.sql.pgdata import unaccented

CHARACTERS_MAX: Final = 255
_CODES: Final = {
    letter: str(code)
    for code, letters in enumerate(("", "BFPV", "CGJKQSXZ", "DT", "L", "MN", "R"))
    for letter in letters
}


@implements("levenshtein", "levenshtein_with_costs")
def levenshtein(source: str, target: str, insert: int = 1, delete: int = 1, change: int = 1) -> int:
    """The edit distance between two texts. Raises: 22023."""
    if max(len(source), len(target)) > CHARACTERS_MAX:
        raise QueryError(f"levenshtein argument exceeds maximum length of {CHARACTERS_MAX} characters", "22023")
    row = [insert * count for count in range(len(target) + 1)]
    for source_index, letter in enumerate(source, 1):
        yield_point()
        diagonal, row[0] = row[0], delete * source_index
        for at, other in enumerate(target, 1):
            substitution = diagonal + (0 if letter == other else change)
            diagonal, row[at] = row[at], min(row[at] + delete, row[at - 1] + insert, substitution)
    return row[-1]


@implements("levenshtein_less_equal")
def levenshtein_less_equal(source: str, target: str, most: int) -> int:
    """Return the edit distance if it is at most `most`, and otherwise some larger number."""
    return levenshtein_less_equal_with_costs(source, target, 1, 1, 1, most)


@implements("levenshtein_less_equal_with_costs")
def levenshtein_less_equal_with_costs(
    source: str, target: str, insert: int, delete: int, change: int, most: int
) -> int:
    """The edit distance up to `most`, with the given cost for each kind of edit."""
    found = levenshtein(source, target, insert, delete, change)
    return found if most < 0 or found <= most else most + 1


@implements("soundex")
def soundex(text: str) -> str:
    """Return the Soundex code: a letter and three digits that are equal for similar-sounding names."""
    found = last = ""
    for piece in sliced.slices(text, sliced.STRETCH):
        for letter in piece.upper():
            if "A" <= letter <= "Z":
                code = _CODES.get(letter, "")
                if not found:
                    found = letter
                elif code != last:
                    found += code
                last = code
        if len(found) >= 4:
            break
    return found and found[:4].ljust(4, "0")


implements("difference")(lambda one, other: sum(a == b for a, b in zip(soundex(one), soundex(other), strict=False)))


@cache
def _plain_letters() -> dict[int, str]:
    return {ord(letter): plain for letter, plain in unaccented().items()}


@implements("unaccent(text)")
def unaccent(text: str) -> str:
    """Text without accents."""
    return text if text.isascii() else sliced.translated(text, _plain_letters())
