"""normalize() and IS NORMALIZED.

A long text is normalized in chunks, split only where no character affects its neighbor.

Source: Unicode Standard Annex #15; PostgreSQL 15, src/backend/utils/adt/varlena.c.
"""

from __future__ import annotations

import unicodedata
from collections import defaultdict
from collections.abc import Iterator
from io import StringIO
from itertools import chain, groupby
from typing import Any, Final

from shardforge.encoding import letters
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.registry import implements

NORMALIZED_AT_ONCE: Final = 1000
"""The chunk size in characters. It is small because the library sorts combining marks in quadratic time."""
_FORMS: Final = ("NFC", "NFD", "NFKC", "NFKD")


def _form(name: str) -> Any:
    name = abridged(name)
    if name.upper() not in _FORMS:
        raise QueryError(f"invalid normalization form: {name}", "22023")
    return name.upper()


@implements("unicode_normalize_func")
def normalize(text: str, name: str) -> str:
    """The text in a normalization form."""
    form = _form(name)
    if text.isascii():
        return _normalized(text, form)
    return sliced.grown(part if newer else _normalized(part, form) for part, newer in _split_at_newer_characters(text))


def _split_at_newer_characters(text: str) -> Iterator[tuple[str, bool]]:
    """Split a text into (part, is newer) pairs.

    A character is newer if it is missing from the Unicode version of `letters`. Such characters are not normalized.
    """
    start = 0
    for known in sliced.split(letters.mask_unassigned(text), letters.NEWER):
        end = start + len(known)
        yield known, False
        yield text[end : end + 1], True
        start = end + 1


def _normalized(text: str, form: Any) -> str:
    if len(text) <= NORMALIZED_AT_ONCE or text.isascii():
        return unicodedata.normalize(form, text)
    return sliced.grown(
        unicodedata.normalize(form, piece if len(piece) <= 2 * NORMALIZED_AT_ONCE else _decomposed(piece, form))
        for piece in _pieces(text)
    )


@implements("unicode_is_normalized")
def is_normalized(text: str, name: str) -> bool:
    """Whether the text is in a normalization form."""
    form, text = _form(name), letters.mask_unassigned(text)
    if len(text) <= NORMALIZED_AT_ONCE or text.isascii():
        return unicodedata.is_normalized(form, text)
    return all(unicodedata.is_normalized(form, piece) for piece in _pieces(text))


def _pieces(text: str) -> Iterator[str]:
    start = 0
    while start < len(text):
        end = start + NORMALIZED_AT_ONCE
        while end < len(text) and _joins_the_previous(text[end]):
            end += 1
            yield_point()
        yield text[start:end]
        start = end
        yield_point()


def _joins_the_previous(char: str) -> bool:
    """Whether a character can compose or reorder with the previous one, as marks and some vowel letters can."""
    first = unicodedata.normalize("NFKD", char)[0]
    return unicodedata.category(first)[0] == "M" or "\u1160" <= first <= "\u11ff" or first == "\U00016d67"


def _decomposed(text: str, form: str) -> str:
    """Decompose text for `form` in linear time, with each run of combining marks in canonical order."""
    decomposed_form: Any = form.replace("C", "D")
    chars = chain.from_iterable(unicodedata.normalize(decomposed_form, char) for char in each(text))
    found = StringIO()
    for _, run in groupby(chars, lambda char: unicodedata.combining(char) > 0):
        by_class: defaultdict[int, StringIO] = defaultdict(StringIO)
        for char in run:
            by_class[unicodedata.combining(char)].write(char)
        found.writelines(by_class[number].getvalue() for number in sorted(by_class))
    return found.getvalue()


implements("unicode_assigned")(letters.are_assigned)
implements("unicode_version")(lambda: letters.UNICODE_VERSION.rpartition(".")[0])
